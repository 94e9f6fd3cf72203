"""Signing of outgoing and verification of incoming remaphore messages (spec remaphore 2, 4, 5, 6).

The functions do not read the clock; the caller passes in the current time.
"""

from dataclasses import dataclass

from nacl.exceptions import BadSignatureError
from nacl.signing import SigningKey, VerifyKey

from rmb_peer.protocol import base58
from rmb_peer.remaphore.core import clock, wire
from rmb_peer.remaphore.core.settings import PUBLIC_BYTES, Identity, Settings, allows
from rmb_peer.remaphore.core.text import lower, to_bytes, to_text
from rmb_peer.remaphore.core.wire import Message


class CannotSign(ValueError):
    """An outgoing remaphore message is invalid, or no configured key pair is usable for signing it.

    The error text follows spec remaphore 2.
    """


class Refused(ValueError):
    """An incoming message failed verification. The error text follows spec remaphore 4."""


@dataclass(frozen=True, slots=True)
class MessageDraft:
    """An unsigned remaphore message: its destination, payload and other content, without timestamp and sender."""

    destination: bytes
    verb: bytes
    payload: bytes
    wants_reply: bool
    uuid: bytes
    signer: bytes | None = None  # `-p`


def check_draft(settings: Settings, draft: MessageDraft) -> Identity:
    """Validate an unsigned message, and return the configured key pair (identity) that will sign it.

    The identity must be permitted to send the message's verb, such as `deploy`. This check runs before connecting to
    NATS (spec remaphore 13).

    Raises:
        CannotSign: the destination or verb contains a comma, the verb is the reserved `reply`, or no usable identity
            may send the verb (spec remaphore 2, 4).
    """
    if b"," in draft.destination:
        raise CannotSign("destination contains forbidden character")
    if b"," in draft.verb:
        raise CannotSign("verb contains forbidden character")
    if draft.verb == wire.REPLY_VERB:
        raise CannotSign("verb reply is reserved for answers")
    return _signer(settings, draft)


def _signer(settings: Settings, draft: MessageDraft) -> Identity:
    identity = settings.identity(settings.default_identity if draft.signer is None else draft.signer)
    if draft.signer is None and (identity is None or not allows(identity.verbs, draft.verb)):
        # The verb selects the identity. Only the first entry with a key counts, so a second one is no candidate.
        candidates = (entry for entry in settings.identities if settings.identity(entry.public) is entry)
        identity = next((entry for entry in candidates if allows(entry.verbs, draft.verb)), None)
    if identity is None or not allows(identity.verbs, draft.verb):
        raise CannotSign("no private key with sender permission found" + _case_hint(settings, draft.verb))
    return _usable(identity)


def _case_hint(settings: Settings, verb: bytes) -> str:
    small = to_bytes(lower(to_text(verb)))
    if small != verb and any(allows(identity.verbs, small) for identity in settings.identities):
        return f"\nverbs in the configuration are lower case: did you mean {to_text(small)}?"
    return ""


def _usable(identity: Identity) -> Identity:
    if not identity.consistent:
        public = base58.encode(identity.public)
        raise CannotSign(f"no private key with sender permission found: that of {public} belongs to another public key")
    return identity


def sign(identity: Identity, draft: MessageDraft, now_ns: int) -> bytes:
    """Add the sender and the timestamp `now_ns` to an unsigned message, sign it, and return the bytes to publish.

    `identity` is the key pair that signs, as returned by `check_draft`; its public key becomes the sender.
    """
    return _signed(identity, draft, now_ns)


def sign_reply(settings: Settings, payload: bytes, uuid: bytes, now_ns: int) -> bytes:
    """Sign a receiver's reply with the default key pair (identity), and return the bytes to publish.

    A reply has the action name (verb) `reply` and no destination. Any identity may send replies.

    Args:
        settings: provides the default identity.
        payload: the result of the receiver's command (spec remaphore 12).
        uuid: the first 12 bytes of the request's hash, which binds the reply to it (spec remaphore 7).
        now_ns: the timestamp.

    Raises:
        CannotSign: the default identity has no usable private key.
    """
    identity = settings.identity(settings.default_identity)
    if identity is None:
        raise CannotSign("no private key with sender permission found")
    return _signed(_usable(identity), MessageDraft(b"", wire.REPLY_VERB, payload, False, uuid), now_ns)


def _signed(identity: Identity, draft: MessageDraft, now_ns: int) -> bytes:
    unsigned = Message(
        sender=identity.public,
        signature=b"",
        destination=draft.destination,
        time_ns=now_ns,
        uuid=draft.uuid,
        verb=draft.verb,
        wants_reply=draft.wants_reply,
        payload=draft.payload,
    )
    covered = unsigned.signed_bytes()
    signature = SigningKey(identity.private[:PUBLIC_BYTES]).sign(covered).signature
    front = f"{base58.encode(identity.public)},{base58.encode(signature)},"
    return front.encode() + covered


def open_message(settings: Settings, encoded: bytes, now_ns: int) -> Message:
    """Parse and verify a received message.

    Its signature and timestamp must be valid. Its sender must be a known peer that may send the message's verb, such as
    `deploy`.

    Args:
        settings: provides the known peers.
        encoded: the bytes as received.
        now_ns: the time to check the timestamp against.

    Raises:
        Refused: the message is malformed or fails a check. The checks run in the order of spec remaphore 4.
    """
    return _open(settings, encoded, now_ns, is_reply=False)


def open_reply(settings: Settings, encoded: bytes, now_ns: int) -> Message:
    """Parse and verify a receiver's reply. Any known peer may reply, regardless of the verbs that it may send.

    Raises:
        Refused: the message fails verification (spec remaphore 4), or is not a reply.
    """
    return _open(settings, encoded, now_ns, is_reply=True)


def _open(settings: Settings, encoded: bytes, now_ns: int, is_reply: bool) -> Message:
    try:
        message = wire.parse(encoded)
    except wire.WireError as error:
        raise Refused(str(error)) from None
    peer = settings.peer(message.sender)
    if peer is None or not (is_reply or allows(peer.verbs, message.verb)):
        raise Refused("peer key or permission not known")
    if is_reply:
        message = wire.as_reply(message)
    try:
        VerifyKey(message.sender).verify(message.signed_bytes(), message.signature)
    except (BadSignatureError, ValueError, TypeError):
        raise Refused("signature corrupt") from None
    if message.encoded() != encoded:  # non-canonical copies would evade replay detection
        raise Refused("message format corrupt")
    if is_reply and message.verb != wire.REPLY_VERB:
        raise Refused("not a reply")
    if not clock.within(now_ns, message.time_ns, settings.allow_skew_ns):
        raise Refused("message outside of time window")
    return message
