"""The proxy's HTTP listener, with limits on the number of connections and on how long they may be idle."""

import asyncio
import logging
import secrets
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cached_property
from typing import cast

from aiohttp import web

from rmb_peer.http.proxy.errors import ProxyError
from rmb_peer.runtime.logs import event, get_logger

HEADER_BYTES_MAX = 16 * 1024
"""Maximum length of the request line, and of one header."""

READ_BYTES = 64 * 1024

_LOG = get_logger("proxy")


class Connections(web.Server):
    """The protocol factory of the listener.

    A connection is *idle* unless a request is being forwarded on it, so one that sends its headers slowly is idle too.
    At the limit, the connection that has been idle the longest makes way for a new one.
    """

    def __init__(
        self, handle: Callable[[web.BaseRequest], Awaitable[web.StreamResponse]], count_max: int, idle_s: float
    ) -> None:
        """Serve with `handle`, which is cancelled if its client disconnects."""
        super().__init__(handle, handler_cancellation=True)
        self._count_max = count_max
        self._idle_s = idle_s
        self._open: dict[web.RequestHandler, asyncio.Transport] = {}
        self._idle: dict[web.RequestHandler, asyncio.TimerHandle] = {}

    def __call__(self) -> web.RequestHandler:
        return _Connection(
            self, loop=asyncio.get_running_loop(), auto_decompress=False, read_bufsize=READ_BYTES,
            access_log=None,  # type: ignore[arg-type]
            max_line_size=HEADER_BYTES_MAX, max_field_size=HEADER_BYTES_MAX,
        )  # fmt: skip

    def connection_made(self, handler: web.RequestHandler, transport: asyncio.Transport) -> None:
        super().connection_made(handler, transport)
        self._open[handler] = transport
        self.set_idle(handler)
        if len(self._open) > self._count_max:
            event(_LOG, logging.WARNING, "closed an idle connection at the limit", connections=self._count_max)
            self._close(next(iter(self._idle)))

    def connection_lost(self, handler: web.RequestHandler, exc: BaseException | None = None) -> None:
        super().connection_lost(handler, exc)
        self.set_busy(handler)
        self._open.pop(handler, None)

    def set_busy(self, handler: web.RequestHandler) -> None:
        """Stop a connection's idle timer."""
        if (timer := self._idle.pop(handler, None)) is not None:
            timer.cancel()

    def set_idle(self, handler: web.RequestHandler) -> None:
        """Start the idle timer of a new or busy connection."""
        if handler in self._open:
            self._idle[handler] = asyncio.get_running_loop().call_later(self._idle_s, self._close, handler)

    def _close(self, handler: web.RequestHandler) -> None:
        self.set_busy(handler)
        self._open.pop(handler).abort()  # `close` would wait for a client that does not read


class _Connection(web.RequestHandler):
    @cached_property
    def client_id(self) -> str:
        return secrets.token_urlsafe(12)

    def handle_error(
        self, request: web.BaseRequest, status: int = 500, exc: BaseException | None = None, message: str | None = None
    ) -> web.StreamResponse:
        """Reject a malformed request. aiohttp would log a traceback that quotes it, possibly with the token."""
        if status != 400:
            return super().handle_error(request, status, exc, message)
        text = f"The request is not valid HTTP/1.1, or a line of its head is longer than {HEADER_BYTES_MAX} bytes."
        response = error_response(request, ProxyError(400, text))
        response.force_close()
        return response


def client_id(request: web.BaseRequest) -> str:
    """Return a random id of the connection on which a request has arrived."""
    return cast(_Connection, request.protocol).client_id


def error_response(request: web.BaseRequest, error: ProxyError, **fields: object) -> web.Response:
    """Log an error with the given fields, and return its response. URLs may hold secrets, so they are not logged."""
    event(
        _LOG, logging.WARNING, "request failed", client=request.remote, **fields, status=error.status, reason=error.text
    )
    return web.Response(status=error.status, headers=error.headers(), body=f"rmb-peer proxy: {error.text}\n".encode())


def truncate(request: web.BaseRequest) -> None:
    """End a started response so that the client sees that it is incomplete."""
    transport = request.transport
    if transport is None or transport.is_closing():
        return
    if request.version < (1, 1):  # without chunks, only a TCP reset differs from the end of the body
        with suppress(OSError):
            transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    transport.abort()
