"""A WebSocket adapter for `substrate-interface` that adds the deadlines and size limits that the library lacks.

It uses `websockets` instead of the library's own client, because its timeouts cover the whole handshake and a whole
message, and it limits the message size. Not thread-safe, except `abort`.
"""

import contextlib
import math
import socket
import time
from collections.abc import Callable
from urllib.parse import urlsplit

from websockets.exceptions import WebSocketException
from websockets.sync.client import ClientConnection, connect

from rmb_peer.registry.tfchain.errors import NodeFailed
from rmb_peer.runtime.network.authorities import client_context
from rmb_peer.runtime.network.proxies import SOCKS_PACKAGE, proxy_for

MESSAGE_BYTES_MAX = 32 * 1024 * 1024
"""Maximum size of one WebSocket message from a tfchain (blockchain) node.

The chain's type metadata takes half a megabyte, and a batch of 256 twin records at most one megabyte.
"""

WORK_BYTES_MAX = 128 * 1024 * 1024
"""Maximum bytes received from a node during one operation, so that an endless stream cannot exhaust memory."""

CLOSE_S_MAX = 1.0
"""Timeout in seconds of the handshake that closes the WebSocket to a chain node."""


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
        self._stack = contextlib.ExitStack()
        try:
            parts = urlsplit(url)
            secure = parts.scheme == "wss"
            proxy = proxy_for(parts.hostname or "", parts.port or (443 if secure else 80), secure=secure)
            # Used as a context manager, because a plain call is deprecated since websockets 17.
            self._socket: ClientConnection = self._stack.enter_context(
                connect(
                    url,
                    open_timeout=open_s_max,
                    close_timeout=CLOSE_S_MAX,
                    max_size=MESSAGE_BYTES_MAX,
                    user_agent_header=None,
                    proxy=proxy.url if proxy else None,
                    ssl=client_context() if secure else None,
                    proxy_ssl=client_context() if proxy and proxy.scheme == "https" else None,
                )
            )
        except TimeoutError:
            raise NodeFailed(f"no connection within {open_s_max:g} s") from None
        except ImportError:
            raise NodeFailed(f"a SOCKS proxy needs the package {SOCKS_PACKAGE}") from None
        except (OSError, WebSocketException, ValueError, EOFError) as error:
            raise NodeFailed(_reason(error)) from None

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
            self._socket.send(text)
        except (OSError, WebSocketException) as error:
            raise NodeFailed(f"connection lost: {_reason(error)}") from None

    def recv(self) -> str:
        """Receive the next text message.

        Raises:
            NodeFailed: the connection is lost, a limit is exceeded, or the message is not a JSON object.
        """
        left_s = self._deadline - self._clock()
        try:
            message = self._socket.recv(None if left_s == math.inf else max(left_s, 0.0))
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
            self._stack.close()

    def abort(self) -> None:
        """Shut the socket down from any thread, so that `recv` raises `NodeFailed`."""
        with contextlib.suppress(OSError):
            self._socket.socket.shutdown(socket.SHUT_RDWR)


def _reason(error: Exception) -> str:
    text = str(error) or type(error).__name__
    return text.splitlines()[0][:200]
