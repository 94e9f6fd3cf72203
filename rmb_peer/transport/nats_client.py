"""Subclasses of the nats-py client, for the bridges and remaphore. No other module uses nats-py's private members.

`tests/bridges/nats` and `tests/remaphore` run the overridden methods against a real server.
"""

import asyncio
import codecs
import json
import re
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple, TypeVar
from urllib.parse import unquote

import nats.errors
from nats.aio.client import Client as LibraryClient
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription
from nats.aio.transport import TcpTransport
from nats.protocol.parser import Parser

from rmb_peer.runtime.concurrency.tasks import TaskSet
from rmb_peer.runtime.network.authorities import client_context

T = TypeVar("T")

CONNECT_ERRORS = (OSError, nats.errors.Error, TimeoutError, ValueError, EOFError)
"""The errors of a failed connection attempt."""

INVALID_BYTE = "\x1a"
"""The escape character for invalid UTF-8 in a NATS subject: such bytes are decoded as this marker plus hex digits.

It is a control character, which no valid subject contains.
"""

_VIOLATION = re.compile(rb"-ERR 'Permissions Violation for (Publish|Subscription) to \"((?:[^\"\\]|\\.)*)\"")


async def wait_for_call(call: Awaitable[T], *aborts: asyncio.Future[Any]) -> asyncio.Future[T] | None:
    """Run a nats-py call, and return its task when it has finished.

    If one of the futures `aborts` ends first, cancel the call and return None. This is needed because nats-py does not
    end calls when the connection is lost. The call has its own task, because nats-py also swallows cancellations that
    must reach the caller.
    """
    task = asyncio.ensure_future(call)
    try:
        await asyncio.wait({task, *aborts}, return_when=asyncio.FIRST_COMPLETED)
        return task if task.done() else None
    finally:
        if not task.done():
            task.cancel()
            task.add_done_callback(lambda ended: ended.cancelled() or ended.exception())  # discard the result
        elif not task.cancelled():
            task.exception()  # or asyncio logs it, if the caller was cancelled just as the call failed


async def cancellable(call: Awaitable[T]) -> T:
    """Await a nats-py call without letting the library swallow a cancellation."""
    task = await wait_for_call(call)
    assert task is not None
    return task.result()


class TlsEnforcingClient(LibraryClient):
    """A NATS client that never logs in to a `tls://` server without TLS.

    nats-py 2.16 logs in unencrypted unless the server requires TLS.
    """

    @property
    def ssl_context(self) -> ssl.SSLContext:
        """The context of the option `tls`, or else one for the CAs of the environment or the system."""
        return super().ssl_context if "tls" in self.options else client_context()

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:
        await super()._process_info(info, initial_connection)
        assert self._current_server is not None
        if initial_connection and self._current_server.uri.scheme == "tls":
            if not (info.get("tls_required") or info.get("tls_available")):
                raise nats.errors.SecureConnWantedError
            info["tls_required"] = True


class SingleUseClient(TlsEnforcingClient):
    """A NATS client that connects only once.

    The automatic reconnection of nats-py is disabled, because it hides rejected logins and lost commands.
    """

    _is_in_use = False

    @property
    def is_clustered(self) -> bool:
        """Whether the server says that it belongs to a cluster."""
        return bool(self._server_info.get("cluster"))

    @property
    def has_jetstream(self) -> bool:
        """Whether the server says that it runs JetStream itself."""
        return bool(self._server_info.get("jetstream"))

    async def open(self, on_error: Callable[[Exception], None], on_closed: Callable[[], None], **options: Any) -> None:
        """Make one attempt to connect and authenticate, and raise its first error; see `CONNECT_ERRORS`.

        Args:
            on_error: called with each error after the connection is established.
            on_closed: called when the connection has closed.
            options: further arguments for nats-py's `connect`.
        """
        is_open = False

        async def error_cb(error: Exception) -> None:
            if not is_open:
                raise error  # or the library would keep retrying
            on_error(error)

        async def closed_cb() -> None:
            on_closed()

        async def connect() -> None:
            nonlocal is_open
            await self.connect(allow_reconnect=False, error_cb=error_cb, closed_cb=closed_cb, **options)
            is_open = True
            self._is_in_use = True

        await cancellable(connect())

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:
        await super()._process_info(info, initial_connection)
        # An account's or user's lower limit is announced after the login. nats-py reads only the server's.
        self._max_payload = info.get("max_payload", self._max_payload)

    async def close(self) -> None:
        """Write pending messages and close the connection."""
        self._is_in_use = False
        await super().close()

    async def _close(self, status: int, do_cbs: bool = True) -> None:
        transport: Any = self._transport
        if transport is None or not self._is_in_use:
            await super()._close(status, do_cbs)
            return
        # nats-py also writes pending commands to a lost connection. If that fails or blocks, it never reports the end.
        self._transport = None
        if isinstance(transport, TcpTransport) and transport._io_writer is not None:
            transport._io_writer.transport.abort()
        else:
            transport.close()
        await super()._close(status, do_cbs)
        with suppress(OSError):
            await transport.wait_closed()

    async def close_within(self, timeout_s: float) -> None:
        """Write pending messages and close the connection, or give up after `timeout_s`. Idempotent."""
        if self._flush_queue is None:  # `connect` was not reached; nats-py 2.16 would fail an assertion
            return
        with suppress(OSError, TimeoutError, nats.errors.Error):  # the connection is gone either way
            async with asyncio.timeout(timeout_s):
                await cancellable(self.close())


class UrlLoginClient(SingleUseClient):
    """A NATS client that logs in with the user and password, or the token, in the server's URL.

    They are sent in addition to any other credentials.
    """

    def _connect_command(self) -> bytes:
        command = super()._connect_command()
        assert self._current_server is not None
        uri = self._current_server.uri
        if uri.username is None:
            return command
        # Login and password of the URL go out in addition to the credentials, as in the Go library.
        options = json.loads(command.removeprefix(b"CONNECT "))
        if uri.password is None:
            options["auth_token"] = unquote(uri.username)
        else:
            options["user"] = unquote(uri.username)
            options["pass"] = unquote(uri.password)
        return b"CONNECT " + json.dumps(options).encode() + b"\r\n"


class Raw(NamedTuple):
    """A received NATS message whose headers are kept as unparsed bytes.

    `size_bytes` is the size that JetStream counts against the byte limit of a pull consumer's fetch.
    """

    subject: str
    reply: str
    headers: bytes
    payload: bytes
    size_bytes: int = 0


class Node(NamedTuple):
    """A server that a cluster has announced, with the login of the URL in use, and the name on its certificate."""

    url: str
    tls_name: str | None
    cluster: str


class Denial(NamedTuple):
    """A NATS publish or subscription that the server rejected for lack of permission, with the subject concerned."""

    is_publish: bool
    subject: str

    def __str__(self) -> str:
        action = "publish" if self.is_publish else "subscribe"
        return f"permissions violation: allow the bridge's NATS user to {action} to {self.subject}"


def _mark_invalid(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeDecodeError)
    return INVALID_BYTE + error.object[error.start : error.end].hex(), error.end


_MARK_INVALID = "rmb-nats-subject"
codecs.register_error(_MARK_INVALID, _mark_invalid)


class _Parser(Parser):
    """A parser for the data received from a NATS server, which replaces part of nats-py's own parser.

    It handles messages and permission errors, and leaves all other lines to nats-py. It splits a message's `MSG` or
    `HMSG` line at spaces only, as the server does.
    """

    def __init__(self, client: "Client") -> None:
        super().__init__(client)
        self._client = client
        self._input = bytearray()
        self._needed_bytes = 0  # the size of the incomplete message at the start of the input

    async def parse(self, data: bytes = b"") -> None:
        self._input += data
        if len(self._input) < self._needed_bytes:
            return
        buffer = bytes(self._input)
        at = 0
        self._needed_bytes = 0
        try:
            while (end := buffer.find(b"\r\n", at)) >= 0:
                line = buffer[at:end]
                start = end + 2
                if not line.startswith((b"MSG ", b"HMSG ")):
                    at = start
                    await self._parse_other(line)
                    continue
                try:
                    operation, name, number, *rest = line.split(b" ")
                    sid = int(number)
                    stop = start + int(rest.pop())
                    middle = start + int(rest.pop()) if operation == b"HMSG" else start
                except (ValueError, IndexError):
                    raise nats.errors.ProtocolError from None
                if len(buffer) < stop + 2:
                    self._needed_bytes = stop + 2 - at
                    return
                at = stop + 2
                reply = rest[0] if rest else b""
                if (taker := self._client._handlers.get(sid)) is None:
                    await self._client._process_msg(sid, name, reply, buffer[middle:stop], buffer[start:middle])
                else:
                    subject = name.decode("utf-8", _MARK_INVALID)
                    inbox = reply.decode("utf-8", _MARK_INVALID)
                    size_bytes = len(name) + len(reply) + stop - start
                    taker(Raw(subject, inbox, buffer[start:middle], buffer[middle:stop], size_bytes))
        finally:
            del self._input[:at]

    async def _parse_other(self, line: bytes) -> None:
        if violation := _VIOLATION.match(line):
            subject = re.sub(r'\\(["\\])', r"\1", violation[2].decode(errors="replace"))
            self._client.deny(Denial(violation[1] == b"Publish", subject))
        else:
            await super().parse(line + b"\r\n")


class Client(SingleUseClient):
    """A nats-py client that delivers raw messages, and reports which subject a permissions error concerns.

    Subscriptions made with the method `take` avoid three drawbacks of nats-py. The library loses repeated header names,
    because it parses headers into a dictionary. It passes each message through a queue and a task. It also ends the
    connection on some subjects that the server accepts.

    Attributes:
        on_denied: callbacks for each permissions error; they must be quick and not raise.
        expected_cluster: if set, the client logs in only to a node of the cluster with this name.
    """

    expected_cluster: str | None = None

    def __init__(self) -> None:
        super().__init__()
        self._ps = _Parser(self)
        self._handlers: dict[int, Callable[[Raw], None]] = {}
        self._releasing: TaskSet[asyncio.Task[None]] = TaskSet()
        self.on_denied: set[Callable[[Denial], None]] = set()

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:
        if self.expected_cluster not in (None, self._server_info.get("cluster", "")):
            raise nats.errors.Error("the server belongs to another cluster")
        await super()._process_info(info, initial_connection)

    def announced_nodes(self) -> list[Node]:
        """Return the further nodes that the server has announced. This also works after the connection is lost."""
        assert self._current_server is not None
        login, at, _ = self._current_server.uri.netloc.rpartition("@")
        return [
            Node(
                f"{server.uri.scheme}://{login}{at}{server.uri.netloc}",
                server.tls_name and self.options.get("tls_hostname", server.tls_name),
                self._server_info.get("cluster", ""),
            )
            for server in self._server_pool
            if server.discovered
        ]

    async def take(self, subject: str, taker: Callable[[Raw], None]) -> Subscription:
        """Subscribe to `subject` and call `taker` with each raw message. `taker` must be quick and not raise."""
        subscription = await self.subscribe(subject, cb=_ignore)
        if subscription._id in self._subs:  # the library swallows cancellations, so it may be released by now
            self._handlers[subscription._id] = taker
        return subscription

    def release(self, subject: str, taker: Callable[[Raw], None] | None = None) -> None:
        """Unsubscribe from the NATS `subject`.

        This also works if the call that subscribed (`take`) was cancelled halfway. If `taker` is given, only the
        subscription with that message callback is ended. The unsubscribing runs in the background, so cancelling the
        caller cannot interrupt it.
        """
        for subscription in self._subs.values():
            if subscription.subject == subject and taker in (None, self._handlers.get(subscription._id, taker)):
                self._releasing.keep(asyncio.create_task(self._unsubscribe(subscription)))

    async def _unsubscribe(self, subscription: Subscription) -> None:
        with suppress(nats.errors.Error, OSError):  # the connection has ended, and the subscription with it
            await subscription.unsubscribe()
        self._handlers.pop(subscription._id, None)

    async def write(self, commands: bytes) -> None:
        """Send raw NATS protocol commands."""
        await self._send_command(commands)
        if self._flush_queue is not None and self._flush_queue.empty():
            await self._flush_pending()

    def is_request_inbox(self, subject: str) -> bool:
        """Return whether `subject` is the wildcard inbox subject on which this client receives replies to `request`."""
        return self._resp_sub_prefix is not None and subject == f"{self._resp_sub_prefix.decode()}*"

    def deny(self, denial: Denial) -> None:
        """Report that the NATS server denied a publish or subscription, by calling each callback in `on_denied`."""
        for callback in tuple(self.on_denied):
            callback(denial)
        if self.is_request_inbox(denial.subject):  # the next request subscribes again
            self.release(denial.subject)
            self._resp_sub_prefix = None


async def _ignore(message: Msg) -> None:
    """Do nothing. nats-py requires a callback for each subscription, but `Client.take` delivers messages without it."""
