"""Detaches an upgraded WebSocket from its HTTP request, so that aiohttp's tasks and request objects are freed.

aiohttp serves a WebSocket inside the handler of the upgrade request. A session lasts for days, and its request (two
tasks, a parser and the headers) would use more memory than the session itself. So the handler returns after the
handshake, and the session runs in a separate task.

aiohttp closes the connection after such a response unless it is already lost, so the transport is briefly hidden from
aiohttp's protocol object. That object still feeds received bytes to the WebSocket and reports the connection's end.

Only this file uses undocumented aiohttp attributes. It works with releases 3.12 to 3.14, and `pyproject.toml` allows no
others: before you allow a new release, run `tests/relay/connections` with it. The reason is memory: an idle session
uses 15 KiB, and 24 KiB or more with its request.
"""

from asyncio import Task, Transport
from collections.abc import Callable
from functools import partial

from aiohttp.abc import AbstractStreamWriter
from aiohttp.web import BaseRequest, RequestHandler, StreamResponse

_HTTP_PARSER = "_parser" if hasattr(RequestHandler, "_parser") else "_request_parser"
"""Name of aiohttp's HTTP parser attribute: `_request_parser` up to release 3.13, `_parser` afterwards."""

AtEnd = Callable[[], None]


def read_on(protocol: RequestHandler, reader: object) -> None:
    """Make aiohttp pass all bytes received after the WebSocket handshake to `reader.feed_data`, and report the end of
    the stream to `reader.feed_eof`.

    aiohttp's own WebSocket receives its bytes the same way.
    """
    protocol.set_parser(reader)  # type: ignore[arg-type]  # any object with these two methods
    protocol.keep_alive(False)


def takes_no_more(protocol: RequestHandler) -> bool:
    """Return whether writing is paused because the transport's buffer is above its high-water mark."""
    return protocol._paused


async def drained(protocol: RequestHandler) -> None:
    """Wait until the transport accepts more data.

    Raises:
        ConnectionError: the connection is lost.
    """
    await protocol._drain_helper()


class Upgraded(StreamResponse):
    """Placeholder response, returned by a handler that has sent the WebSocket handshake response itself."""

    def __init__(self, protocol: RequestHandler, go_on: Callable[[], None]) -> None:
        """Create the response for one upgrade request.

        Args:
            protocol: the aiohttp protocol object of the connection.
            go_on: called when aiohttp has finished with the request and the connection may be read and written.
        """
        super().__init__(status=101)
        self._protocol = protocol
        self._detached: Transport | None = None
        self.at_end: list[AtEnd] = []
        """Callbacks, for example of middleware, to run when the connection ends."""
        task = protocol._task_handler
        if task is None:
            go_on()  # the connection is lost, and its handler will notice
        else:
            task.add_done_callback(partial(self._done, go_on))

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter | None:
        """Send nothing: the handshake response has already been written."""
        return None

    async def write_eof(self, data: bytes = b"") -> None:
        """Detach the socket's transport from aiohttp, which would otherwise close it, and free the HTTP parser.

        aiohttp calls this method as the last step of sending a response.
        """
        protocol = self._protocol
        self._detached, protocol.transport = protocol.transport, None
        setattr(protocol, _HTTP_PARSER, None)

    def _done(self, go_on: Callable[[], None], _: "Task[None]") -> None:
        if self._detached is not None and not self._detached.is_closing():
            self._protocol.transport = self._detached
        go_on()
