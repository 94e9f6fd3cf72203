"""The TCP proxy of the tests. A subclass changes what passes by overriding `to_server` or `to_client`."""

import asyncio
import socket
import ssl
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Self

from rmb_peer.runtime.concurrency.tasks import end_tasks

HOST = "127.0.0.1"


@dataclass(eq=False)
class Connection:
    """The two ends of a forwarded connection. `tasks` are cancelled when it ends."""

    client: asyncio.StreamWriter
    server: asyncio.StreamWriter | None = None
    tasks: list[asyncio.Task] = field(default_factory=list)

    def abort(self) -> None:
        for end in filter(None, (self.client, self.server)):
            with suppress(AttributeError):  # Python 3.11 fails on a transport that has finished closing
                end.transport.abort()


class TcpProxy:
    """Forwards connections while it is open.

    Attributes:
        target: the loopback port, or the path of the Unix socket, that new connections lead to.
        port: where clients connect. If it is 0, `open` chooses it.
        down: new connections are closed at once.
        source: the address from which it connects to a port.
        buffer_bytes: limits what it reads ahead from a client, also in the kernel.
    """

    source = HOST
    buffer_bytes: int | None = None

    def __init__(self, target: int | str, port: int = 0, *, host: str = HOST, tls: ssl.SSLContext | None = None):
        self.target, self.port, self.down = target, port, False
        self._host, self._tls = host, tls
        self._listener: asyncio.Server | None = None
        self._connections: dict[asyncio.Task, Connection] = {}

    async def to_server(self, data: bytes, connection: Connection) -> bytes:
        """Return what to forward for `data`, which is empty at the end. `ConnectionError` ends the connection."""
        return data

    async def to_client(self, data: bytes, connection: Connection) -> bytes:
        """Like `to_server`, for the other direction."""
        return data

    def cut(self) -> None:
        """Break every connection. What is on its way is lost."""
        for task, connection in self._connections.items():
            connection.abort()
            task.cancel()

    async def open(self) -> None:
        if self._listener is None:
            listening = socket.create_server((self._host, self.port))
            if self.buffer_bytes:
                listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, self.buffer_bytes)
            self.port = listening.getsockname()[1]
            self._listener = await asyncio.start_server(
                self._accept, sock=listening, ssl=self._tls, limit=self.buffer_bytes or 2**16, start_serving=False
            )
            await self._listener.start_serving()

    async def close(self) -> None:
        """Refuse new connections and cut the open ones."""
        listener, self._listener = self._listener, None
        self.cut()
        if listener is not None:
            with closing(listener):  # asyncio leaks a socket that it has accepted but not yet given a transport
                asyncio.get_running_loop().remove_reader(listener.sockets[0])
                await asyncio.sleep(0)
        await asyncio.gather(*self._connections, return_exceptions=True)

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(self, *_) -> None:
        await self.close()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self.down or self._listener is None:
            writer.transport.abort()
            return
        connection = Connection(writer)
        task = asyncio.create_task(self._serve(reader, connection))
        self._connections[task] = connection
        task.add_done_callback(self._connections.pop)

    async def _serve(self, from_client: asyncio.StreamReader, connection: Connection) -> None:
        try:
            with suppress(OSError):
                from_server, connection.server = await (
                    asyncio.open_unix_connection(self.target)
                    if isinstance(self.target, str)
                    else asyncio.open_connection(HOST, self.target, local_addr=self._local_address())
                )
                async with asyncio.TaskGroup() as both:
                    both.create_task(self._copy(from_client, connection.server, self.to_server, connection))
                    both.create_task(self._copy(from_server, connection.client, self.to_client, connection))
        finally:
            connection.abort()
            await end_tasks(connection.tasks)

    def _local_address(self) -> tuple[str, int] | None:
        return None if self.source == HOST else (self.source, 0)

    async def _copy(self, reader, writer, hook, connection: Connection) -> None:
        with suppress(OSError):
            while data := await reader.read(self.buffer_bytes or 2**20):
                writer.write(await hook(data, connection))
                await writer.drain()
            await hook(b"", connection)
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()
