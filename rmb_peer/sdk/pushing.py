"""Pushes a client's requests to the gateway's list. A failure says whether they may have been sent."""

import asyncio
import math
import time
from collections.abc import Callable, Sequence
from typing import Any

from rmb_peer.queues import keys
from rmb_peer.sdk.durable import UNCONFIRMED
from rmb_peer.sdk.errors import StoreUnavailable
from rmb_peer.sdk.reply_lists import PUSH_S_MIN
from rmb_peer.store import exceptions
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX, LARGE_BYTES, StoreConnection, pack
from rmb_peer.store.errors import reason_of
from rmb_peer.store.url import public_url

MAY_BE_SENT = "The request may have been sent"


class GatewayClock:
    """Reads the gateway's time from Redis at most once a second, because this machine's clock may be wrong."""

    _reading: asyncio.Future[list[Any]]
    _read_at: tuple[StoreConnection, int] | None = None
    _waiting = 0

    async def now_s(self, connection: StoreConnection) -> int:
        """Return that time, up to 2 s ahead, or 0 if it is unknown. Callers continue in the order of their calls."""
        if (at := (connection, int(time.time()))) != self._read_at:
            self._reading = connection.send_many([pack(("TIME",)), pack(("GET", keys.EXPIRY_CLOCK))])
            self._reading.add_done_callback(lambda done: done.exception())  # all callers may have left
            self._read_at = at
        reading = self._reading
        if self._waiting or not reading.done():
            self._waiting += 1
            try:
                await asyncio.wait([reading])
            finally:
                self._waiting -= 1
        try:
            (seconds, micros), ahead_s = reading.result()
            return math.ceil(int(seconds) + int(micros) / 1e6 + float(ahead_s)) + 1
        except (TypeError, ValueError):  # the key is missing, or this Redis user may not read it
            return 0


async def push(
    redis: StoreClient,
    url: str,
    clock: GatewayClock,
    entries_at: Callable[[int], Sequence[bytes]],
    timeout_s: float,
    *,
    is_durable: bool = False,
) -> None:
    """Push all the entries that `entries_at` returns for the gateway's time, or none, to the Redis at `url`.

    Raises:
        StoreUnavailable: Redis is unreachable, or has rejected or not confirmed the push.
    """
    connection = None
    try:
        async with asyncio.timeout(min(ANSWER_S_MAX, max(timeout_s, PUSH_S_MIN))):
            entries = entries_at(await clock.now_s(await redis.connect()))
            connection = await redis.connect()
            await connection.send(pack(("LPUSH", keys.LOCAL_REQUESTS, *entries), max(map(len, entries)) >= LARGE_BYTES))
    except exceptions.away() as error:
        if not_sent := connection is None or isinstance(error, exceptions.ResponseError | exceptions.BusyLoadingError):
            outcome = f"The {'message' if is_durable else 'request'} was not sent"
        else:
            outcome = f"Redis did not confirm the message: {UNCONFIRMED}" if is_durable else MAY_BE_SENT
        raise StoreUnavailable(public_url(url), reason_of(error), not_sent=not_sent, outcome=outcome) from None
