"""An HTTP server whose responses are written byte for byte by the test, so that they can be slow or broken."""

import asyncio
import re
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress

Script = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


def sends(response: bytes, *, close: bool = False) -> Script:
    """A script that writes these bytes."""

    async def script(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(response)
        await writer.drain()
        if close:
            writer.close()

    return script


class ScriptedHttp:
    """Runs the next of `scripts` for each request, or sends `OK` if there is none.

    Attributes:
        requests: each request as it was received.
    """

    def __init__(self) -> None:
        self.port = 0
        self.scripts: list[Script] = []
        self.requests: list[bytes] = []
        self.connections: list[asyncio.Task[None]] = []

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections.append(asyncio.create_task(self._serve(reader, writer)))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(asyncio.IncompleteReadError, ConnectionError):
                while not writer.is_closing():
                    head = await reader.readuntil(b"\r\n\r\n")
                    length = re.search(rb"\r\ncontent-length: (\d+)", head, re.I)
                    self.requests.append(head + await reader.readexactly(int(length[1]) if length else 0))
                    await (self.scripts.pop(0) if self.scripts else sends(OK))(reader, writer)
        finally:
            writer.close()


@asynccontextmanager
async def scripted_http(tls: ssl.SSLContext | None = None) -> AsyncIterator[ScriptedHttp]:
    """A server on a free loopback port."""
    scripted = ScriptedHttp()
    server = await asyncio.start_server(scripted.accept, "127.0.0.1", 0, ssl=tls)
    scripted.port = server.sockets[0].getsockname()[1]
    try:
        yield scripted
    finally:
        server.close()
        for task in scripted.connections:
            task.cancel()
        await asyncio.gather(*scripted.connections, return_exceptions=True)


@contextmanager
def rejecting_server(count: int) -> Iterator[str]:
    """The URL of a server that responds to `count` requests with 401, and closes without reading their bodies."""

    def reject() -> None:
        for _ in range(count):
            with suppress(OSError), listener.accept()[0] as accepted:
                accepted.recv(100)
                accepted.sendall(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 2\r\n\r\nno")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=reject, daemon=True).start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"
