"""A WebSocket adapter for `substrate-interface` that adds the deadlines and size limits that the library lacks.

It uses `websockets` instead of the library's own client, because its timeouts cover the whole handshake and a whole
message, and it limits the message size. Not thread-safe, except `abort`.

It runs the asyncio client of `websockets` in a background thread. The blocking client reads and writes a TLS connection
in two threads, which OpenSSL does not allow: it can lose the opening request.
"""

import asyncio
import contextlib
import logging
import math
import re
import time
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar
from urllib.parse import urlsplit

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import InvalidStatus, WebSocketException

from rmb_peer.registry.tfchain.errors import NodeFailed
from rmb_peer.runtime.concurrency.loop_threads import loop_in_thread
from rmb_peer.runtime.extras import needs_extra
from rmb_peer.runtime.network.aborting import abort
from rmb_peer.runtime.network.authorities import client_context
from rmb_peer.runtime.network.failures import (
    CA_ADVICE,
    handshake_errors_unwrapped,
    proxy_unreachable,
    unexpected,
    why_unreachable,
)
from rmb_peer.runtime.network.proxies import TUNNEL_CLOSED, ProxyFailed, proxy_for

log = logging.getLogger(__name__)

_T = TypeVar("_T")

MESSAGE_BYTES_MAX = 32 * 1024 * 1024
"""Maximum size of one WebSocket message from a tfchain (blockchain) node.

The chain's type metadata takes half a megabyte, and a batch of 256 twin records at most one megabyte.
"""

WORK_BYTES_MAX = 128 * 1024 * 1024
"""Maximum bytes received from a node during one operation, so that an endless stream cannot exhaust memory."""

CLOSE_S_MAX = 1.0
"""Timeout in seconds of the handshake that closes the WebSocket to a chain node."""

_URL = re.compile(r"\b(\w+://)(?:[^/\s]*@)?([^/?#\s]*)\S*")
"""A URL in an error. Only its scheme and host are shown: the rest can hold a key."""

_BAD_REDIRECT = "it redirects to a URL that is malformed, is not for a WebSocket, or drops TLS: use its final URL"
"""Replaces the library's error, which quotes the URL. In a malformed one, any part can be a key."""


class NodeSocket:
    """A blocking WebSocket to a tfchain node, with the `send`, `recv` and `close` that `substrate-interface` calls."""

    def __init__(self, url: str, *, open_s_max: float, clock: Callable[[], float] = time.monotonic) -> None:
        """Open the WebSocket.

        Args:
            url: a `ws://` or `wss://` URL.
            open_s_max: the total timeout for TCP, TLS and the opening handshake.
            clock: returns monotonic seconds.

        Raises:
            NodeFailed: the connection failed.
        """
        self._clock = clock
        self._deadline = math.inf
        self._bytes_left = WORK_BYTES_MAX
        self._loop = loop_in_thread("tfchain sockets")
        self._loop.set_exception_handler(_log_failed_cleanup)
        try:
            self._socket = self._run(_open(url, _route_to(url)), open_s_max)
        except TimeoutError:
            raise NodeFailed(f"no connection within {open_s_max:g} s") from None
        except ImportError:
            raise NodeFailed(needs_extra("a SOCKS proxy", "socks")) from None
        except (OSError, WebSocketException, ValueError, EOFError) as error:
            raise NodeFailed(_reason(error)) from None
        except Exception as error:  # noqa: BLE001  # the other nodes must still be tried
            raise NodeFailed(_without_paths(unexpected(error))) from None

    def limit(self, seconds: float | None) -> None:
        """Give all following sends and receives a shared deadline, `seconds` from now; `None` removes it.

        This also resets the count of received bytes that `WORK_BYTES_MAX` limits.
        """
        self._deadline = math.inf if seconds is None else self._clock() + seconds
        self._bytes_left = WORK_BYTES_MAX

    def send(self, text: str) -> None:
        """Send one text message.

        Raises:
            NodeFailed: the connection is lost, or the deadline has passed.
        """
        if self._clock() >= self._deadline:
            raise NodeFailed("no answer in time")
        try:
            self._run(self._socket.send(text), self._left_s())
        except TimeoutError:
            raise NodeFailed("no answer in time") from None
        except (OSError, WebSocketException) as error:
            raise NodeFailed(f"connection lost: {_reason(error)}") from None

    def recv(self) -> str:
        """Receive the next text message.

        Raises:
            NodeFailed: the connection is lost, a limit is exceeded, or the message is not a JSON object.
        """
        try:
            message = self._run(self._socket.recv(), self._left_s())
        except TimeoutError:
            raise NodeFailed("no answer in time") from None
        except (OSError, WebSocketException, EOFError) as error:
            raise NodeFailed(f"connection lost: {_reason(error)}") from None
        self._bytes_left -= len(message)
        if self._bytes_left < 0:
            raise NodeFailed(f"it sent more than {WORK_BYTES_MAX} bytes for one request")
        if not isinstance(message, str) or not message.lstrip().startswith("{"):
            raise NodeFailed("it sent something that is not a JSON object")
        return message

    def close(self) -> None:
        """Close the WebSocket with a closing handshake, ignoring errors."""
        with contextlib.suppress(OSError, WebSocketException):
            self._run(self._socket.close(), CLOSE_S_MAX)
        self.abort()

    def abort(self) -> None:
        """Drop the connection from any thread, so that `recv` raises `NodeFailed`."""
        self._loop.call_soon_threadsafe(abort, self._socket.transport)

    def _left_s(self) -> float | None:
        return None if self._deadline == math.inf else self._deadline - self._clock()

    def _run(self, work: Coroutine[Any, Any, _T], limit_s: float | None) -> _T:
        """Run `work` in the socket's thread and return its result, or raise `TimeoutError` after `limit_s`."""

        async def in_time() -> _T:
            async with asyncio.timeout(limit_s):
                return await work

        return asyncio.run_coroutine_threadsafe(in_time(), self._loop).result()


def _route_to(url: str) -> dict[str, Any]:
    """Return the options of `connect` that select the proxy and the trusted CAs."""
    parts = urlsplit(url)
    secure = parts.scheme == "wss"
    proxy = proxy_for(parts.hostname or "", parts.port or (443 if secure else 80), secure=secure)
    route: dict[str, Any] = {"proxy": proxy.url if proxy else None}
    if secure:
        route["ssl"] = client_context()
    if proxy and proxy.scheme == "https":
        route["proxy_ssl"] = client_context()
    return route


async def _open(url: str, route: dict[str, Any]) -> ClientConnection:
    """Open the WebSocket. A failure before the proxy has opened its tunnel is reported as the proxy's."""
    awaits_proxy = route["proxy"] is not None

    def create_connection(*arguments: Any, **named: Any) -> ClientConnection:
        nonlocal awaits_proxy
        awaits_proxy = False
        return ClientConnection(*arguments, **named)

    options = {**route, "create_connection": create_connection}
    try:
        with handshake_errors_unwrapped():
            return await connect(url, open_timeout=None, max_size=MESSAGE_BYTES_MAX, user_agent_header=None, **options)
    except OSError as error:
        if awaits_proxy:
            raise proxy_unreachable(error) from None
        raise
    except (AssertionError, AttributeError):  # `websockets` does not expect a tunnel to close before it is used
        if route["proxy"]:
            raise ProxyFailed(TUNNEL_CLOSED) from None
        raise


def _log_failed_cleanup(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """The cleanup of `websockets` fails after a failed handshake behind a proxy. The caller gets the real cause."""
    log.debug("%s: %r", context["message"], context.get("exception"))


def _reason(error: Exception) -> str:
    if _is_about_redirect(error):
        return _BAD_REDIRECT
    return _without_paths(why_unreachable(error, CA_ADVICE).splitlines()[0])


def _is_about_redirect(error: BaseException) -> bool:
    """Return whether `websockets` has raised an error while it examined a redirect."""
    earlier = error.__context__
    return earlier is not None and (isinstance(earlier, InvalidStatus) or _is_about_redirect(earlier))


def _without_paths(text: str) -> str:
    return _URL.sub(r"\1\2", text)[:200]
