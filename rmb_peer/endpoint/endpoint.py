"""The messaging endpoint of one twin: all envelopes are sent and received through it.

    endpoint = Endpoint(who, relays, registry, tasks, policy=ALL_OWN_SITES)
    endpoint.on_request("clock.", tell_time)            # async def tell_time(request: Arrival) -> Answer
    tasks.create_task(endpoint.run())
    answer = await endpoint.ask(7, "clock.now", timeout_s=5)

The gateway, the SDK's `DirectClient` and the probe are built on it. DESIGN.md explains how to write a handler.
"""

import asyncio
import logging
import math
import os
import random
import time
from collections import Counter
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, NamedTuple, TypeVar

from rmb_peer.endpoint.answers import Answer, ErrorAnswer, UnknownCommand
from rmb_peer.endpoint.built_in import answer_built_in
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.crypto import Crypto, InlineCrypto
from rmb_peer.endpoint.dedup import Deduplicator
from rmb_peer.endpoint.drafts import Draft, DraftSending, Sending
from rmb_peer.endpoint.format_1 import Format1Rules
from rmb_peer.endpoint.gate import Gate, Matcher
from rmb_peer.endpoint.guests import Guests
from rmb_peer.endpoint.in_flight_limit import InFlightLimit
from rmb_peer.endpoint.policy import Policy
from rmb_peer.endpoint.receiver import Receiver, ReceiverCallbacks
from rmb_peer.endpoint.relays import Relays
from rmb_peer.endpoint.renewals import Renewals
from rmb_peer.endpoint.replies import Replies
from rmb_peer.endpoint.response_options import ResponseOptions
from rmb_peer.endpoint.sealing.keyring import Keyring
from rmb_peer.endpoint.sealing.negotiation import PREKEY_COMMAND, Negotiation
from rmb_peer.endpoint.sender import LocalTwin, Sender
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import NoAnswer, NoRoom, OldFormat, PeerError, RmbError
from rmb_peer.protocol.link.outcomes import Block
from rmb_peer.protocol.names import BUILTIN_PREFIX
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.token import make_token
from rmb_peer.queues.records.journal import Journal
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.sender_names import SenderLookup
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.inbox import Inbox
from rmb_peer.transport.relay_pool import RelayPool

ERRORS_MAX = 4096
"""Maximum number of error responses that wait to be sent. Further errors are dropped and counted.

Without a limit, a relay that sends but never reads could make errors pile up. The value is four times the number of
messages that one relay connection may have unacknowledged.
"""

ERRORS_BYTES_MAX = 16 * 1024 * 1024
"""Maximum total bytes of error responses that wait to be sent.

Their size depends on the caller, because each repeats the uid and session name of its request.
"""

ANSWERS_MAX = 4096
"""Maximum number of outgoing responses that may wait for a relay to accept them.

Above this limit, the remote caller gets error 429 instead of the response.
"""

ANSWERS_BYTES_MAX = 256 * 1024 * 1024
"""Maximum bytes of responses to incoming requests that may wait for a relay to accept them: sixteen of maximum size."""

LATE_S = 60.0
"""Seconds for which `ask` remembers a request after it has timed out.

A late response within this time is silently discarded, instead of being routed to another callback.
"""

RENEW_EVERY_S = 5.0
"""Seconds between calls of `Keyring.renew`, which replaces the endpoint's daily encryption key (prekey) if it is due,
and drops expired message keys.
"""

Handler = Callable[[Arrival], Coroutine[Any, Any, Answer | None] | None]
"""A callback for verified messages.

An `async` handler runs in its own task. Its return value is sent as the response, and the message is then acknowledged.
A plain function is called in message order, must return quickly, and calls `Arrival.settle` itself, at once or later.
If either kind raises, the caller gets an error.
"""

T = TypeVar("T")

_UNMATCHED = "an answer that nobody waits for"
_LOG = get_logger("gateway")


class _Route(NamedTuple):
    """A callback registered for received messages, and whether it detects duplicates itself (`keeps_marks`)."""

    handler: Handler
    keeps_marks: bool


class Endpoint:
    """A twin's connection to the network: sends messages and dispatches received ones to handlers.

    Attributes:
        who: the local twin.
        pool: the links to the relays.
        message_bytes_max: size limit of an outgoing serialised envelope.
        counts: received messages by outcome; handlers may add their own counters.
        gate: authorizes received messages.
        guests: the sites of partner networks; `None` outside a named network.
    """

    def __init__(
        self,
        who: LocalTwin,
        relays: Relays,
        registry: CachedRegistry,
        tasks: asyncio.TaskGroup,
        *,
        crypto: Crypto | None = None,
        journal: Journal | None = None,
        keyring: Keyring | None = None,
        names: SiteNames | None = None,
        policy: Policy,
    ) -> None:
        """Create the endpoint; `run` connects it.

        Args:
            who: the local twin.
            relays: the relays to connect to.
            registry: looks up other twins.
            tasks: owns the lookup tasks and `async` handlers.
            crypto: seals and opens; by default in this process.
            journal: records message events.
            keyring: a persisted keyring (`sealing.prekey_store`); by default a new one.
            names: if given, it learns each sender's site name before that sender's first message is dispatched.
            policy: who may call what.
        """
        self.who = who
        self.message_bytes_max = relays.message_bytes_max
        self.counts: Counter[str] = Counter()
        self.sheds: Callable[[Arrival], bool] = lambda _: False
        """Returns whether to reject a request that would hold up other messages if it had to wait for Redis."""
        journal = journal or Journal()
        self._registry = registry
        self._tasks = tasks
        self._crypto = crypto or InlineCrypto(who.identity)
        view = registry.network()
        self.pool = RelayPool(
            relays.urls,
            Inbox(),
            token_for=lambda relay: make_token(who.identity.signer, who.address, int(time.time()), audience=relay),
            clock=time.monotonic,
            wall_clock=time.time,
            random=random.random,
            message_bytes_max=relays.message_bytes_max,
            twin=who.twin_id,
            offers=relays.offers,
            ticket_of=relays.ticket_of,
            knows_partners=view is not None,
            metered=relays.metered,
            holds_lease=relays.holds_lease,
        )
        self.guests = None if view is None else view.guests
        self._expected: dict[str, _Route] = {}
        self._excluded = registry.exclusions.current
        guests = Guests(view, who.twin_id)
        is_expected = self._expected.__contains__
        self.gate = Gate(
            self._block,
            time.monotonic,
            self.counts,
            is_expected,
            policy=policy,
            exclusions=registry.exclusions,
            guests=guests,
            in_network=view is not None,
        )
        registry.exclusions.listeners.append(self._reconnect_if_resumed)
        self._keyring = keyring or who.new_keyring()
        self._keyring.is_unwanted = self.gate.outsiders.is_unwanted
        self._keyring.renew(int(time.time()))
        self._format_1 = Format1Rules(
            who, self._keyring, is_outsider=self.gate.outsiders.__contains__, unsafe_sessions=self.gate.unsafe_sessions
        )
        negotiation = None
        if who.most_format > 1:
            negotiation = Negotiation(self._keyring, self._exchange, self.pool.anyone_connected, tasks, guests.share)
        self._sender = Sender(
            who, registry, self.pool, self._crypto, tasks, relays.message_bytes_max, journal, negotiation
        )
        to = ReceiverCallbacks(self._handle, partial(self.refuse, verified=False), self._unverified, self._denied)
        senders = None if names is None else SenderLookup(registry, names, tasks.create_task, metered=relays.metered)
        self._receiver = Receiver(
            who,
            registry,
            self.pool.inbox,
            self._crypto,
            tasks,
            journal,
            to,
            negotiation,
            relays.message_bytes_max,
            senders,
            gate=self.gate,
        )
        self._response_options = ResponseOptions()
        self._last_awaited = (0, 0, 0)
        self._requests: list[tuple[str, _Route]] = []
        self._last_route: tuple[str, _Route] | None = None
        self._answers: _Route | None = None
        self._dedup = Deduplicator()
        responses = InFlightLimit(ANSWERS_MAX, ANSWERS_BYTES_MAX, guests.share)
        errors = InFlightLimit(ERRORS_MAX, ERRORS_BYTES_MAX, guests.share)
        self._replies = Replies(self.send, self._format_1, journal, self.counts, responses=responses, errors=errors)
        self.respond = self._replies.respond
        self._renewals = Renewals(registry, tasks)
        self._keep_unverified: Callable[[Arrival, str], None] | None = None
        self.on_request(BUILTIN_PREFIX, answer_built_in)
        if negotiation is not None:
            self.on_request(PREKEY_COMMAND, negotiation.answer)

    @property
    def idle(self) -> bool:
        """Whether every send has succeeded or failed, and every received message is acknowledged."""
        return self.pool.only_responses_wait and not self.is_receiving

    @property
    def is_receiving(self) -> bool:
        """Whether a received message has yet to be verified, handled or acknowledged."""
        return not (self._receiver.idle and self._crypto.idle)

    @property
    def postponed(self) -> int:
        """The number of responses that a relay has made wait; `idle` ignores them."""
        return self.pool.deferred.responses

    async def run(self) -> None:
        """Maintain the relay connections and receive messages until cancelled."""
        async with TaskGroup() as tasks:
            if (view := self._registry.network()) is not None and view.source is not None:
                from rmb_peer.endpoint.directory_hold import DirectoryHold
                from rmb_peer.endpoint.directory_watch import DirectoryWatch

                tasks.create_task(DirectoryHold(self.pool, view, view.source).run())
                if view.source.is_metered:
                    tasks.create_task(DirectoryWatch(self.pool, view, view.source.poll_often).run())
            tasks.create_task(self.pool.run())
            tasks.create_task(self._receiver.run())
            while True:
                await asyncio.sleep(RENEW_EVERY_S)
                self._keyring.renew(int(time.time()))
                self.gate.outsiders.review()

    # --- sending ------------------------------------------------------------------------------------------------------

    def send(self, draft: Draft) -> None:
        """Encrypt, sign and send an outgoing message (`draft`), whose callbacks report the outcome. Messages to one
        receiver are sent in call order.

        There is no backpressure: the caller must limit its messages in flight.
        """
        draft.step(partial(self.start, DraftSending(draft)))

    def start(self, item: Sending) -> None:
        """Like `send`, for a `Sending`."""
        message = item.message
        twin = message.destination.twin
        is_request = message.kind == "request"
        if (self._excluded and (error := self.gate.exclusion_error(self.who.twin_id, twin, is_request=is_request))) or (
            self.guests and self.guests.known and (error := self.guests.refusal(twin))
        ):
            item.failed(error)
            return
        if not is_request:
            self._response_options.apply(item)
        elif message.text != PREKEY_COMMAND:
            awaited = twin, int(time.monotonic()), message.expiration
            if awaited != self._last_awaited:  # one call covers the equal requests of this second
                self._last_awaited = awaited
                self.gate.outsiders.await_from(twin, message.expiration + 1)
        self._sender.start(item)

    async def ask(
        self,
        twin: int,
        command: str,
        payload: bytes = b"",
        *,
        timeout_s: float,
        session: str | None = None,
        schema: str | None = None,
        tags: str | None = None,
        uid: str | None = None,
    ) -> Arrival:
        """Call a remote command (RPC) and return the twin's first response, already acknowledged.

        Args:
            twin, session: the destination.
            command: the command to call.
            payload, schema: the request body and its content type.
            timeout_s: the timeout, which is also the request's lifetime.
            tags: tags for relays and the receiver.
            uid: the request id; random by default.

        Raises:
            ErrorAnswer: the peer or a relay responded with an error.
            NoAnswer: the request timed out.
            RmbError: the request could not be sent.
        """
        uid = uid or os.urandom(16).hex()
        lifetime_s = max(2, math.ceil(timeout_s))  # timestamps are whole seconds, so one second may end at once
        request = Envelope(uid=uid, expiration=lifetime_s, schema=schema, tags=tags, plain=payload)
        request.request.command = command
        Address(twin, session).write_to(request.destination)
        answer = await self._exchange(request, timeout_s)
        if answer.kind == "error":
            raise ErrorAnswer(
                answer.envelope.error.code, answer.envelope.error.message, from_relay=not answer.source.twin
            )
        return answer

    async def _exchange(self, request: Envelope, timeout_s: float) -> Arrival:
        """Send a request envelope and return the first response or error envelope; raise `NoAnswer` on timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                result = await self.request(Draft(request), lambda reply: reply, late_s=LATE_S)
        except TimeoutError:
            raise NoAnswer(request.destination.twin, math.ceil(timeout_s)) from None
        if isinstance(result, RmbError):
            raise result
        return result

    def request(self, draft: Draft, read: Callable[[Arrival], T], *, late_s: float = 0) -> asyncio.Future[T | RmbError]:
        """Send a request, and return a future for its first outcome. It has no timeout; cancel it to stop waiting.

        Args:
            draft: the request. Its `failed` is not called: the reason is the future's result.
            read: makes the result from a response or error of the destination or a relay, which is acknowledged.
            late_s: seconds after a cancellation for which a late response is discarded, not routed elsewhere.
        """
        loop = asyncio.get_running_loop()
        uid = draft.envelope.uid
        twin = draft.envelope.destination.twin
        outcome: asyncio.Future[T | RmbError] = loop.create_future()

        def finish(result: T | RmbError) -> None:
            if not outcome.done():
                outcome.set_result(result)

        def received(reply: Arrival) -> None:
            reply.settle()
            if reply.source.twin in (0, twin):
                finish(read(reply))

        def forget() -> None:
            if self._expected.get(uid) is route:  # a later request may have the same uid
                del self._expected[uid]

        self._expected[uid] = route = _Route(received, False)
        outcome.add_done_callback(
            lambda _: loop.call_later(late_s, forget) if late_s and outcome.cancelled() else forget()
        )
        try:
            self.send(draft._replace(failed=finish))
        except BaseException:
            outcome.cancel()
            raise
        return outcome

    # --- routing ------------------------------------------------------------------------------------------------------

    def on_request(self, prefix: str, handler: Handler, *, keeps_marks: bool = False) -> None:
        """Register a handler for requests whose command starts with `prefix`. The longest matching prefix wins.

        Args:
            prefix: such as "bridge.", which also matches "bridge"; "" matches all otherwise unhandled commands.
            handler: see `Handler`.
            keeps_marks: the handler deduplicates by storing `Arrival.marks` itself. Otherwise the endpoint deduplicates
                in memory, for the life of this process.
        """
        self._requests.append((prefix, _Route(handler, keeps_marks)))
        self._requests.sort(key=lambda entry: len(entry[0]), reverse=True)
        self._last_route = None

    def on_answer(self, handler: Handler, *, keeps_marks: bool = False, matches: Matcher | None = None) -> None:
        """Register the default callback for received responses and errors.

        It is used unless `expect` has registered a callback for the message's correlation id (uid).

        `keeps_marks` means that the callback detects duplicates itself; otherwise the endpoint does so, in memory. See
        also `on_request`. A large or compressed response is read only if `matches` finds its request.
        """
        self.gate.matches_response = matches or _always
        self._answers = _Route(handler, keeps_marks)

    def expect(self, uid: str, handler: Handler) -> None:
        """Route all responses and errors with this uid to `handler`, until `expect_no_more` is called.

        Any twin that knows the uid can respond, so the handler must check `Arrival.source`. Source twin 0 is a relay,
        whose errors are not signed.
        """
        self._expected[uid] = _Route(handler, False)

    def expect_no_more(self, uid: str) -> None:
        """Stop passing the responses to the request `uid` to the callback that `expect` registered for them."""
        self._expected.pop(uid, None)

    def on_unverified(self, keep: Callable[[Arrival, str], None]) -> None:
        """Register a callback for messages that cannot be verified because the registry lookup of their sender failed.

        It receives the message and the reason. The message is acknowledged after the call, but may still be handled.
        """
        self._keep_unverified = keep

    def _route(self, command: str) -> _Route:
        if self._last_route is not None and self._last_route[0] == command:
            return self._last_route[1]
        dotted = f"{command}."
        for prefix, route in self._requests:
            if dotted.startswith(prefix):
                self._last_route = command, route
                return route
        raise UnknownCommand(command)

    def _check_format_1(self, arrival: Arrival) -> None:
        """Apply the restrictions on format 1: raise for a rejected request, and turn a response into an error."""
        if arrival.kind != "error" and (refusal := self._format_1.rejection(arrival)):
            if arrival.kind == "request":
                raise refusal
            self.counts[type(refusal).__name__] += 1
            arrival.become_error(refusal)

    def _denied(self, arrival: Arrival, error: Exception | None) -> None:
        if self.gate.shuts_out(arrival.source.twin):
            arrival.settle()
        elif error is None:
            self._drop(_UNMATCHED, arrival)
        else:
            self._replies.fail(arrival, error, verified=arrival.epoch is not None)

    def _reconnect_if_resumed(self, twin: int) -> None:
        if twin == self.who.twin_id and twin not in self._excluded:
            self.pool.hurry()

    def _block(self, block: Block) -> None:
        if block.seconds:
            self.counts["flood blocked"] += 1
        self.pool.block(block)

    def _handle(self, arrival: Arrival) -> bool:
        """Pass a verified message to its registered callback. Rejected messages and duplicates are not passed on.

        Return true if a synchronous callback accepted the message. That callback must then acknowledge the message.
        """
        twin = arrival.source.twin
        if (self._excluded or twin in self.gate.guests.ids) and self.gate.shuts_out(twin):  # since it arrived
            arrival.settle()
            return False
        if arrival.epoch is None and arrival.kind == "error" and self._format_1.ignores(arrival):
            self._drop(OldFormat.__name__, arrival)
            return False
        try:
            if arrival.epoch is None:
                self._check_format_1(arrival)
            if is_request := arrival.kind == "request":
                self.gate.check_request(arrival)
                if self.sheds(arrival) and (arrival.is_large or self._receiver.is_crowded):
                    raise NoRoom(None, redis_full=True)
            route = self._route(arrival.command) if is_request else self._expected.get(arrival.uid, self._answers)
            if route is None:
                self._drop(_UNMATCHED, arrival)
                return False
            if not route.keeps_marks and self._dedup.recognise(arrival):
                self.counts["repeated"] += 1
                event(_LOG, logging.DEBUG, "dropped a duplicate", uid=arrival.uid, source=arrival.source_text)
                return False
            if is_request:
                self._response_options.remember(arrival)
            answering = route.handler(arrival)
        except Exception as error:  # noqa: BLE001  # logged, and reported to the caller
            self._replies.fail(arrival, error)
            return False
        if answering is None:
            return True
        task = self._tasks.create_task(self._answer(arrival, answering))
        task.add_done_callback(lambda _: answering.close())  # the task may be cancelled before it starts
        return False

    async def _answer(self, arrival: Arrival, answering: Coroutine[Any, Any, Answer | None]) -> None:
        try:
            answer = await answering
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                raise
            self._replies.fail(arrival, error)  # an awaited task was cancelled, not this one
        except Exception as error:  # noqa: BLE001 - as in `_handle`
            self._replies.fail(arrival, error)
        else:
            if answer is not None and arrival.kind == "request":
                self._replies.respond(answer, arrival.envelope)
            # Do not wait for delivery: a caller that accepts no responses could fill our window at the relay.
            arrival.settle()

    @property
    def unsent_response_bytes(self) -> int:
        """The total size of the responses to incoming requests that no relay has accepted yet."""
        return self._replies.responses.used_bytes

    def _drop(self, text: str, arrival: Arrival) -> None:
        self.counts[text] += 1
        event(_LOG, logging.DEBUG, text, uid=arrival.envelope.uid, source=str(arrival.source))
        arrival.settle()

    # --- failures -----------------------------------------------------------------------------------------------------

    def on_denied(self, listener: Callable[[Envelope], None]) -> None:
        """Pass each authenticated request that the access rules deny to `listener`."""
        self._replies.denial_listeners.append(listener)

    def refuse(self, error: PeerError, about: Envelope | None, *, verified: bool = True) -> None:
        """Count a rejected message and, if it is a request, send an error response (spec rmb 5.9).

        This does not acknowledge the message.

        Args:
            error: supplies the code and text of the error response.
            about: the rejected message.
            verified: whether its source is authenticated.
        """
        self._replies.reject(error, about, verified=verified)

    def renew_record(self, twin_id: int) -> None:
        """Refresh a twin's cached registry record in the background.

        Use it if the record may be stale, for example because the twin could not decrypt a message and may have a new
        key (spec rmb 10.10). The failed message is not resent; the next one uses the new key.
        """
        self._renewals.start(twin_id)

    def _unverified(self, arrival: Arrival, reason: str) -> None:
        self.counts["registry unavailable"] += 1
        if self._keep_unverified is not None:
            self._keep_unverified(arrival, reason)
        else:
            event(_LOG, logging.WARNING, "a message could not be verified", uid=arrival.envelope.uid, reason=reason)


async def _always(_: Arrival) -> bool:
    return True
