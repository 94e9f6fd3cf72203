"""A client that connects directly to relays, without a gateway or Redis, like the Go and TypeScript SDKs.

    async with DirectClient(secret, ["wss://relay.example.org"]) as client:
        print((await client.call(7, "calc.add", [1, 2])).json())

It has its own session id, so it can share the identity of a gateway that runs elsewhere (spec rmb 1). It can also
serve commands, but keeps requests only in memory. A service that must not lose requests should run behind a gateway
(`service.py`).
"""

import asyncio
import copy
import logging
import os
import time
import uuid
import weakref
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import NoReturn, Self

from rmb_peer.endpoint.answers import Answer, ErrorAnswer, UnknownCommand
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.drafts import Draft, SharedPayload
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.own_twin import request_own_twin
from rmb_peer.endpoint.plan_selection import plan_relays
from rmb_peer.endpoint.policy import ALL_OWN_SITES
from rmb_peer.endpoint.relay_plan import RelayPlan, client_policy
from rmb_peer.endpoint.relays import Relays
from rmb_peer.endpoint.sender import LocalTwin
from rmb_peer.endpoint.startup import starting_endpoint
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.cancellation import CANCEL_COMMAND, encode_outcome, read_cancel_request
from rmb_peer.protocol.errors import BadRequest, MessageExpired, RmbError
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.ids import ONCE_BYTES
from rmb_peer.protocol.names import RELAYS_MAX
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.signatures import KeyType
from rmb_peer.protocol.trace_context import traceparent_of
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues.codec.messages import incoming_request
from rmb_peer.registry.base import Registry
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.registry.guests import KnownGuests, no_response
from rmb_peer.registry.name_queue import NameQueue
from rmb_peer.registry.opening import open_registry
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.concurrency.tasks import Stopped, until_stopped
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.relay_trust import RelayTrust, current_trust
from rmb_peer.sdk.calls import ResponseTracker
from rmb_peer.sdk.errors import RelayUnavailable
from rmb_peer.sdk.handling import Command, Commands, F, Request
from rmb_peer.sdk.pending_calls import BaseLoopClient, PendingCall
from rmb_peer.store.url import normal_url
from rmb_peer.transport.tickets import tickets_by_url

CONNECT_S_MAX = 30.0
"""Seconds that a `DirectClient` may take to reach the registry and connect to one relay. The value is an estimate."""

HANDLING_MAX = 1000
"""Maximum number of incoming requests that may be running or queued. Further ones are rejected with code 429.

The limit is an estimate.
"""

DECOMPRESSED_BYTES_MAX = 256 * 1024 * 1024
"""Limit on the total decompressed bytes of all compressed requests that are running or queued.

Further compressed requests are rejected with code 429. Without the limit, a caller could fill the memory by sending a
few bytes per request. Sixteen requests of maximum size fit.
"""

SESSION_CHARS_MAX = 64
"""Maximum length of a session id. Longer ones make tokens that the Go SDK signs incorrectly (spec rmb 4.1)."""

DRAIN_S_MAX = 5.0
"""Seconds that closing the client waits for incoming requests to finish and for sent messages to be acknowledged."""

TOO_MANY = 429
"""The error code for overload, as in HTTP."""

SENT_AWAY_S_MIN = 5.0
"""Shortest reconnect delay, requested by a relay, that is taken to mean that the relay rejects this client.

A shorter delay means that the relay is only restarting.
"""

_CONNECT_POLL_S = 0.005
_DRAIN_POLL_S = 0.02
_LOG = get_logger("direct")


class DirectClient(BaseLoopClient):
    """An RPC client and server that connects directly to relays as one twin. Use it as an async context manager.

    Attributes:
        twin: the client's own twin record, once connected.
        session: the client's session id.
    """

    def __init__(
        self,
        secret: str | Identity,
        relays: Sequence[str],
        *,
        registry: str | Registry | None = None,
        key_type: KeyType = "sr25519",
        session: str | None = None,
        register: bool = False,
        ticket: str | Mapping[str, str] | None = None,
        known_twins: str | Path | None = None,
        any_schema: bool = False,
        least_format: int | None = None,
        relay_pin: str | Sequence[str] = (),
        ca_file: str | Path | None = None,
        configured_relays_only: bool = False,
    ) -> None:
        """Configure the client. It connects when the context is entered.

        Args:
            secret: a mnemonic, a 0x seed, or an `Identity`.
            relays: `ws://` or `wss://` URLs, the preferred one first; the twin's record must list them.
            registry: a registry URL or an open registry; defaults to the registry of the first relay.
            key_type: the signature scheme.
            session: the session id; random by default. Two connections with the same id evict each other.
            register: create or update the twin's record with these relays. Do not set it if a gateway with the same
                identity uses other relays.
            ticket: the admission ticket, sent to all of these relays; or a ticket for each relay, by its URL.
            known_twins: a Redis URL (such as a gateway's) or a directory in which to pin the keys of other twins.
                Without it, each new client trusts the registry again. Ignored if `registry` is already open.
            any_schema: accept requests whose content type is invalid, see docs/reference/access.md.
            least_format: 2 disables sending and accepting format 1, see docs/operations/key-management.md. The default
                is 2 in a named network, and otherwise 1.
            relay_pin: entries `HOST:PORT=sha256/…`; such a relay or registry is accepted by that TLS key alone.
            ca_file: CAs to trust besides the system's. Neither this nor `relay_pin` affects an open `registry`.
            configured_relays_only: in a named network, use no relays but these, even if the record lists others.

        Raises:
            ValueError: the secret, a URL, a pin, the CA file or the session id is invalid.
        """
        super().__init__()
        if not 1 <= len(relays) <= RELAYS_MAX:
            raise ValueError(f"a twin uses 1 to {RELAYS_MAX} relays, not {len(relays)}")
        if least_format not in (None, 1, 2):
            raise ValueError(f"least_format is 1 or 2, not {least_format!r}")
        self._least_format = least_format
        self._relays = tuple(relays)
        try:
            self._identity = (
                secret if isinstance(secret, Identity) else Identity.from_secret(secret, key_type, os.urandom)
            )
            self._policy = client_policy(self._relays, register, configured_relays_only)
            self._ticket_of = tickets_by_url(ticket, self._relays).get
            pins = (relay_pin,) if isinstance(relay_pin, str) else relay_pin
            self._trust = RelayTrust(pins, ca_file) if pins or ca_file else copy.copy(current_trust())
        except BadRequest as error:
            raise ValueError(str(error)) from None
        self.session = uuid.uuid4().hex[:16] if session is None else session
        if len(self.session) > SESSION_CHARS_MAX or not self.session.isascii():
            raise ValueError(f"a session id has at most {SESSION_CHARS_MAX} ASCII characters")
        self._registry = registry
        self._known_twins = normal_url(known_twins) if isinstance(known_twins, str) else known_twins
        self._register = register
        self._any_schema = any_schema
        self._commands = Commands()
        self._semaphores: dict[str, asyncio.Semaphore] = {}
        self._handling = self._decompressed_bytes = 0
        self._handlers: dict[tuple[Address, str], asyncio.Task[object] | None] = {}
        """The tasks of the incoming requests that are running or queued, by source and uid."""
        self._stopping = asyncio.Event()
        self._running: asyncio.Task[None] | None = None
        self._connected = False
        self._endpoint: Endpoint | None = None
        self._unresolved: NameQueue[str]
        self._asked: weakref.WeakKeyDictionary[ResponseTracker, int] = weakref.WeakKeyDictionary()
        """The twin to which each pending call to a site name was sent."""
        self.twin: Twin | None = None

    async def __aenter__(self) -> Self:
        """Look up the twin in the registry and connect to the relays.

        Raises:
            RelayUnavailable: the relays or the registry are unreachable or reject the client, or the registry has no
                twin with this key.
        """
        connected: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._running = asyncio.create_task(self._run(connected))
        either: set[asyncio.Future[None]] = {connected, self._running}
        try:
            await asyncio.wait(either, timeout=CONNECT_S_MAX, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            await self.close()
            raise
        self._connected = connected.done() and self._rejection() is None
        if not self._connected:
            reason = self._rejection() or "; ".join([f"no answer within {CONNECT_S_MAX:g} s", *self._link_errors()])
            error = None
            if self._running.done():
                error = self._running.exception()
                if isinstance(error, ExceptionGroup):  # the endpoint starts within a task group
                    error = error.exceptions[0]
                if not isinstance(error, RmbError):
                    self._running.result()
                reason = str(error)
            await self.close()
            raise RelayUnavailable(f"cannot connect to {', '.join(self._relays)}: {reason}") from error
        return self

    async def close(self) -> None:
        """Disconnect from the relays.

        First wait a few seconds at most for incoming requests to finish and for sent messages to be acknowledged.
        """
        running, self._running = self._running, None
        if running is None:
            return
        if not self._connected:
            running.cancel()
        self._stopping.set()
        await asyncio.wait({running})
        self._commands.close()
        if not running.cancelled() and running.exception() is not None and self._connected:
            running.result()

    def command(
        self, name: str, *, concurrency: int = 1, timeout_s: float | None = None, accepts_http: bool = False
    ) -> Callable[[F], F]:
        """Return a decorator that registers a function to respond to requests for the command `name`.

        The function and the arguments are as in `Service.command`.

        Raises:
            ValueError: the name is invalid or already registered, or a limit is out of range.
        """

        def register(handler: F) -> F:
            self._commands.add(Command(name, handler, concurrency, timeout_s, accepts_http=accepts_http))
            self._semaphores[name] = asyncio.Semaphore(concurrency)
            return handler

        return register

    def stream(self, *_arguments: object, **_options: object) -> NoReturn:
        """Reject a streamed call, because only gateways keep the state of a stream.

        Raises:
            ValueError: always.
        """
        raise ValueError("a direct client cannot receive streams: use `Client` with a gateway, or `call`")

    async def wait_closed(self) -> None:
        """Wait until another task calls `close` or the client fails permanently. Commands are served meanwhile."""
        if self._running is not None:
            await asyncio.wait({self._running})

    # --- lifecycle ----------------------------------------------------------------------------------------------------

    async def _run(self, connected: "asyncio.Future[None]") -> None:
        self._trust.apply()
        async with self._open_registry() as registry:
            cache = CachedRegistry(registry)
            plan = plan_relays(cache, self._identity, self._policy)
            self.twin = twin = await self._own_twin(registry, plan)
            is_advertised = getattr(registry, "is_named_network", False)  # `DiscoveredRegistry` would load aiohttp
            least = self._least_format or (2 if is_advertised or cache.network() is not None else 1)
            who = LocalTwin(twin.id, self._identity, self.session, any_schema=self._any_schema, least_format=least)
            relays = Relays(self._relays, ticket_of=self._ticket_of)
            async with AsyncExitStack() as stack, until_stopped() as tasks:
                names = SiteNames(cache, {})
                stack.push_async_callback(names.close)
                self._unresolved = NameQueue(names, self._resolved, tasks.create_task)
                starting = starting_endpoint(twin, who, relays, cache, plan, tasks, policy=ALL_OWN_SITES, names=names)
                async with starting as endpoint:
                    self._attach(endpoint)
                while not self._is_admitted_or_rejected(endpoint):  # noqa: ASYNC110 - several conditions, none of them an event
                    await asyncio.sleep(_CONNECT_POLL_S)
                connected.set_result(None)
                await self._stopping.wait()
                await self._drain(endpoint)
                raise Stopped

    def _attach(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        endpoint.on_request("", self._on_request)
        endpoint.on_request(CANCEL_COMMAND, self._on_cancel)
        endpoint.on_answer(self._on_response, matches=self._matches)
        if endpoint.guests is not None:
            endpoint.guests.listeners.append(partial(self._end_unshared, endpoint.guests))

    @asynccontextmanager
    async def _open_registry(self) -> AsyncIterator[Registry]:
        if self._registry is not None and not isinstance(self._registry, str):
            yield self._registry  # its owner closes it
            return
        async with AsyncExitStack() as stack:
            credentials = Credentials(self._identity.signer, self._relays, self._ticket_of)
            registry = open_registry(self._registry or "relay:", relays=self._relays, credentials=credentials)
            stack.push_async_callback(registry.close)
            if self._known_twins is not None:
                from rmb_peer.registry.known_twins import open_known_twins

                registry.remember(await stack.enter_async_context(open_known_twins(self._known_twins)))
                if (pins := registry.known_twins()) is not None:
                    await pins.check_address()
            yield registry

    async def _own_twin(self, registry: Registry, plan: RelayPlan) -> Twin:
        twin = await request_own_twin(registry, self._identity, plan, register=self._register)
        if twin is None:
            raise RegistryRefused("the registry knows no twin with this key: pass register=True to make one")
        return twin

    async def _drain(self, endpoint: Endpoint) -> None:
        try:
            async with asyncio.timeout(DRAIN_S_MAX):
                while self._handling or endpoint.postponed or not endpoint.pool.idle:  # noqa: ASYNC110 - as above
                    await asyncio.sleep(_DRAIN_POLL_S)
        except TimeoutError:
            event(_LOG, logging.WARNING, "closed with unfinished requests or unacknowledged messages")

    def _is_admitted_or_rejected(self, endpoint: Endpoint) -> bool:
        return any(link.let_in for link in endpoint.pool.status()) or self._rejection() is not None

    def _rejection(self) -> str | None:
        """Return the relays' error messages if all of them have rejected this client, otherwise `None`.

        A relay rejects the client by asking it to wait before reconnecting. That counts only while at least
        `SENT_AWAY_S_MIN` seconds of the wait remain.
        """
        links = [] if self._endpoint is None else self._endpoint.pool.status()
        if not links or any(link.sent_away_s < SENT_AWAY_S_MIN for link in links):
            return None
        return "; ".join(self._link_errors())

    def _link_errors(self) -> list[str]:
        """Return the most recent connection error of each relay that has had one."""
        links = [] if self._endpoint is None else self._endpoint.pool.status()
        return [link.last_error[1] for link in links if link.last_error is not None]

    # --- outgoing calls -----------------------------------------------------------------------------------------------

    async def _send(self, requests: Mapping[str, PendingCall]) -> None:
        if self._endpoint is None or self._running is None or self._running.done():
            raise RelayUnavailable("this client is not connected: use it as an async context manager")
        if self._running.get_loop() is not asyncio.get_running_loop():
            raise RelayUnavailable("this client is connected in another event loop or process: make one for each")
        if rejection := self._rejection():
            raise RelayUnavailable(rejection)
        for uid, pending in requests.items():
            if pending.awaited.name is not None:
                self._unresolved.put(pending.awaited.name, uid)
            twins = [twin for twin in pending.awaited.call.twins if isinstance(twin, int)]
            shared = SharedPayload() if len(twins) > 1 else None
            for twin in twins:
                self._endpoint.send(self._request(uid, pending, twin, shared))

    async def _resolved(self, uids: list[str], twin: int | RmbError) -> None:
        """Send the calls that still wait for a site name, or fail them with the lookup's error."""
        assert self._endpoint is not None
        for uid in uids:
            if (pending := self._pending.get(uid)) is None:
                continue
            if isinstance(twin, RmbError):
                pending.heard("", b"", None, (twin.code, str(twin)))
            else:
                self._asked[pending.awaited] = twin
                self._endpoint.send(self._request(uid, pending, twin, None))

    def _end_unshared(self, guests: KnownGuests, twin: int) -> None:
        """Fail the calls that wait for a guest, if it may no longer be reached."""
        if (refusal := guests.refusal(twin)) is not None:
            for pending in list(self._pending.values()):
                awaited = pending.awaited
                if twin in (awaited.call.twins if awaited.name is None else (self._asked.get(awaited),)):
                    pending.heard("", b"", None, (refusal.code, str(no_response(refusal))), twin)

    def _request(self, uid: str, pending: PendingCall, twin: int, shared: SharedPayload | None) -> Draft:
        call = pending.awaited.call
        envelope = Envelope(
            uid=uid,
            tags=call.tag,
            timestamp=int(time.time()),
            expiration=int(pending.timeout_s) + 1,  # round up, so that it outlives the timeout
            schema=call.payload.schema,
            plain=call.payload.data,
            once=os.urandom(ONCE_BYTES),
            traceparent=pending.span.traceparent,
            unordered=call.unordered,
        )
        envelope.request.command = call.command
        Address(twin, call.session).write_to(envelope.destination)

        def failed(error: RmbError) -> None:
            pending.heard("", b"", None, (error.code, str(error)), twin)

        return Draft(envelope, failed=failed, signed=call.sign, shared=shared, compress=call.compress)

    async def _withdraw(self, unanswered: Mapping[str, PendingCall]) -> frozenset[str]:
        return frozenset()  # sent requests cannot be withdrawn; late responses are discarded

    async def _matches(self, response: Arrival) -> bool:
        return response.envelope.uid in self._pending

    def _on_response(self, arrival: Arrival) -> None:
        arrival.settle()
        envelope = arrival.envelope
        pending = self._pending.get(envelope.uid)
        twin = arrival.source.twin
        if pending is None or (pending.awaited.name is not None and twin not in (0, self._asked.get(pending.awaited))):
            event(_LOG, logging.DEBUG, "discarded a response with no pending call", source=str(arrival.source))
            return
        is_error = arrival.kind == "error"
        pending.heard(
            str(arrival.source),
            b"" if is_error else arrival.payload,
            envelope.schema if envelope.HasField("schema") else None,
            (envelope.error.code, envelope.error.message) if is_error else None,
            traceparent=traceparent_of(envelope.traceparent),
            source_name=self._unresolved.names.peek_name(twin),
        )

    # --- incoming requests --------------------------------------------------------------------------------------------

    async def _on_cancel(self, arrival: Arrival) -> Answer:
        """Cancel the handler of an earlier request from the same source."""
        if (name := arrival.envelope.request.command) != CANCEL_COMMAND:  # handlers are chosen by prefix
            raise UnknownCommand(name)
        task = self._handlers.pop((arrival.source, read_cancel_request(arrival.payload).uid), None)
        return Answer(encode_outcome("stopped" if task and task.cancel() else "not-found"), "application/json")

    async def _on_request(self, arrival: Arrival) -> Answer:
        """Call the function registered for an incoming request's command, and return the response.

        The request is acknowledged to the relay first, because the function may outlast the relay's timeout.
        """
        arrival.settle()
        envelope = arrival.envelope
        name = arrival.envelope.request.command
        command = self._commands.get(name)
        if command is None:
            raise UnknownCommand(name)
        if self._handling >= HANDLING_MAX:
            raise ErrorAnswer(TOO_MANY, f"{HANDLING_MAX} requests are already pending: try again later")
        decompressed_bytes = 0 if arrival.box is None else arrival.box.decompressed_bytes
        if self._decompressed_bytes + decompressed_bytes > DECOMPRESSED_BYTES_MAX:
            raise ErrorAnswer(TOO_MANY, "too many compressed requests are already pending: try again later")
        request = Request(
            source=str(arrival.source),
            command=name,
            payload=arrival.payload,
            schema=envelope.schema if envelope.HasField("schema") else None,
            tag=envelope.tags if envelope.HasField("tags") else None,
            uid=envelope.uid,
            ends_at_s=envelope.timestamp + envelope.expiration,
            sealed=arrival.sealed,
            proof=_proof_of(arrival),
            source_name=self._unresolved.names.peek_name(arrival.source.twin),
            traceparent=traceparent_of(envelope.traceparent),
        )
        self._handlers[arrival.source, request.uid] = asyncio.current_task()
        self._handling += 1
        self._decompressed_bytes += decompressed_bytes
        try:
            async with self._semaphores[name]:
                if request.ends_at_s <= time.time():
                    raise MessageExpired(envelope)
                result = await command.answer(request)
        finally:
            self._handlers.pop((arrival.source, request.uid), None)
            self._handling -= 1
            self._decompressed_bytes -= decompressed_bytes
        result = result.without_retry("a direct client cannot retry a request")
        if result.error is not None:
            raise ErrorAnswer(*result.error)
        once = os.urandom(ONCE_BYTES)
        return Answer(result.payload.data, result.payload.schema, once=once, traceparent=result.traceparent)


def _proof_of(arrival: Arrival) -> bytes | None:
    """Return an incoming request with its caller's signature, as JSON that third parties can verify.

    Return `None` if the caller attached no such signature. The JSON has the format in which a gateway pushes requests
    to Redis.
    """
    if arrival.proof is None:
        return None
    envelope = arrival.envelope
    return incoming_request(
        uid=envelope.uid,
        source=arrival.source,
        command=envelope.request.command,
        expiration_s=envelope.expiration,
        payload=arrival.payload,
        tags=envelope.tags or None,
        schema=envelope.schema or None,
        timestamp_s=envelope.timestamp,
        sealed=True,
        proof=arrival.proof,
    )
