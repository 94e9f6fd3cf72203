"""One identity on its relays: the way into and out of the network for everything that travels in envelopes.

    endpoint = Endpoint(who, relays, registry, tasks)
    endpoint.on_request("clock.", tell_time)            # async def tell_time(request: Arrival) -> Answer
    tasks.create_task(endpoint.run())
    answer = await endpoint.ask(7, "clock.now", timeout_s=5)

The gateway's Redis lists, the SDK's `DirectClient` and the probe stand on it. DESIGN.md says how to write a handler.
"""

import asyncio
import logging
import math
import os
import random
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from rmb_peer.endpoint.answers import Answer, ErrorAnswer, UnknownCommand
from rmb_peer.endpoint.built_in import answer_built_in
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.crypto import Crypto, InlineCrypto
from rmb_peer.endpoint.dedup import Deduplicator
from rmb_peer.endpoint.format_1 import Format1Policy
from rmb_peer.endpoint.in_flight_limit import Allowance
from rmb_peer.endpoint.receiver import Receiver, Receivers
from rmb_peer.endpoint.sealing.keyring import Keyring
from rmb_peer.endpoint.sealing.negotiation import PREKEY_COMMAND, Negotiation
from rmb_peer.endpoint.sender import Draft, LocalTwin, Sender
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import MESSAGE_BYTES_MAX, Envelope, error_reply, source_of
from rmb_peer.protocol.errors import NoAnswer, PeerError, PeerSideFailure, RmbError
from rmb_peer.protocol.forgery import without_command
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL
from rmb_peer.protocol.names import BUILTIN_PREFIX
from rmb_peer.protocol.token import make_token
from rmb_peer.queues.journal import Journal
from rmb_peer.registry.base import RegistryUnavailable
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.inbox import Inbox
from rmb_peer.transport.relay_link import no_ticket
from rmb_peer.transport.relay_pool import RelayPool

ERRORS_MAX = 4096
"""Errors that have not left yet: four windows of a link. Further ones are dropped and counted, because a relay that
only sends could make any number of them."""

ERRORS_BYTES_MAX = 16 * 1024 * 1024
"""Their bytes: an error holds the uid and the session that the requester chose."""

ANSWERS_MAX = 4096
"""Answers of handlers that have not left yet. Then requesters get error 429 instead."""

ANSWERS_BYTES_MAX = 256 * 1024 * 1024
"""Their bytes: sixteen of the largest messages."""

TOO_MANY = 429
"""As in HTTP."""

ERROR_WITHHELD = "error withheld"
"""Counts rejected requests whose error was not sent because its signature could be misused."""

REFRESHES_MAX = 64
"""Records that are looked up anew at the same time because their twin could not use what we sent. Further ones expire
by themselves."""

LATE_S = 60.0
"""How long after `ask` has given up its answer is still recognised."""

RENEW_EVERY_S = 5.0
"""How often the keyring is told the time."""

Handler = Callable[[Arrival], Coroutine[Any, Any, Answer | None] | None]
"""Takes a verified message.

An `async` handler runs in a task of its own. What it returns is the answer; then the message is settled.
A plain function is called in the order of the messages, must return quickly, and calls `Arrival.settle` itself, then or
later. Both may raise: the requester gets the error.
"""

_LOG = get_logger("gateway")


@dataclass(frozen=True, slots=True)
class Relays:
    """How an endpoint connects.

    Attributes:
        urls: 1 to 4 relays, the preferred one first.
        offers: what is offered to them besides rmb.1.
        ticket_of: the ticket for a relay, by its URL.
        message_bytes_max: largest envelope, in both directions.
    """

    urls: Sequence[str]
    offers: Sequence[str] = (SUBPROTOCOL,)
    ticket_of: Callable[[str], str | None] = no_ticket
    message_bytes_max: int = MESSAGE_BYTES_MAX


class _Route(NamedTuple):
    """A handler, and whether its own store recognises repeats."""

    handler: Handler
    keeps_marks: bool


class Endpoint:
    """Sends and receives in the name of one twin.

    Attributes:
        who: our twin.
        pool: the links to the relays.
        message_bytes_max: largest serialised envelope that it sends.
        counts: how arrivals ended, by a short name; handlers may add theirs.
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
    ) -> None:
        """Set up; `run` connects.

        Args:
            who: our twin.
            relays: where it is connected.
            registry: where other twins are looked up.
            tasks: owner of look-ups and `async` handlers.
            crypto: seals and opens; by default in this process.
            journal: is told what happens to messages.
            keyring: one that outlives this process (`sealing.keeper`); by default a new one.
        """
        self.who = who
        self.message_bytes_max = relays.message_bytes_max
        self.counts: Counter[str] = Counter()
        journal = journal or Journal()
        self._journal = journal
        self._registry = registry
        self._tasks = tasks
        self._crypto = crypto or InlineCrypto(who.identity)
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
        )
        self._keyring = keyring or who.new_keyring()
        self._keyring.renew(int(time.time()))
        self._format_1 = Format1Policy(who, self._keyring)
        negotiation = None
        if who.most_format > 1:
            negotiation = Negotiation(self._keyring, self._exchange, self.pool.anyone_connected, tasks)
        self._sender = Sender(
            who, registry, self.pool, self._crypto, tasks, relays.message_bytes_max, journal, negotiation
        )
        to = Receivers(self._handle, partial(self.refuse, verified=False), self._unverified)
        self._receiver = Receiver(who, registry, self.pool.inbox, self._crypto, tasks, journal, to, negotiation)
        self._requests: list[tuple[str, _Route]] = []
        self._answers: _Route | None = None
        self._admission: Callable[[Arrival], None] | None = None
        self._expected: dict[str, _Route] = {}
        self._repeats = Deduplicator()
        self._errors_left = Allowance(ERRORS_MAX, ERRORS_BYTES_MAX)
        self._answers_left = Allowance(ANSWERS_MAX, ANSWERS_BYTES_MAX)
        self._renewals: set[int] = set()
        self._keep_unverified: Callable[[Arrival, str], None] | None = None
        self.on_request(BUILTIN_PREFIX, answer_built_in)
        if negotiation is not None:
            self.on_request(PREKEY_COMMAND, negotiation.answer)

    @property
    def idle(self) -> bool:
        """Whether everything that was sent has ended, and everything that arrived is settled."""
        return self.pool.idle and self._receiver.idle and self._crypto.idle

    @property
    def postponed(self) -> int:
        """Answers that a relay has refused for the moment. They go out again, and `idle` does not count them."""
        return self._sender.retries.count

    async def run(self) -> None:
        """Stay connected and receive, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.pool.run())
            tasks.create_task(self._receiver.run())
            while True:
                await asyncio.sleep(RENEW_EVERY_S)
                self._keyring.renew(int(time.time()))

    # --- sending ------------------------------------------------------------------------------------------------------

    def send(self, draft: Draft) -> None:
        """Seal, sign and send; for each receiver in the order of the calls. The draft's callbacks hear how it ended.

        There is no limit here: the caller bounds what it has under way.
        """
        self._sender.submit(draft)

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
        """Send a request and wait for the first answer of that twin, which is settled already.

        Args:
            twin, session: who is asked.
            command: what is asked.
            payload, schema: the bytes and their content type.
            timeout_s: how long to wait, and how long the request lives.
            tags: for relays and the other side.
            uid: of the request; by default a random one.

        Raises:
            ErrorAnswer: the other side, or a relay, answered with an error.
            NoAnswer: nothing came in time.
            RmbError: it could not be sent.
        """
        uid = uid or os.urandom(16).hex()
        request = Envelope(uid=uid, expiration=math.ceil(timeout_s), schema=schema, tags=tags, plain=payload)
        request.request.command = command
        Address(twin, session).write_to(request.destination)
        answer = await self._exchange(request, timeout_s)
        if answer.kind == "error":
            raise ErrorAnswer(answer.envelope.error.code, answer.envelope.error.message)
        return answer

    async def _exchange(self, request: Envelope, timeout_s: float) -> Arrival:
        """As `ask`, but an error is an answer like any other."""
        uid, twin = request.uid, request.destination.twin
        answered: asyncio.Future[Arrival] = asyncio.get_running_loop().create_future()

        # Several endings may come before the asker runs again; the first one counts.
        def came(answer: Arrival) -> None:
            answer.settle()
            if answer.source.twin in (0, twin) and not answered.done():
                answered.set_result(answer)

        def failed(error: RmbError) -> None:
            if not answered.done():
                answered.set_exception(error)

        self.expect(uid, came)
        try:
            async with asyncio.timeout(timeout_s):
                self.send(Draft(request, failed=failed))
                answer = await answered
        except TimeoutError:
            raise NoAnswer(twin, math.ceil(timeout_s)) from None
        finally:
            if answered.done() and not answered.cancelled():
                self.expect_no_more(uid)
            else:  # `came` settles what comes late, so that it counts as nothing else
                asyncio.get_running_loop().call_later(LATE_S, self.expect_no_more, uid)
            answered.cancel()
        return answer

    # --- who gets what arrives ----------------------------------------------------------------------------------------

    def on_request(self, prefix: str, handler: Handler, *, keeps_marks: bool = False) -> None:
        """Hand requests to `handler` whose command begins with `prefix`; of several prefixes the longest counts.

        Args:
            prefix: such as "bridge.", which "bridge" alone belongs to, too; "" is for what nobody else handles.
            handler: see `Handler`.
            keeps_marks: the handler recognises repeats by `Arrival.marks` in a store of its own. Otherwise each message
                is handed over once, as long as this process lives.
        """
        self._requests.append((prefix, _Route(handler, keeps_marks)))
        self._requests.sort(key=lambda entry: len(entry[0]), reverse=True)

    def admit_by(self, check: Callable[[Arrival], None]) -> None:
        """Have each verified request checked before a handler gets it; `check` raises to refuse."""
        self._admission = check

    def on_answer(self, handler: Handler, *, keeps_marks: bool = False) -> None:
        """Hand over responses and errors that nobody `expect`s; as `on_request`."""
        self._answers = _Route(handler, keeps_marks)

    def expect(self, uid: str, handler: Handler) -> None:
        """Hand over all responses and errors with this uid, until `expect_no_more`.

        Any twin that knows the uid can answer: the handler checks `Arrival.source`. Source twin 0 is a relay, whose
        errors are not signed.
        """
        self._expected[uid] = _Route(handler, False)

    def expect_no_more(self, uid: str) -> None:
        """Nobody waits for this uid any more."""
        self._expected.pop(uid, None)

    def on_unverified(self, keep: Callable[[Arrival, str], None]) -> None:
        """Hand over messages whose sender could not be looked up, and why. They are settled afterwards."""
        self._keep_unverified = keep

    def _route(self, arrival: Arrival) -> _Route | None:
        if arrival.kind != "request":
            return self._expected.get(arrival.envelope.uid, self._answers) if self._expected else self._answers
        command = f"{arrival.envelope.request.command}."
        for prefix, route in self._requests:
            if command.startswith(prefix):
                return route
        raise UnknownCommand(command[:-1])

    def _admit(self, arrival: Arrival) -> None:
        """Refuse a request, or turn an answer into an error, that this twin does not take."""
        if arrival.epoch is None and arrival.kind != "error" and (refusal := self._format_1.rejection(arrival)):
            if arrival.kind == "request":
                raise refusal
            self.counts[type(refusal).__name__] += 1
            arrival.become_error(refusal)
        # Whom we ask has to get our keys, even if it may ask for nothing else.
        if self._admission and arrival.kind == "request" and arrival.envelope.request.command != PREKEY_COMMAND:
            self._admission(arrival)

    def _handle(self, arrival: Arrival) -> bool:
        """Give a message to its handler; see `Receivers.genuine`."""
        try:
            self._admit(arrival)
            route = self._route(arrival)
            if route is None:
                self._drop("an answer that nobody waits for", arrival)
                return False
            if not route.keeps_marks and self._repeats.recognise(arrival):
                self.counts["repeated"] += 1
                event(_LOG, logging.DEBUG, "repeat recognised", uid=arrival.envelope.uid, source=str(arrival.source))
                return False
            answering = route.handler(arrival)
        except Exception as error:  # noqa: BLE001 - the requester hears of it, and it is logged
            self._failed(arrival, error)
            return False
        if answering is None:
            return True
        self._tasks.create_task(self._answer(arrival, answering))
        return False

    async def _answer(self, arrival: Arrival, answering: Coroutine[Any, Any, Answer | None]) -> None:
        try:
            answer = await answering
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                raise
            self._failed(arrival, error)  # something that the handler waited for was cancelled, not we
        except Exception as error:  # noqa: BLE001 - as in `_handle`
            self._failed(arrival, error)
        else:
            if answer is not None and arrival.kind == "request":
                self._send_answer(answer, arrival.envelope)
            # Not when the answer has arrived: a requester that takes no answers could fill our window at the relay.
            arrival.settle()

    @property
    def unsent_response_bytes(self) -> int:
        """The bytes of handlers' responses that no relay has accepted yet."""
        return self._answers_left.used_bytes

    def _send_answer(self, answer: Answer, request: Envelope) -> None:
        if not self._send_back(answer.envelope(request), self._answers_left):
            self.refuse(ErrorAnswer(TOO_MANY, "too many answers wait to leave: try again later"), request)

    def _drop(self, text: str, arrival: Arrival) -> None:
        self.counts[text] += 1
        event(_LOG, logging.DEBUG, text, uid=arrival.envelope.uid, source=str(arrival.source))
        arrival.settle()

    # --- what goes wrong ----------------------------------------------------------------------------------------------

    def refuse(self, error: PeerError, about: Envelope | None, *, verified: bool = True) -> None:
        """Count a failure, and answer it when it concerns a request (spec rmb 5.9). The caller settles the message.

        Args:
            error: its code and text are the answer.
            about: the message that failed.
            verified: whether its source is authenticated.
        """
        self.counts[type(error).__name__] += 1
        event(_LOG, logging.DEBUG, "refused", uid=about.uid if about else None, code=error.code, reason=str(error))
        if about is None:
            return
        self._journal.note(about.uid, "refused", source=str(source_of(about)), code=error.code, why=str(error))
        if about.WhichOneof("message") != "request" or not about.source.twin:
            return
        if not self._format_1.may_reject(about, verified=verified):
            self.counts[ERROR_WITHHELD] += 1
            return
        reply = error_reply(about, error.code, without_command(str(error), about.request.command))
        if not self._send_back(reply, self._errors_left, any_format=not about.epoch):
            self.counts["answer dropped"] += 1

    def renew_record(self, twin_id: int) -> None:
        """A twin could not verify or open our message: perhaps it has another key by now (spec rmb 10.10).

        That message is gone; the next one to this twin is sealed with the key that it has then.
        """
        if twin_id and len(self._renewals) < REFRESHES_MAX and twin_id not in self._renewals:
            self._renewals.add(twin_id)
            self._tasks.create_task(self._renew(twin_id))

    async def _renew(self, twin_id: int) -> None:
        try:
            await self._registry.refresh(twin_id)
        except RegistryUnavailable as error:
            event(_LOG, logging.DEBUG, "a record could not be renewed", twin=twin_id, reason=str(error))
        finally:
            self._renewals.discard(twin_id)

    def _failed(self, arrival: Arrival, error: BaseException) -> None:
        """A handler raised: an `RmbError` is its answer; anything else is our fault, and its text stays here."""
        if isinstance(error, PeerError):
            reason = error
        elif isinstance(error, RmbError):
            reason = ErrorAnswer(error.code, str(error))
        else:
            reason = PeerSideFailure("the request could not be handled")
            about = {"fields": {"uid": arrival.envelope.uid, "source": str(arrival.source), "kind": arrival.kind}}
            _LOG.error("a handler failed", exc_info=error, extra=about)
        self.refuse(reason, arrival.envelope)
        arrival.settle()

    def _unverified(self, arrival: Arrival, reason: str) -> None:
        self.counts["registry unavailable"] += 1
        if self._keep_unverified is not None:
            self._keep_unverified(arrival, reason)
        else:
            event(_LOG, logging.WARNING, "a message was dropped", uid=arrival.envelope.uid, reason=reason)

    def _send_back(self, envelope: Envelope, left: Allowance, *, any_format: bool = False) -> bool:
        """Send an answer, unless too much of its kind is on its way."""
        size_bytes = envelope.ByteSize()
        if not left.enter(size_bytes):
            return False
        under_way = True

        def leave(_: object) -> None:
            nonlocal under_way
            if under_way:
                left.leave(size_bytes)
            under_way = False

        def failed(error: RmbError) -> None:
            leave(error)
            self.counts["answer not sent"] += 1
            event(_LOG, logging.DEBUG, "an answer could not be sent", uid=envelope.uid, reason=str(error))

        self.send(Draft(envelope, arrived=leave, failed=failed, postponed=leave, any_format=any_format))
        return True
