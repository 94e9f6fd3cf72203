"""The way from one member to another, for UDP and TCP on one port of loopback, which a test can cut."""

import asyncio
import socket
from contextlib import suppress

from tests.support.ports import server_port
from tests.support.tcp_proxy import HOST, TcpProxy


class Wire(TcpProxy):
    """While the event of a direction is not set, its datagrams vanish and its streams stand still."""

    def __init__(self, target_port: int, there: asyncio.Event, back: asyncio.Event) -> None:
        super().__init__(target_port, server_port())
        self._there, self._back = there, back
        self._sockets: dict[object, socket.socket] = {}

    async def __aenter__(self):
        await self.open()
        self._open_udp(None, self.port)
        return self

    async def __aexit__(self, *_) -> None:
        await self.close()
        for one in self._sockets.values():
            asyncio.get_running_loop().remove_reader(one)
            one.close()

    def _open_udp(self, dialler, port: int = 0) -> socket.socket:
        """The socket that speaks for a dialler; for `None` the one that diallers speak to."""
        one = self._sockets[dialler] = socket.socket(type=socket.SOCK_DGRAM)
        one.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
        one.bind((HOST, port))
        one.setblocking(False)
        asyncio.get_running_loop().add_reader(one, self._pass_datagrams, dialler)
        return one

    def _pass_datagrams(self, dialler) -> None:
        with suppress(BlockingIOError):
            for _ in range(256):
                data, sender = self._sockets[dialler].recvfrom(65536)
                if dialler is None and self._there.is_set():
                    (self._sockets.get(sender) or self._open_udp(sender)).sendto(data, (HOST, self.target))
                elif dialler is not None and self._back.is_set():
                    self._sockets[None].sendto(data, dialler)

    async def to_server(self, data, connection):
        await self._there.wait()
        return data

    async def to_client(self, data, connection):
        await self._back.wait()
        return data
