"""Connections to NATS (spec remaphore 17), through nats-py.

A `Connection` is one connection to one server and is never reopened; the `Dialer` creates the next. The library's
automatic reconnection is disabled, because it hides rejected logins and lost commands.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar
from urllib.parse import urlsplit

import nats.errors
from nats.aio.msg import Msg

from rmb_peer.remaphore.backlog import BacklogClient
from rmb_peer.remaphore.config_file import read_file
from rmb_peer.remaphore.core import credentials
from rmb_peer.remaphore.core.configuration import BadConfig
from rmb_peer.remaphore.core.subjects import redacted
from rmb_peer.runtime.nats_causes import NatsCause, nats_cause
from rmb_peer.transport.nats_client import CONNECT_ERRORS, cancellable, wait_for_call
from rmb_peer.transport.tcp import answering_address

T = TypeVar("T")

CONNECT_S = 5.0
"""Timeout in seconds for each step of connecting to one NATS server (spec remaphore 17)."""
FLUSH_S = 10.0
"""Timeout in seconds for the NATS server to confirm all commands sent so far (spec remaphore 17)."""
CLOSE_S = 2.0
RETRY_S = 0.2
RETRY_JITTER_S = 0.1
"""Maximum random seconds added to `RETRY_S`, the pause after all NATS servers were tried without success.

See spec remaphore 17.
"""
PING_S = 3
PINGS_OUT_MAX = 3
REFUSALS_MAX = 2
"""Number of consecutive rejected logins after which a server is no longer tried, as in the NATS client for Go."""

_LOGIN_WORDS = ("authorization violation", "authentication", "authorization failed")


def _dial_errors(url: str) -> tuple[type[Exception], ...]:
    if not url.startswith(("ws://", "wss://")):
        return CONNECT_ERRORS
    import aiohttp  # already loaded: nats-py uses it for WebSockets

    return (*CONNECT_ERRORS, aiohttp.ClientError)


class LinkError(Exception):
    """A fatal NATS error, which exits the program with code 3."""


class Denied(LinkError):
    """The NATS server denied permission to publish or subscribe to a subject."""


class Unanswered(LinkError):
    """The NATS server did not respond in time. It may only be paused."""


class Lost(Exception):
    """The NATS connection was lost; the caller may reconnect."""


class Connection:
    """One connection to a NATS server, without reconnection. The future `lost` completes when it closes."""

    def __init__(self, url: str) -> None:
        self.url = redacted(url)
        self.lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.client = BacklogClient()
        self._denied: list[str] = []
        self._last_error = ""

    async def open(self, url: str, login: "_Login") -> None:
        """Connect to the server at `url` and authenticate.

        Raises:
            LinkError: the credentials are unusable.
            OSError, nats.errors.Error, TimeoutError, ValueError, EOFError: this attempt failed.
        """
        url, host = await _at_one_address(url)
        await self.client.open(
            self._on_error,
            self._on_closed,
            servers=[url],
            tls_hostname=host,
            connect_timeout=CONNECT_S,
            ping_interval=PING_S,
            max_outstanding_pings=PINGS_OUT_MAX,
            user_jwt_cb=login.jwt if login.usable else None,
            signature_cb=login.sign if login.usable else None,
        )

    def _on_error(self, error: Exception) -> None:
        text = str(error)
        if nats_cause(error) is NatsCause.DENIED:
            self._denied.append(text)
        elif isinstance(error, nats.errors.SlowConsumerError):
            self._last_error = "messages were dropped, because they came faster than they were read"
        else:
            self._last_error = text

    def _on_closed(self) -> None:
        if not self.lost.done():
            self.lost.set_result(None)

    @property
    def why_lost(self) -> str:
        """Why the connection was lost: the last error that nats-py reported, or else "connection closed"."""
        return self._last_error or "connection closed"

    @property
    def max_payload(self) -> int:
        """The maximum message size that the server accepts, in bytes."""
        return self.client.max_payload

    @property
    def is_clustered(self) -> bool:
        """Whether the server says that it belongs to a cluster."""
        return self.client.is_clustered

    @property
    def has_jetstream(self) -> bool:
        """Whether the server says that it runs JetStream itself."""
        return self.client.has_jetstream

    async def publish(self, subject: str, payload: bytes) -> None:
        """Queue a message for publishing; call `flush` to confirm that the server received it.

        Raises:
            LinkError: the payload is too large for the server.
            Lost: the connection was lost.
        """
        try:
            await cancellable(self.client.publish(subject, payload))
        except nats.errors.MaxPayloadError as error:
            raise LinkError(str(error)) from None
        except (nats.errors.ConnectionClosedError, nats.errors.OutboundBufferLimitError, OSError):
            raise Lost(self.why_lost) from None

    async def subscribe(self, subject: str, handle: Callable[[bytes], None]) -> None:
        """Subscribe to a subject and call `handle` with each payload. `handle` must not raise.

        Raises:
            LinkError: the subject is invalid.
            Lost: the connection was lost.
        """

        async def on_message(message: Msg) -> None:
            handle(message.data)

        try:
            await cancellable(self.client.subscribe(subject, cb=on_message))
        except nats.errors.BadSubjectError as error:
            raise LinkError(str(error)) from None
        except (nats.errors.ConnectionClosedError, OSError):
            raise Lost(self.why_lost) from None

    async def flush(self, timeout_s: float = FLUSH_S) -> None:
        """Wait until the server has processed all commands sent so far.

        Raises:
            Denied: the server reported a permissions violation.
            LinkError: it did not respond in time.
            Lost: the connection was lost.
        """
        # The library writes a ping at once but buffers commands, so only the second pong confirms them.
        for _ in range(2):
            await self.or_lost(self.client.rtt(timeout=timeout_s))  # type: ignore[arg-type]
        if self._denied:
            raise Denied(self._denied.pop(0))

    async def or_lost(self, call: Awaitable[T]) -> T:
        """Await a nats-py call, and abort it if the connection is lost.

        Raises:
            Denied: the call timed out after the server had reported a permissions violation.
            Unanswered: the call timed out.
            Lost: the connection was lost.
        """
        try:
            finished = await wait_for_call(call, self.lost)
            if finished is None:
                raise Lost(self.why_lost)
            return finished.result()
        except nats.errors.TimeoutError:
            if self.lost.done():
                raise Lost(self.why_lost) from None
            if self._denied:
                raise Denied(self._denied.pop(0)) from None
            raise Unanswered("nats: timeout") from None
        except (nats.errors.ConnectionClosedError, nats.errors.OutboundBufferLimitError, OSError):
            raise Lost(self.why_lost) from None

    async def close(self) -> None:
        """Write pending messages and close the connection. Idempotent."""
        await self.client.close_within(CLOSE_S)


async def _at_one_address(url: str) -> tuple[str, str | None]:
    """Replace the host name in a NATS URL with one of its IP addresses that accepts connections.

    Return the new URL, and the original host name for TLS. Return `(url, None)` if the host has only one address, or if
    the URL is a WebSocket URL or lacks a host or port.
    """
    parts = urlsplit(url)
    if parts.scheme in ("ws", "wss") or parts.hostname is None or parts.port is None:
        return url, None
    async with asyncio.timeout(CONNECT_S):
        address = await answering_address(parts.hostname, parts.port)
    if address == parts.hostname:
        return url, None
    login, at, _ = parts.netloc.rpartition("@")
    host = f"[{address}]" if ":" in address else address
    return parts._replace(netloc=f"{login}{at}{host}:{parts.port}").geturl(), parts.hostname


class _Login:
    """Authentication callbacks for nats-py that read the credentials file only when a server requires it."""

    def __init__(self, path: str, optional: bool) -> None:
        self._path = path
        self.usable = True
        if optional:  # the URL contains a login, so the file need not exist
            try:
                self._read()
            except LinkError:
                self.usable = False

    def _read(self) -> credentials.Credentials:
        try:
            return credentials.parse(read_file(self._path, credentials.CREDENTIALS_BYTES_MAX))
        except BadConfig as error:
            raise LinkError(f"credentials: {error}") from None
        except credentials.BadCredentials as error:
            raise LinkError(f"credentials: {self._path}: {error}") from None

    def jwt(self) -> bytearray:
        return bytearray(self._read().jwt.encode())

    def sign(self, nonce: str) -> bytes:
        import base64

        import nkeys
        from nacl.exceptions import CryptoError

        try:
            pair = nkeys.from_seed(bytearray(self._read().seed.encode()))
            return base64.b64encode(pair.sign(nonce.encode()))
        except (nkeys.NkeysError, CryptoError, ValueError, TypeError):
            raise LinkError(f"credentials: {self._path}: the seed is invalid") from None


class Dialer:
    """A factory that opens a `Connection` to any of the configured NATS servers."""

    def __init__(self, urls: Sequence[str], credentials_path: str) -> None:
        self._urls = list(urls)
        self._credentials_path = credentials_path
        self._refusals: Counter[str] = Counter()
        self.last_failure = ""

    def with_failure(self, text: str) -> str:
        """Return `text`, followed by the last connection failure if there was one."""
        return f"{text} ({self.last_failure})" if self.last_failure else text

    async def dial(self) -> Connection:
        """Try the servers in random order until one connects. Retries forever, so the caller must set a timeout.

        Raises:
            LinkError: all servers reject the login, or the credentials are unusable.
        """
        while True:
            urls = [url for url in self._urls if self._refusals[url] < REFUSALS_MAX]
            if not urls:
                raise LinkError(self.last_failure)
            random.shuffle(urls)
            for url in urls:
                connection = await self._attempt(url)
                if connection is not None:
                    return connection
            await asyncio.sleep(RETRY_S + random.random() * RETRY_JITTER_S)  # noqa: S311 - jitter, no secret

    async def _attempt(self, url: str) -> Connection | None:
        connection = Connection(url)
        try:
            async with asyncio.timeout(2 * CONNECT_S):
                await connection.open(url, _Login(self._credentials_path, optional="@" in url))
        except _dial_errors(url) as error:
            await connection.close()
            self._note_failure(url, error)
            return None
        except BaseException:
            await connection.close()
            raise
        self._refusals[url] = 0
        return connection

    def _note_failure(self, url: str, error: Exception) -> None:
        text = str(error).replace("'", "").strip()
        if any(word in text.lower() for word in _LOGIN_WORDS):
            self._refusals[url] += 1
            self.last_failure = f"{text.lower()} ({redacted(url)} refused the login)"
        else:
            text = "timeout" if isinstance(error, TimeoutError) and not text else text or type(error).__name__
            self.last_failure = f"{redacted(url)}: {text}"
