"""A bridge's NATS connection, with automatic reconnection."""

import asyncio
import json
import logging
import random
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from itertools import cycle
from typing import Any, TypeVar

import nats.errors
from nats.aio.msg import Msg

from rmb_peer.bridges.nats.budget import Budget
from rmb_peer.bridges.nats.login import NatsLogin, public
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.nats_client import CONNECT_ERRORS, Client, Denial, Node, Raw, wait_for_call

T = TypeVar("T")

CONNECT_S_MAX = 5
"""Longest wait for each step of connecting to one server."""

ANSWER_S_MAX = 10.0
"""Seconds to wait for the response to a JetStream API request.

The value was not measured. It allows for a busy cluster, which needs seconds to place a consumer.
"""

RETRY_S_FIRST = 0.25
RETRY_S_MAX = 3.0
"""First and maximum backoff between connection attempts."""

PING_EVERY_S = 5
PINGS_OUT_MAX = 2
"""Ping interval and maximum unanswered pings: the connection is dropped after 15 s of silence."""

NO_STREAM = 10059
"""JetStream's error code for a stream that does not exist."""

CHECK_LIMIT_EVERY_S = 5.0
"""Minimum seconds between the extra connections that read `max_payload` while messages exceed it."""

NO_MESSAGE = 10037
"""JetStream's error code for a message that does not exist."""

_SILENT = "timed out (if the server has `handshake_first`, set `handshake-first`)"
_LEAF_LIMIT = ", and that leaf and hub have a max_payload of 1 KiB more than its largest message"
_LOG = get_logger("bridge")


class NatsUnavailable(Exception):
    """The NATS server is unreachable or did not respond; a retry may succeed."""


class NatsDenied(NatsUnavailable):
    """The NATS user lacks a permission for this request; the connection is not affected."""


class JetStreamRefused(Exception):
    """An error response from the JetStream API.

    Attributes:
        code: the server's `err_code`.
        text: the server's description of the error.
    """

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


class NatsConnection:
    """A NATS connection that retries until it is connected and reconnects when it is lost.

    Attributes:
        up: set while connected.
        last_error: the reason for being disconnected; empty while connected.
        budget: the memory budget shared by all stream readers.
    """

    def __init__(self, login: NatsLogin, is_held: Callable[[], bool] | None = None) -> None:
        """Create the connection, which `run` opens. No call is sent while `is_held`, a lease check, returns false."""
        self._login = login
        self._is_held = is_held
        self._client: Client | None = None
        self._lost = asyncio.Event()
        self.up = asyncio.Event()
        self.last_error = "not connected yet"
        self._last_client = Client()
        self._check_limit_s = 0.0
        self.budget = Budget()
        self._files_digest = b""

    @property
    def api_prefix(self) -> str:
        """The subject prefix of the JetStream API, without a trailing dot."""
        return self._login.jetstream_prefix

    @property
    def has_domain(self) -> bool:
        """Whether a JetStream domain is set, so that requests may cross the link of a leaf node."""
        return self._login.domain is not None

    @property
    def max_payload(self) -> int:
        """The largest message that the server accepts from this user, including headers, as last announced."""
        return self._last_client.max_payload

    async def check_max_payload(self) -> None:
        """Reconnect and raise `NatsUnavailable` if the limit has grown, which NATS tells only new connections."""
        if time.monotonic() < self._check_limit_s:
            return
        self._check_limit_s = time.monotonic() + CHECK_LIMIT_EVERY_S
        probe = Client()
        try:
            await self._connect(probe, None)
            await probe.flush()  # an account's limit follows the login
        except CONNECT_ERRORS:
            return
        finally:
            await asyncio.shield(probe.close_within(CONNECT_S_MAX))
        if probe.max_payload > self.max_payload:
            self.last_error = "reconnecting, because max_payload was raised"
            self._lost.set()
            raise NatsUnavailable(self.last_error)

    def publish_subject(self, subject: str) -> str:
        """Return the subject on which to publish a message that is meant for `subject`.

        It is unchanged, except that key-value (`$KV.`) subjects get the API prefix if a JetStream domain is set.
        """
        if subject.startswith("$KV.") and self.has_domain:
            return f"{self.api_prefix}.{subject}"
        return subject

    def use_login(self, login: NatsLogin) -> None:
        """Switch to this login, and reconnect if the login or the contents of its files have changed."""
        if login == self._login and login.files_digest() == self._files_digest:
            return
        self._login = login
        if self._client is not None:
            self.last_error = "reconnecting with changed settings"
        self._lost.set()

    async def run(self) -> None:
        """Connect, and reconnect after each failure, until cancelled.

        Attempts alternate between the configured servers and the announced nodes, which may all be unreachable.
        """
        backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        announced: dict[tuple[str, ...], Iterator[Node]] = {}
        has_failed = False
        while True:
            servers = self._login.servers
            node = next(announced[servers], None) if has_failed and servers in announced else None
            has_failed = False
            client = Client()
            self._lost.clear()
            self._files_digest = self._login.files_digest()
            try:
                await self._connect(client, node)
            except asyncio.CancelledError:
                await asyncio.shield(client.close_within(CONNECT_S_MAX))
                raise
            except CONNECT_ERRORS as error:
                if has_failed := node is None:
                    is_silent = isinstance(error, TimeoutError) and not self._login.handshake_first
                    self._down(f"{self._servers}: {_SILENT if is_silent else _describe(error)}")
                await asyncio.shield(client.close_within(CONNECT_S_MAX))
                await asyncio.sleep(backoff.next_s())
                continue
            backoff.reset()
            if client.is_closed:
                self._lost.set()
            try:
                self._client = client
                self._last_client = client
                self.last_error = ""
                self.up.set()
                event(_LOG, logging.INFO, "connected to NATS", server=public(node.url) if node else self._servers)
                await self._lost.wait()
                announced = {servers: cycle(client.announced_nodes() + ([node] if node else []))}
                self._down(self.last_error or "the connection was lost")
            finally:
                self.up.clear()
                self._client = None
                await asyncio.shield(client.close_within(CONNECT_S_MAX))

    @property
    def _servers(self) -> str:
        return " ".join(public(server) for server in self._login.servers)

    def _down(self, why: str) -> None:
        if why != self.last_error:
            event(_LOG, logging.WARNING, "NATS is unavailable", reason=why)
        self.last_error = why

    async def _connect(self, client: Client, node: Node | None) -> None:
        reasons: deque[str] = deque(maxlen=1)

        def on_error(error: Exception) -> None:
            if client is self._client:
                reasons.append(_describe(error))

        def on_closed() -> None:
            if client is self._client:
                if client.last_error is not None:
                    reasons.append(_describe(client.last_error))
                self._down(reasons[0] if reasons else "the connection was lost")
                self._lost.set()

        async def on_lame_duck() -> None:
            # The node still forwards requests, and it may be the only one that this bridge can reach.
            event(_LOG, logging.INFO, "the NATS server is in lame duck mode; reconnecting when it closes")

        options = self._login.options()
        if node is not None:
            options |= {"servers": [node.url], "tls_hostname": node.tls_name}
            client.expected_cluster = node.cluster  # behind NAT, the address may be that of an unrelated server
        await client.open(
            on_error,
            on_closed,
            **options,
            lame_duck_mode_cb=on_lame_duck,
            connect_timeout=CONNECT_S_MAX,
            ping_interval=PING_EVERY_S,
            max_outstanding_pings=PINGS_OUT_MAX,
        )

    async def client(self) -> Client:
        """Wait until NATS is connected, and return the client object of that connection."""
        while self._client is None:
            await self.up.wait()
        return self._client

    def is_current(self, client: Client) -> bool:
        """Return whether `client` is the NATS client in use, and its connection has not been lost."""
        return client is self._client and not self._lost.is_set()

    async def listen(
        self, subject: str, taker: Callable[[Raw], None], on_error: Callable[[str], None] | None = None
    ) -> None:
        """Call `taker` with each message on a subject until cancelled, resubscribing after each reconnect.

        A denied subscription is retried. `on_error` gets the reason, and an empty string once the subscription works.
        """
        reported = ""

        def report(reason: str) -> None:
            nonlocal reported
            if reason and reason != reported:
                event(_LOG, logging.WARNING, "cannot subscribe to NATS", reason=reason)
            reported = reason
            if on_error is not None:
                on_error(reason)

        async def subscribe(client: Client) -> None:
            try:
                await client.take(subject, taker)
                await client.flush()
                await asyncio.sleep(RETRY_S_FIRST)  # a denial ends this call first
                report("")
                await asyncio.Event().wait()
            finally:
                client.release(subject)

        while True:
            await self.client()
            try:
                await self.calling(subscribe, lambda _, denial: denial == Denial(False, subject))
            except NatsDenied as error:
                report(str(error))
                await asyncio.sleep(RETRY_S_MAX)
            except NatsUnavailable:
                await asyncio.sleep(RETRY_S_FIRST)

    async def api(self, name: str, question: dict[str, Any] | None = None) -> dict[str, Any]:
        """Call the JetStream API at `<api_prefix>.<name>` and return the parsed response.

        Raises:
            NatsUnavailable: there was no response.
            JetStreamRefused: the response is an error.
        """
        payload = b"" if question is None else json.dumps(question).encode()
        reply = await self.request(f"{self.api_prefix}.{name}", payload)
        try:
            answer = json.loads(reply.data)
        except ValueError:
            answer = None
        if not isinstance(answer, dict):
            raise NatsUnavailable(f"the response on {self.api_prefix}.{name} is not from JetStream")
        if error := answer.get("error"):
            raise JetStreamRefused(error.get("err_code", 0), error.get("description", "refused"))
        return answer

    async def request(self, subject: str, payload: bytes) -> Msg:
        """Send a NATS request and return its response.

        Raises:
            NatsUnavailable: there was no response.
        """
        return await self.calling(
            lambda client: client.request(subject, payload, timeout=ANSWER_S_MAX),
            lambda client, denial: denial == Denial(True, subject) or client.is_request_inbox(denial.subject),
        )

    async def calling(
        self, call: Callable[[Client], Awaitable[T]], concerns: Callable[[Client, Denial], bool] | None = None
    ) -> T:
        """Await `call` with the connected NATS client and return its result; abort the call if the connection is lost.

        NATS reports permissions errors asynchronously; `concerns` says whether such an error belongs to this call.

        Raises:
            NatsUnavailable: there is no connection, it was lost during the call, or the server did not respond.
            NatsDenied: the server reported a permissions error that `concerns` this call.
        """
        client = self._client
        if client is None:
            raise NatsUnavailable(self.last_error)
        lost = asyncio.ensure_future(self._lost.wait())
        denials: list[Denial] = []

        def on_denied(denial: Denial) -> None:
            if concerns is not None and concerns(client, denial):
                denials.append(denial)
                lost.cancel()

        client.on_denied.add(on_denied)
        try:
            finished = await wait_for_call(call(client) if self._is_held is None else self._checked(call, client), lost)
            if denials:
                raise NatsDenied(str(denials[0]))
            if finished is None:
                raise NatsUnavailable(self.last_error or "the connection was lost")
            return finished.result()
        except nats.errors.NoRespondersError:
            if self.has_domain:  # a leaf node closes its link after a response that is too large
                advice = f"check `domain`, the leaf's link to the stream{_LEAF_LIMIT}"
                raise NatsUnavailable(f"JetStream does not respond on {self.api_prefix}: {advice}") from None
            raise NatsUnavailable(
                f"JetStream does not respond on {self.api_prefix}: is it enabled on this server? "
                "If it runs elsewhere, set `domain` or `api-prefix`"
            ) from None
        except TimeoutError:
            advice = "check the nodes that hold the stream" + (_LEAF_LIMIT if self.has_domain else "")
            raise NatsUnavailable(f"NATS does not respond in time: {advice}") from None
        except (nats.errors.Error, OSError) as error:
            raise NatsUnavailable(_describe(error)) from None
        finally:
            client.on_denied.discard(on_denied)
            lost.cancel()

    async def _checked(self, call: Callable[[Client], Awaitable[T]], client: Client) -> T:
        if self._is_held is not None and not self._is_held():
            raise NatsUnavailable("this bridge has lost its lease")
        return await call(client)


def _describe(error: Exception) -> str:
    """Return a readable description of a nats-py error."""
    return str(error).removeprefix("nats: ").strip("'\" ") or type(error).__name__
