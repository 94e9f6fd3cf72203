"""A TCP proxy that holds back a client's commands, as the socket buffers of a frozen host do."""

import asyncio
import re

from tests.support.tcp_proxy import HOST, TcpProxy

SOURCE = "127.0.0.2"
"""The address from which the proxy connects to Redis. Its ports would not identify it, because they are reused."""


class HoldingProxy(TcpProxy):
    """Forwards bytes to a Redis on loopback.

    Attributes:
        trap: the first bytes that match it are held back, and so is all that follows on any connection.
        holding: set once the trap has matched.
    """

    source = SOURCE

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.trap: re.Pattern[bytes] | None = None
        self.holding = asyncio.Event()
        self._flowing = asyncio.Event()
        self._flowing.set()

    @property
    def url(self) -> str:
        return f"redis://{HOST}:{self.port}"

    def release(self) -> None:
        """Send what was held back."""
        self.holding.clear()
        self._flowing.set()

    async def to_server(self, data, connection):
        if data and self.trap is not None and self.trap.search(data):
            self.trap = None
            self._flowing.clear()
            self.holding.set()
        await self._flowing.wait()
        return data

    async def to_client(self, data, connection):
        await self._flowing.wait()
        return data


def holding_proxy(redis_url: str) -> HoldingProxy:
    """A proxy in front of the Redis at `redis://127.0.0.1:PORT`. Use it with `async with`."""
    return HoldingProxy(int(redis_url.rpartition(":")[2]))
