"""Pushes a client's requests to the gateway's list. A failure says whether they may have been sent."""

import asyncio
import math
import time
from collections.abc import Callable, Sequence
from typing import Any

from rmb_peer.queues import keys
from rmb_peer.sdk.durable import UNCONFIRMED
from rmb_peer.sdk.errors import StoreUnavailable
from rmb_peer.sdk.gateway_wait import WaitingClient, wait_for_start
from rmb_peer.sdk.reply_lists import PUSH_S_MIN, RECONNECT_S, SILENCE_S_MAX
from rmb_peer.store import exceptions
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX, LARGE_BYTES, StoreConnection, pack
from rmb_peer.store.errors import reason_of
from rmb_peer.store.url import public_url

MAY_BE_SENT = "The request may have been sent"

_CLOCK_LEAD_S = 1.5  # `GatewayClock` rounds up by one to two seconds
_CLOCK_ERROR_S = 2.0


class GatewayClock:
    """Reads the gateway's time from Redis at most once a second, because this machine's clock may be wrong."""

    _reading: asyncio.Future[list[Any]]
    _read_at: tuple[StoreConnection, int] | None = None
    _waiting = 0

    async def now_s(self, connection: StoreConnection, *, probes: bool = False) -> int:
        """Return that time, up to 2 s ahead, or 0 if it is unknown. Callers continue in the order of their calls.

        With `probes`, a connection that was idle is closed unless it responds soon.
        """
        if (at := (connection, int(time.time()))) != self._read_at:
            is_probe = probes and connection.is_idle
            self._reading = connection.send_many([pack(("TIME",)), pack(("GET", keys.EXPIRY_CLOCK))])
            self._reading.add_done_callback(lambda done: done.exception())  # all callers may have left
            self._read_at = at
            if is_probe:
                connection.expect_within(self._reading, SILENCE_S_MAX)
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


async def clock_ahead_s(connection: StoreConnection) -> float:
    """Return how far this machine's clock is ahead of the gateway's; 0 if that is unknown or too little to measure."""
    before_s = time.time()
    gateway_s = await GatewayClock().now_s(connection) - _CLOCK_LEAD_S
    ahead_s = min(max(gateway_s, before_s), time.time()) - gateway_s  # a slow reply is no difference
    return ahead_s if gateway_s > 0 and abs(ahead_s) > _CLOCK_ERROR_S else 0.0


async def push(
    redis: StoreClient,
    url: str,
    clock: GatewayClock,
    entries_at: Callable[[int, float], Sequence[bytes]],
    timeout_s: float,
    *,
    is_durable: bool = False,
) -> float:
    """Push all the entries that `entries_at` returns, or none, to the Redis at `url`.

    `entries_at` gets the gateway's time, and the seconds spent waiting for Redis to start, which are also returned.

    Raises:
        StoreUnavailable: Redis is unreachable, or has rejected or not confirmed the push.
    """
    began_s = time.monotonic()
    waited_s = 0.0
    while True:
        waited_s += await wait_for_start(redis, url, timeout_s - waited_s)
        connection = None
        try:
            async with asyncio.timeout(min(ANSWER_S_MAX, max(timeout_s - waited_s, PUSH_S_MIN))):
                entries = entries_at(await time_on_live_connection(redis, clock), waited_s)
                connection = await redis.connect()
                is_large = max(map(len, entries)) >= LARGE_BYTES
                await connection.send(pack(("LPUSH", keys.LOCAL_REQUESTS, *entries), is_large))
            return waited_s
        except exceptions.away() as error:
            not_sent = connection is None or isinstance(error, exceptions.ResponseError | exceptions.BusyLoadingError)
            waited_s = time.monotonic() - began_s
            if not (
                not_sent and waited_s < timeout_s and isinstance(redis, WaitingClient) and redis.is_transient(error)
            ):
                outcome = _outcome(not_sent, is_durable)
                raise StoreUnavailable(public_url(url), reason_of(error), not_sent=not_sent, outcome=outcome) from None
            redis.check_again()
            await asyncio.sleep(min(RECONNECT_S, (timeout_s - waited_s) / 2))


async def time_on_live_connection(redis: StoreClient, clock: GatewayClock) -> int:
    """Return the gateway's time. This also replaces a dead connection before the push, which cannot be repeated."""
    connection = await redis.connect()
    try:
        return await clock.now_s(connection, probes=True)
    except (exceptions.ConnectionError, exceptions.TimeoutError):
        return await clock.now_s(await redis.connect())


def _outcome(not_sent: bool, is_durable: bool) -> str:
    if not_sent:
        return f"The {'message' if is_durable else 'request'} was not sent"
    return f"Redis did not confirm the message: {UNCONFIRMED}" if is_durable else MAY_BE_SENT
