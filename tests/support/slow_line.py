"""A TCP line of a given speed in front of a server on this machine."""

import asyncio

from tests.support.tcp_proxy import TcpProxy


class SlowLine(TcpProxy):
    """Forwards towards the server at most at `bytes_per_s`."""

    buffer_bytes = 16 * 1024

    def __init__(self, port: int, bytes_per_s: float) -> None:
        super().__init__(port)
        self._bytes_per_s = bytes_per_s

    async def to_server(self, data, connection):
        await asyncio.sleep(len(data) / self._bytes_per_s)
        return data
