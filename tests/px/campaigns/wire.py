"""The way from one member to another, for UDP and TCP on one port of loopback, which a test can cut."""

import asyncio
import socket
from contextlib import suppress

from rmb_peer.runtime.tasks import end_tasks
from tests.support.px_members import free_port

HOST = "127.0.0.1"


class Wire:
    """While the event of a direction is not set, its datagrams vanish and its streams stand still."""

    def __init__(self, target_port: int, there: asyncio.Event, back: asyncio.Event) -> None:
        self.port = free_port()
        self._there, self._back = there, back
        self._target = (HOST, target_port)
        self._sockets: dict[object, socket.socket] = {}
        self._streams: set[asyncio.Task] = set()

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._accept, HOST, self.port)
        self._open(None, self.port)
        return self

    async def __aexit__(self, *_) -> None:
        self._server.close()
        await end_tasks(self._streams)
        for one in self._sockets.values():
            asyncio.get_running_loop().remove_reader(one)
            one.close()

    def _open(self, dialler, port: int = 0) -> socket.socket:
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
                    (self._sockets.get(sender) or self._open(sender)).sendto(data, self._target)
                elif dialler is not None and self._back.is_set():
                    self._sockets[None].sendto(data, dialler)

    def _accept(self, reader, writer) -> None:
        self._streams.add(asyncio.create_task(self._connect(reader, writer)))

    async def _connect(self, reader, writer) -> None:
        try:
            with suppress(OSError):
                far_reader, far_writer = await asyncio.open_connection(*self._target)
                await asyncio.gather(
                    self._pass_stream(reader, far_writer, self._there),
                    self._pass_stream(far_reader, writer, self._back),
                )
        finally:
            writer.close()

    async def _pass_stream(self, reader, writer, whole: asyncio.Event) -> None:
        try:
            with suppress(OSError):
                while data := await reader.read(65536):
                    await whole.wait()
                    writer.write(data)
                    await writer.drain()
        finally:
            writer.close()
