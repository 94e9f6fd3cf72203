"""Sends envelopes: look up the receiver, seal, sign, hand to the relays (spec rmb 5.5)."""

import asyncio
import os
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from rmb_peer.endpoint import large
from rmb_peer.endpoint.crypto import Crypto
from rmb_peer.endpoint.large import LargePayload, LargeQueue
from rmb_peer.endpoint.retries import Retries
from rmb_peer.endpoint.sealing.keyring import Contact, Keyring
from rmb_peer.endpoint.sealing.negotiation import QUESTION_UID_PREFIX, Negotiation
from rmb_peer.endpoint.workers.jobs import Result
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.encryption import NONCE_BYTES
from rmb_peer.protocol.envelope import Envelope, destination_of
from rmb_peer.protocol.errors import (
    CannotEncrypt,
    MessageExpired,
    MessageTooLarge,
    OtherError,
    RefusedByRelay,
    RmbError,
    UnknownDestination,
    UnsafeToSign,
)
from rmb_peer.protocol.forgery import is_safe_to_repeat, tag_plaintext
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.lifetime import stamp_envelope
from rmb_peer.protocol.link.outcomes import LinkOutcome
from rmb_peer.protocol.names import TOPIC_COMMAND
from rmb_peer.protocol.sealed.messages import BOXED_BYTES_MAX, Body, seal_body, seal_message
from rmb_peer.protocol.sealed.prekeys import KEY_BYTES
from rmb_peer.protocol.sealed.proofs import payload_digest, proof_text
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues.journal import Journal
from rmb_peer.registry.lookup import TwinLookup
from rmb_peer.registry.lookup_queue import LookupQueue, LookupResult
from rmb_peer.transport.outgoing_envelope import OutgoingEnvelope, Reached
from rmb_peer.transport.relay_pool import RelayPool

EXPIRED_TEXT = "response has expired before sending!"
"""For requests too: existing clients know this text (spec rmb 5.4)."""

MAYBE_ARRIVED_TEXT = "message has expired before a relay acknowledged it: it may have arrived"
"""When a connection that then died had carried it."""

LOOKUP_ITEMS_MAX = 10_000
"""Drafts that wait for look-ups: more than a gateway has under way at once."""

LOOKUP_BYTES_MAX = 128 * 1024 * 1024
"""Their payloads, likewise."""


@dataclass(frozen=True, slots=True)
class LocalTwin:
    """In whose name an endpoint sends and receives.

    Attributes:
        twin_id: our own twin.
        identity: its keys.
        session: of our connections; gateways have none.
        publishes_key: whether our own record shows our encryption key. If it does not, nobody could open what we seal,
            and nothing is sent to twins that want sealed payloads: plain text to them never happens.
        sealed_only: send and take no payload in clear.
        any_schema: take requests whose content type is none.
        least_format, most_format: the sealed formats that it sends and takes, 1 or 2.
        legacy_twins: twins that may use another RMB implementation; the checks against forgery are relaxed for them.
    """

    twin_id: int
    identity: Identity
    session: str | None = None
    publishes_key: bool = True
    sealed_only: bool = False
    any_schema: bool = False
    least_format: int = 1
    most_format: int = 2
    legacy_twins: frozenset[int] = frozenset()

    @property
    def address(self) -> Address:
        """Twin and session."""
        return Address(self.twin_id, self.session)

    def under(self, record: Twin) -> "LocalTwin":
        """The same within what its key can do: format 1 knows no working keys."""
        return self if self.identity.account == record.account else replace(self, least_format=2, most_format=2)

    def new_keyring(self) -> Keyring:
        """An empty one."""
        return Keyring(self.address, self.identity.signer, self.least_format, os.urandom, self.legacy_twins)

    def may_sign_reply(self, uid: str, caller: Address) -> bool:
        """Return whether a format 1 response or error with this uid may be signed for this caller."""
        session = None if caller.twin in self.legacy_twins else caller.session
        return is_safe_to_repeat(uid, session, self.twin_id)


@dataclass(slots=True, repr=False)
class SharedPayload:
    """Stands in all drafts that have the same payload and the same `signed`, so that it is sealed once.

    Attributes:
        sealed: its body, and its digest if the drafts are signed.
    """

    sealed: tuple[Body, bytes] | None = None


class SendBarrier:
    """Holds back steps until it is released; then they happen in order."""

    __slots__ = ("_steps",)

    def __init__(self) -> None:
        """Begin holding."""
        self._steps: list[Callable[[], None]] | None = []

    def then(self, step: Callable[[], None]) -> None:
        """Do this after the release; at once if that has been."""
        if self._steps is None:
            step()
        else:
            self._steps.append(step)

    def release(self) -> None:
        """Hold no longer."""
        steps, self._steps = self._steps, None
        for step in steps or ():
            step()


def _ignore(_: object) -> None:
    """For senders that do not ask how it ended."""


class Draft(NamedTuple):
    """An envelope with everything but source, cipher, stamp and signature.

    Attributes:
        envelope: changed in place when it is sent.
        arrived: called once it is known where it is, with how far that is.
        failed: called instead, with the reason.
        large: the payload, when it is large: then the envelope has none.
        hold: until its release the message does not leave and nothing is called, though it is made ready.
        postponed: called before the other two, with the reason, when a relay wants an answer later; see `Retries`.
        shared: see `SharedPayload`.
        signed: give the receiver a proof of this request for third parties; it needs format 2.
        any_format: it only refuses a message of format 1, so it may go in that format whatever is pinned.
    """

    envelope: Envelope
    arrived: Callable[[Reached], None] = _ignore
    failed: Callable[[RmbError], None] = _ignore
    large: LargePayload | None = None
    hold: SendBarrier | None = None
    postponed: Callable[[RmbError], None] = _ignore
    shared: SharedPayload | None = None
    signed: bool = False
    any_format: bool = False

    @property
    def payload_bytes(self) -> int:
        """How much of it is payload."""
        return len(self.envelope.plain) if self.large is None else self.large.payload_bytes

    def expired(self, tried: bool) -> None:
        """Its time has run out; `tried`: after a connection had carried it."""
        self.failed(OtherError(MAYBE_ARRIVED_TEXT if tried else EXPIRED_TEXT))

    def step(self, what: Callable[[], None]) -> None:
        """Do something that others notice: now, or when it is held no longer."""
        if self.hold is None:
            what()
        else:
            self.hold.then(what)


_Ready = tuple[Draft, Twin | RmbError, Contact | None]
"""A draft, its receiver or why it cannot go, and for format 2 what is known of that receiver."""


class Sender:
    """Sends in the name of one twin.

    Attributes:
        retries: answers that a relay has refused for the moment.
    """

    def __init__(
        self,
        who: LocalTwin,
        registry: TwinLookup,
        pool: RelayPool,
        crypto: Crypto,
        tasks: asyncio.TaskGroup,
        message_bytes_max: int,
        journal: Journal,
        negotiation: Negotiation | None = None,
    ) -> None:
        """Set up.

        Args:
            who: our twin.
            registry: where receivers are looked up.
            pool: the relays.
            crypto: seals and signs.
            tasks: owner of the look-ups.
            message_bytes_max: largest serialised envelope.
            journal: is told what is sealed.
            negotiation: without it everything goes in format 1.
        """
        self._who = who
        self._source = who.address
        self._pool = pool
        self._crypto = crypto
        self._message_bytes_max = message_bytes_max
        self._journal = journal
        self._negotiation = negotiation
        self.retries = Retries(pool.send, random.random)
        self._lookups: LookupQueue[Draft] = LookupQueue(
            registry, self._looked_up, tasks.create_task, items_max=LOOKUP_ITEMS_MAX, bytes_max=LOOKUP_BYTES_MAX
        )
        self._queue: LargeQueue[_Ready] = LargeQueue(tasks.create_task, self._seal_large, self._seal)

    def submit(self, draft: Draft) -> None:
        """Send a draft; for each receiver in the order of the calls."""
        to = Address.from_message(draft.envelope.destination)
        if (receiver := self._lookups.known(to.twin)) is not None:
            self._looked_up(draft, receiver, to)
        else:
            self._lookups.submit(to.twin, draft, draft.payload_bytes)  # to learn its size copies the payload

    def _looked_up(self, draft: Draft, receiver: LookupResult, to: Address | None = None) -> None:
        negotiation = self._negotiation
        if not isinstance(receiver, Twin):
            self._enqueue(draft, receiver or UnknownDestination(draft.envelope.destination.twin), None)
            return
        if negotiation is None:
            self._enqueue(draft, CannotEncrypt("`sign` needs format 2") if draft.signed else receiver, None)
            return
        now_s = int(time.time())
        contact = negotiation.keyring.contact(to or destination_of(draft.envelope), receiver, now_s)
        is_held = contact.address in negotiation.held
        if (now_s < contact.ask_at_s and not is_held) or draft.envelope.uid.startswith(QUESTION_UID_PREFIX):
            self._enqueue(draft, receiver, contact)
        elif is_held or contact.prekey is not None or _needs_format_2(draft, contact):
            answer_bytes = None if draft.envelope.HasField("request") else draft.payload_bytes
            negotiation.ask_prekey(contact, partial(self._choose_format, draft, contact), answer_bytes)
        else:
            self._choose_format(draft, contact, "")

    def _choose_format(self, draft: Draft, contact: Contact, trouble: str) -> None:
        """With what is known now; `trouble` says why a question has brought no prekey."""
        assert self._negotiation is not None
        if contact.prekey is not None:
            self._enqueue(draft, contact.twin, contact)
        elif _needs_format_2(draft, contact):
            reason = f"this message needs sealed format 2, and twin {contact.address} gives no prekey: {trouble}"
            self._enqueue(draft, CannotEncrypt(reason), None)
        else:
            draft.envelope.prekey = self._negotiation.keyring.offer_for(contact, int(time.time()))
            self._enqueue(draft, contact.twin, None)

    def _enqueue(self, draft: Draft, receiver: Twin | RmbError, contact: Contact | None) -> None:
        ready = (draft, receiver, contact)
        if draft.large is None and not self._queue.busy:
            self._seal(ready)
        else:
            twin = draft.envelope.destination.twin
            self._queue.put(twin, ready, draft.payload_bytes, is_large=draft.large is not None)

    def _seal(self, ready: _Ready) -> None:
        draft, receiver, contact = ready
        if not isinstance(receiver, Twin):
            self._fail(draft, receiver)
        elif contact is not None:
            payload, digest = (draft.shared and draft.shared.sealed) or _packed(draft, draft.envelope.plain)
            result = self._in_format_2(draft, contact, payload, digest)
            if self._crypto.idle:
                self._sealed(draft, receiver, contact, result)
            else:
                self._crypto.after_sealed(receiver.id, result, partial(self._sealed, draft, receiver, contact))
        elif self._may_be_sent(draft, receiver):
            sealed = partial(self._sealed, draft, receiver, None)
            self._crypto.seal(receiver.id, draft.envelope, receiver.public_key, int(time.time()), sealed)

    async def _seal_large(self, ready: _Ready) -> None:
        draft, receiver, contact = ready
        if draft.large is None or not isinstance(receiver, Twin):
            self._seal(ready)
        elif (contact or self._may_be_sent(draft, receiver)) and self._fits(draft, draft.large.payload_bytes):
            result: Result
            try:
                if contact is None:
                    now_s = int(time.time())
                    result = await large.seal(draft.envelope, draft.large, receiver, self._who.identity, now_s)
                else:
                    result = self._in_format_2(draft, contact, *await _packed_large(draft, draft.large))
            except RmbError as error:
                result = error
            await self._crypto.sealed(receiver.id)  # earlier ones of the conversation
            self._sealed(draft, receiver, contact, result)

    def _in_format_2(self, draft: Draft, contact: Contact, payload: bytes | Body, digest: bytes) -> Result:
        assert self._negotiation is not None
        envelope, now_s, proof = draft.envelope, int(time.time()), b""
        if stamp_envelope(envelope, now_s) is None:
            return MessageExpired()
        try:
            epoch = self._negotiation.keyring.epoch_for(contact, now_s)
        except CannotEncrypt as error:
            return error
        if draft.signed:
            self._source.write_to(envelope.source)
            proof = self._who.identity.signer.sign(proof_text(envelope, digest))
        return seal_message(envelope, payload, epoch, os.urandom(NONCE_BYTES), proof)

    def _may_be_sent(self, draft: Draft, receiver: Twin) -> bool:
        """Prepare a draft for a format 1 signature, or fail it if it must not be sent in that format."""
        envelope = draft.envelope
        if not envelope.HasField("request") and not self._who.may_sign_reply(envelope.uid, destination_of(envelope)):
            self._fail(draft, UnsafeToSign())
            return False
        if receiver.public_key is not None and not self._who.publishes_key:
            reason = "our record publishes no key or another one: run once without --no-update"
            self._fail(draft, CannotEncrypt(reason))
            return False
        if receiver.public_key is None and self._who.sealed_only and draft.envelope.WhichOneof("message") != "error":
            self._fail(draft, CannotEncrypt(f"twin {receiver.id} publishes no key, and nothing is sent in clear here"))
            return False
        if receiver.public_key is None:
            tag_plaintext(envelope, large=draft.large is not None)
        self._source.write_to(envelope.source)
        return True

    def _fits(self, draft: Draft, size_bytes: int) -> bool:
        if size_bytes <= self._message_bytes_max:
            return True
        limit = f"relays carry at most {self._message_bytes_max} bytes"
        self._fail(draft, MessageTooLarge(f"message of {size_bytes} bytes is too large: {limit}"))
        return False

    def _sealed(self, draft: Draft, receiver: Twin, contact: Contact | None, data: Result) -> None:
        if not isinstance(data, bytes):
            self._fail(draft, OtherError(EXPIRED_TEXT) if isinstance(data, MessageExpired) else data)
            return
        if not self._fits(draft, len(data)):
            return
        if contact is None:
            to, sealed_format, encrypted = destination_of(draft.envelope), 1, receiver.public_key is not None
        else:
            to, sealed_format, encrypted = contact.address, 2, True
        outgoing = self._outgoing(draft, receiver, to, data)
        if draft.envelope.request.command != TOPIC_COMMAND:
            self._journal.note(
                outgoing.uid, "sealed", twin=receiver.id, encrypted=encrypted, format=sealed_format, bytes=len(data)
            )
        if draft.shared is not None and draft.shared.sealed is not None and sealed_format > 1:
            outgoing.body = draft.shared.sealed[0].sealed
        if draft.hold is None:
            self._pool.send(outgoing)
        else:
            draft.hold.then(partial(self._pool.send, outgoing))

    def _outgoing(self, draft: Draft, receiver: Twin, to: Address, data: bytes) -> OutgoingEnvelope:
        envelope = draft.envelope
        ends_s = envelope.timestamp + envelope.expiration
        refused = partial(self._refused, draft, receiver, to, data)
        return OutgoingEnvelope(
            data, ends_s, draft.arrived, refused, draft.expired, envelope.uid, str(to), receiver.relays
        )

    def _refused(self, draft: Draft, receiver: Twin, to: Address, data: bytes, why: LinkOutcome) -> None:
        is_answer = draft.envelope.WhichOneof("message") != "request"
        again = is_answer and self.retries.take(self._outgoing(draft, receiver, to, data), why)
        tell = draft.postponed if again else draft.failed
        tell(RefusedByRelay(why.code, why.reason, why.retry_after_ms))

    def _fail(self, draft: Draft, error: RmbError) -> None:
        draft.step(partial(draft.failed, error))


def _needs_format_2(draft: Draft, contact: Contact) -> bool:
    return draft.signed or (contact.needs_format_2 and not draft.any_format)


def _packed(draft: Draft, payload: bytes | bytearray) -> tuple[bytes | Body, bytes]:
    """A payload as `seal_message` takes it, and its digest if the draft is signed."""
    digest = payload_digest(payload) if draft.signed else b""
    if len(payload) <= BOXED_BYTES_MAX:
        return payload if isinstance(payload, bytes) else bytes(payload), digest
    sealed = seal_body(payload, os.urandom(KEY_BYTES), shared=draft.shared is not None), digest
    if draft.shared is not None:
        draft.shared.sealed = sealed
    return sealed


async def _packed_large(draft: Draft, payload: LargePayload) -> tuple[bytes | Body, bytes]:
    if draft.shared is not None and draft.shared.sealed is not None:
        return draft.shared.sealed
    plain = bytearray()
    await large.in_pieces(payload.decoded(plain))
    return await asyncio.to_thread(_packed, draft, plain)
