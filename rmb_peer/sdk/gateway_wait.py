"""The option `wait_for_gateway`: a client waits for the Redis of a restarting gateway before it sends."""

import asyncio
import contextlib
import time

from rmb_peer.queues import keys
from rmb_peer.sdk.errors import StoreUnavailable
from rmb_peer.sdk.reply_lists import RECONNECT_S
from rmb_peer.store import exceptions
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import StoreConnection, pack
from rmb_peer.store.errors import StoreCause, demoted, reason_of, store_cause
from rmb_peer.store.url import public_url


class WaitingClient(StoreClient):
    """A Redis client that can wait for its server to start. An open connection is used without a further check."""

    def __init__(self, address: StoreAddress) -> None:
        super().__init__(address)
        self._lock = asyncio.Lock()  # one caller connects, and all continue in the order of their calls
        self._checked: StoreConnection | None = None
        self._reason = ""

    def is_transient(self, error: Exception) -> bool:
        """Return whether waiting can help: Redis is unreachable, loads its data or is in a failover."""
        is_away = isinstance(error, exceptions.ConnectionError | exceptions.TimeoutError | OSError)
        is_away |= isinstance(error, demoted()) or store_cause(error) is StoreCause.NO_REPLICAS
        return is_away and not isinstance(error, exceptions.AuthenticationError) and not self._closed

    def check_again(self) -> None:
        """Make the next `wait` check the connection, even if it is still open."""
        self._checked = None

    async def wait(self, timeout_s: float) -> str | None:
        """Wait until Redis accepts commands. Return `None` then, or else the reason why it does not."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s), self._lock:
                while True:
                    try:
                        await self._check()
                        return None
                    except exceptions.away() as error:
                        self._reason = reason_of(error)
                        if not self.is_transient(error):
                            return self._reason
                    await asyncio.sleep(RECONNECT_S)
        return f"still unavailable at the timeout: {self._reason or 'no answer'}"

    async def _check(self) -> None:
        connection = await self.connect()
        if connection is not self._checked:  # a proxy, or a Redis that loads its data, accepts connections too
            with contextlib.suppress(exceptions.NoPermissionError):
                await connection.send(pack(("EXISTS", keys.LOCAL_REQUESTS)))
            self._checked = connection
            self._reason = ""


def store_client(address: StoreAddress, wait_for_gateway: bool) -> StoreClient:
    """Return the Redis client through which an SDK client sends."""
    return WaitingClient(address) if wait_for_gateway else StoreClient(address)


async def wait_for_start(redis: StoreClient, url: str, timeout_s: float) -> float:
    """If `redis` is a `WaitingClient`, wait until the Redis at `url` accepts commands. Return the seconds waited.

    Raises:
        StoreUnavailable: the timeout has passed, Redis rejects the client, or the client was closed.
    """
    if not isinstance(redis, WaitingClient):
        return 0.0
    began_s = time.monotonic()
    if reason := await redis.wait(timeout_s):
        raise StoreUnavailable(public_url(url), reason, not_sent=True, outcome="The request was not sent")
    return time.monotonic() - began_s


def time_left_s(timeout_s: float, waited_s: float) -> float:
    """Return the rest of a timeout after a wait. It stays above 0, so that it is a valid timeout."""
    return max(timeout_s - round(waited_s, 1), min(timeout_s, RECONNECT_S))
