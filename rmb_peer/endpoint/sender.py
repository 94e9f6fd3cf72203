"""The send pipeline: look up the receiver, seal, sign, submit to the relays (spec rmb 5.5)."""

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
from rmb_peer.endpoint.large import DecodedPayload, LargePayload, LargeQueue
from rmb_peer.endpoint.retries import Retries
from rmb_peer.endpoint.sealing.keyring import Contact, Keyring
from rmb_peer.endpoint.sealing.negotiation import QUESTION_UID_PREFIX, Negotiation
from rmb_peer.endpoint.workers.jobs import Result
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.compression import compress
from rmb_peer.protocol.encryption import NONCE_BYTES
from rmb_peer.protocol.envelope import Envelope, destination_of, is_fail_fast
from rmb_peer.protocol.errors import (
    CannotEncrypt,
    MessageExpired,
    MessageTooLarge,
    OtherError,
    RefusedByRelay,
    RmbError,
    UnknownDestination,
    UnsafeResponse,
)
from rmb_peer.protocol.forgery import continues_twin_id, is_safe_to_repeat, make_safe_to_sign
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.large_envelope import LARGE_BYTES
from rmb_peer.protocol.lifetime import stamp_envelope
from rmb_peer.protocol.link.outcomes import LinkOutcome
from rmb_peer.protocol.names import DURABLE_COMMAND, STREAM_UID_PREFIX, TOPIC_COMMAND
from rmb_peer.protocol.sealed.messages import BOXED_BYTES_MAX, Body, seal_body, seal_message
from rmb_peer.protocol.sealed.prekeys import KEY_BYTES
from rmb_peer.protocol.sealed.proofs import payload_digest, proof_text
from rmb_peer.protocol.shares import ShareOf, share_of
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues.journal import Journal
from rmb_peer.registry.errors import AnotherAccount
from rmb_peer.registry.lookup import TwinLookup
from rmb_peer.registry.lookup_queue import LookupQueue, LookupResult
from rmb_peer.transport.outgoing_envelope import DeliveryState, OutgoingEnvelope
from rmb_peer.transport.relay_pool import RelayPool

EXPIRED_TEXT = "response has expired before sending!"
"""The error text for a message that expired before it was sent.

It says "response" even for requests, because existing clients match this text (spec rmb 5.4).
"""

MAYBE_ARRIVED_TEXT = "message has expired before a relay acknowledged it: it may have arrived"
"""The error for a message that expired after it was written to a connection that then failed."""

LOOKUP_ITEMS_MAX = 10_000
"""Maximum outgoing messages that wait for their receiver's registry record; more than a gateway has in flight."""

LOOKUP_BYTES_MAX = 128 * 1024 * 1024
"""Maximum total payload bytes of outgoing messages that wait for the registry lookup of their receiver.

The value is higher than the bytes that a gateway has in flight.
"""


@dataclass(frozen=True, slots=True)
class LocalTwin:
    """The identity and security policy with which an endpoint sends and receives.

    Attributes:
        twin_id: the local twin id.
        identity: the twin's keys.
        session: the session name of the connections; gateways have none.
        publishes_key: whether this twin's registry record has its encryption key. Peers need that key to decrypt our
            messages. Without it, sending fails if the receiver wants encrypted payloads. There is no fallback to
            plaintext.
        sealed_only: neither send nor accept unencrypted payloads.
        any_schema: accept requests whose schema is not a valid content type.
        least_format, most_format: the lowest and highest message format to send and accept, 1 or 2.
        legacy_twins: twins that may use another RMB implementation; the checks against forgery are relaxed for them.
        compression: compress messages that ask for it, and tell peers that they may do the same.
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
    compression: bool = True

    @property
    def address(self) -> Address:
        """The local address: twin id and session."""
        return Address(self.twin_id, self.session)

    def under(self, record: Twin) -> "LocalTwin":
        """Return this `LocalTwin`, restricted to format 2 if it signs with a working key.

        A working key comes from `rmb-peer keys rotate`, and differs from the account in the twin's registry `record`.
        It cannot be used in format 1.
        """
        return self if self.identity.account == record.account else replace(self, least_format=2, most_format=2)

    def new_keyring(self) -> Keyring:
        """Create this twin's empty `Keyring`, which holds its own and its peers' keys for format 2 encryption."""
        return Keyring(
            self.address,
            self.identity.signer,
            self.least_format,
            os.urandom,
            self.legacy_twins,
            decompresses=self.compression,
        )

    def may_sign_reply(self, uid: str, caller: Address) -> bool:
        """Return whether it is safe to sign a format 1 response or error to `caller`'s request with the correlation id
        `uid`.

        The signature covers the uid and the caller's session name. The caller chooses both, and could craft them so
        that the signature is also valid for a forged message.
        """
        session = None if caller.twin in self.legacy_twins else caller.session
        return is_safe_to_repeat(uid, session, self.twin_id) and not continues_twin_id(caller.twin, session)


@dataclass(slots=True, repr=False)
class SharedPayload:
    """A cache of one encrypted payload, so that a message to several receivers is encrypted only once.

    All outgoing messages that share the cache must have the same payload and `signed` flag.

    Attributes:
        sealed: the encrypted payload and the payload's hash; `None` before encryption. The hash is set only for
            `signed` messages, which carry a proof for third parties.
        uncompressed: if the message asks for compression, the cache for receivers that do not accept it.
    """

    sealed: tuple[Body, bytes] | None = None
    uncompressed: "SharedPayload | None" = None


class SendBarrier:
    """A gate that holds back outgoing messages: it collects callbacks until `release` is called, and then runs them in
    order.

    It cannot be closed again.
    """

    __slots__ = ("_steps",)

    def __init__(self) -> None:
        self._steps: list[Callable[[], None]] | None = []

    def then(self, step: Callable[[], None]) -> None:
        """Run `step` when the barrier is released, or immediately if it already is."""
        if self._steps is None:
            step()
        else:
            self._steps.append(step)

    def release(self) -> None:
        """Stop holding back outgoing messages: run the callbacks that were deferred with `then`, in order."""
        steps, self._steps = self._steps, None
        for step in steps or ():
            step()


def _ignore(_: object) -> None:
    """Do nothing; the default callback for the success or failure of an outgoing message."""


class Draft(NamedTuple):
    """An outgoing message before it is encrypted, timestamped and signed, with callbacks for the outcome.

    Attributes:
        envelope: modified in place when it is sent.
        arrived: called on success, with how far the message is known to have got, such as into the receiver's mailbox.
        failed: called on failure, with the reason.
        large: the payload if it is large; the envelope then has none.
        hold: until this barrier is released, the message is prepared but not sent, and no callback runs.
        postponed: called with the reason if a relay makes this message wait; see `Retries` and `Deferred`.
        shared: caches the encrypted payload if it goes to several receivers.
        signed: attach a proof of this request that third parties can verify; requires format 2.
        any_format: this is only the rejection of a format 1 message, so it may use format 1 even if the receiver is
            known to support format 2.
        compress: compress the payload if the receiver accepts that; a request asks the same for its responses.
        accounts: the message fails unless each of these is the receiver's account, or an earlier one of it.
    """

    envelope: Envelope
    arrived: Callable[[DeliveryState], None] = _ignore
    failed: Callable[[RmbError], None] = _ignore
    large: LargePayload | None = None
    hold: SendBarrier | None = None
    postponed: Callable[[RmbError], None] = _ignore
    shared: SharedPayload | None = None
    signed: bool = False
    any_format: bool = False
    compress: bool = False
    accounts: tuple[bytes, ...] = ()

    @property
    def payload_bytes(self) -> int:
        """The size of the payload in bytes."""
        return len(self.envelope.plain) if self.large is None else self.large.payload_bytes

    def deferred(self, why: LinkOutcome) -> None:
        """Report that the message waits for a slow receiver."""
        self.postponed(RefusedByRelay(why.code, why.reason, why.retry_after_ms))

    def expired(self, tried: bool) -> None:
        """Report to the `failed` callback that this outgoing message has expired.

        `tried` means that it had been written to a connection, so it may have arrived.
        """
        self.failed(OtherError(MAYBE_ARRIVED_TEXT if tried else EXPIRED_TEXT))

    def step(self, what: Callable[[], None]) -> None:
        """Run the callback `what` as soon as this outgoing message may proceed.

        It runs immediately, unless a barrier (`hold`) blocks the message. It then runs when the barrier is released.
        """
        if self.hold is None:
            what()
        else:
            self.hold.then(what)


_Ready = tuple[Draft, Twin | RmbError, Contact | None]
"""An outgoing message that is ready to be encrypted and signed.

It consists of the message, its receiver's registry record or an error, and the receiver's keys if format 2 is used.
"""


class Sender:
    """The pipeline that encrypts, signs and sends the outgoing messages of one twin.

    Attributes:
        retries: resends the responses that a relay has rejected temporarily.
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
        share: ShareOf = share_of,
    ) -> None:
        """Create the pipeline that encrypts, signs and sends outgoing messages.

        Args:
            who: the local twin.
            registry: looks up receivers.
            pool: the links to the relays.
            crypto: encrypts and signs.
            tasks: owns the lookup tasks.
            message_bytes_max: size limit of a serialised envelope.
            journal: the gateway's event log, which gets an event for each message that is prepared for sending.
            negotiation: obtains the receivers' keys for format 2; without it everything is sent in format 1.
            share: returns the key of a twin in quotas.
        """
        self._who = who
        self._source = who.address
        self._pool = pool
        self._crypto = crypto
        self._message_bytes_max = message_bytes_max
        self._journal = journal
        self._negotiation = negotiation
        self.retries = Retries(pool.send, random.random, share)
        self._lookups: LookupQueue[Draft] = LookupQueue(
            registry, self._looked_up, tasks.create_task, items_max=LOOKUP_ITEMS_MAX, bytes_max=LOOKUP_BYTES_MAX
        )
        self._queue: LargeQueue[_Ready] = LargeQueue(tasks.create_task, self._seal_large, self._seal)

    def submit(self, draft: Draft) -> None:
        """Encrypt, sign and send an outgoing message. Messages to one receiver are sent in call order."""
        to = Address.from_message(draft.envelope.destination)
        if (receiver := self._lookups.known(to.twin)) is not None:
            self._looked_up(draft, receiver, to)
        else:
            self._lookups.submit(to.twin, draft, draft.payload_bytes)  # only here: measuring copies the payload

    def _looked_up(self, draft: Draft, receiver: LookupResult, to: Address | None = None) -> None:
        negotiation = self._negotiation
        if not isinstance(receiver, Twin):
            self._enqueue(draft, receiver or UnknownDestination(draft.envelope.destination.twin), None)
            return
        if draft.accounts and not all(map(receiver.descends_from, draft.accounts)):
            self._enqueue(draft, AnotherAccount(receiver), None)
            return
        if negotiation is None:
            self._enqueue(draft, CannotEncrypt("`sign` needs format 2") if draft.signed else receiver, None)
            return
        now_s = int(time.time())
        contact = negotiation.keyring.contact(to or destination_of(draft.envelope), receiver, now_s)
        is_held = contact.address in negotiation.held
        if draft.compress and self._who.compression and contact.decompresses is None and contact.prekey is not None:
            contact.decompresses, is_held = False, True  # ask once; the response to `rmb.prekey` announces support
        if (now_s < contact.ask_at_s and not is_held) or draft.envelope.uid.startswith(QUESTION_UID_PREFIX):
            self._enqueue(draft, receiver, contact)
        elif is_held or contact.prekey is not None or _needs_format_2(draft, contact):
            answer_bytes = None if draft.envelope.HasField("request") else draft.payload_bytes
            negotiation.ask_prekey(contact, partial(self._choose_format, draft, contact), answer_bytes)
        else:
            self._choose_format(draft, contact, "")

    def _choose_format(self, draft: Draft, contact: Contact, trouble: str) -> None:
        """Choose format 1 or 2 for an outgoing message, and queue it for encryption.

        Use format 2 if the receiver's prekey is known, else format 1 if that is allowed; otherwise report a failure.
        `trouble` is the reason why a prekey request failed, for the error message.
        """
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
        if draft.compress:
            accepted = self._who.compression and contact is not None and contact.decompresses
            draft = _for_compression(draft) if accepted else _without_compression(draft)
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
        else:
            try:
                self._prepare_format_1(draft, receiver)
            except RmbError as error:
                self._sealed(draft, receiver, None, error)
                return
            sealed = partial(self._sealed, draft, receiver, None)
            self._crypto.seal(receiver.id, draft.envelope, receiver.public_key, int(time.time()), sealed)

    async def _seal_large(self, ready: _Ready) -> None:
        draft, receiver, contact = ready
        if draft.large is None or not isinstance(receiver, Twin):
            self._seal(ready)
        elif self._fits(draft, draft.large.payload_bytes):
            result: Result
            try:
                if contact is None:
                    prepare, now_s = partial(self._prepare_format_1, draft, receiver), int(time.time())
                    result = await large.seal(draft.envelope, draft.large, receiver, self._who.identity, now_s, prepare)
                else:
                    result = self._in_format_2(draft, contact, *await _packed_large(draft, draft.large))
            except RmbError as error:
                result = error
            await self._crypto.sealed(receiver.id)  # earlier messages to this twin go first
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
        return seal_message(envelope, payload, epoch, os.urandom(NONCE_BYTES), proof, compress_response=draft.compress)

    def _prepare_format_1(self, draft: Draft, receiver: Twin, payload: bytearray | None = None) -> None:
        """Check and complete an envelope before it is signed in format 1. No other path leads to such a signature.

        `payload` is the payload of a large message.

        Raises:
            CannotEncrypt, UnsafeToSign: the message must not be sent.
        """
        envelope, who, encrypted = draft.envelope, self._who, receiver.public_key is not None
        if encrypted and not who.publishes_key:
            raise CannotEncrypt("our record publishes no key or another one: run once without --no-update")
        if not encrypted and who.sealed_only and not envelope.HasField("error"):
            raise CannotEncrypt(f"twin {receiver.id} publishes no key, and this gateway sends only sealed payloads")
        self._source.write_to(envelope.source)
        make_safe_to_sign(envelope, encrypted=encrypted, large=payload, trusted=receiver.id in who.legacy_twins)

    def _send_error_instead(self, response: Envelope, error: RmbError) -> None:
        reply = Envelope(uid=response.uid, expiration=response.expiration, destination=response.destination)
        reply.error.code, reply.error.message = error.code, str(error)
        self.submit(Draft(reply))

    def _fits(self, draft: Draft, size_bytes: int) -> bool:
        if size_bytes <= self._message_bytes_max:
            return True
        limit = f"relays carry at most {self._message_bytes_max} bytes"
        self._fail(draft, MessageTooLarge(f"message of {size_bytes} bytes is too large: {limit}"))
        return False

    def _sealed(self, draft: Draft, receiver: Twin, contact: Contact | None, data: Result) -> None:
        if not isinstance(data, bytes):
            self._fail(draft, OtherError(EXPIRED_TEXT) if isinstance(data, MessageExpired) else data)
            if isinstance(data, UnsafeResponse):
                draft.step(partial(self._send_error_instead, draft.envelope, data))
            return
        if not self._fits(draft, len(data)):
            return
        if contact is None:
            to, sealed_format, encrypted = destination_of(draft.envelope), 1, receiver.public_key is not None
        else:
            to, sealed_format, encrypted = contact.address, 2, True
        outgoing = self._outgoing(draft, receiver, to, data)
        is_frame = outgoing.uid.startswith(STREAM_UID_PREFIX)
        if not is_frame and draft.envelope.request.command not in (TOPIC_COMMAND, DURABLE_COMMAND):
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
            data, ends_s, draft.arrived, refused, draft.expired, envelope.uid, str(to), receiver.relays,
            postponed=draft.deferred, is_request=envelope.HasField("request"), is_fail_fast=is_fail_fast(envelope),
        )  # fmt: skip

    def _refused(self, draft: Draft, receiver: Twin, to: Address, data: bytes, why: LinkOutcome) -> None:
        is_answer = draft.envelope.WhichOneof("message") != "request"
        again = is_answer and self.retries.take(self._outgoing(draft, receiver, to, data), why)
        notify = draft.postponed if again else draft.failed
        notify(RefusedByRelay(why.code, why.reason, why.retry_after_ms))

    def _fail(self, draft: Draft, error: RmbError) -> None:
        draft.step(partial(draft.failed, error))


def _needs_format_2(draft: Draft, contact: Contact) -> bool:
    return draft.signed or (contact.needs_format_2 and not draft.any_format)


def _for_compression(draft: Draft) -> Draft:
    """Prepare an outgoing message for compression, and return it.

    A large payload is moved from the envelope to the field `Draft.large`, so that it is compressed in a thread.
    """
    payload = draft.envelope.plain
    if len(payload) <= LARGE_BYTES:
        return draft
    draft.envelope.ClearField("plain")
    return draft._replace(large=DecodedPayload(payload))


def _without_compression(draft: Draft) -> Draft:
    """Return a copy of an outgoing message with compression turned off.

    If the message shares its payload with other messages, the copy shares the uncompressed version instead.
    """
    shared = draft.shared
    if shared is not None:
        shared.uncompressed = shared.uncompressed or SharedPayload()
        shared = shared.uncompressed
    return draft._replace(compress=False, shared=shared)


def _packed(draft: Draft, payload: bytes | bytearray) -> tuple[bytes | Body, bytes]:
    """Prepare a payload for a format 2 message, and return `(prepared payload, hash of the plaintext)`.

    The hash is empty unless the message needs a proof for third parties (`draft.signed`).

    A payload is encrypted here, under its own key, if it is compressed or exceeds `BOXED_BYTES_MAX`. Any other payload
    is returned unchanged. `seal_message` later encrypts it together with the message's metadata.
    """
    digest = payload_digest(payload) if draft.signed else b""
    compressed = compress(memoryview(payload)) if draft.compress else None
    if compressed is None and len(payload) <= BOXED_BYTES_MAX:
        return payload if isinstance(payload, bytes) else bytes(payload), digest
    body = seal_body(compressed or payload, os.urandom(KEY_BYTES), shared=draft.shared is not None)
    sealed = body._replace(decompressed_bytes=len(payload)) if compressed else body, digest
    if draft.shared is not None:
        draft.shared.sealed = sealed
    return sealed


async def _packed_large(draft: Draft, payload: LargePayload) -> tuple[bytes | Body, bytes]:
    if draft.shared is not None and draft.shared.sealed is not None:
        return draft.shared.sealed
    plain = bytearray()
    await large.in_pieces(payload.decoded(plain))
    return await asyncio.to_thread(_packed, draft, plain)
