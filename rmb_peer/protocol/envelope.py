"""Envelope parsing, signing, verification and encryption, and generated errors and pongs (spec rmb 2, 6.3, 6.5).

See `lifetime` for expiry and `challenge` for the signed bytes.
"""

import re

from google.protobuf.message import DecodeError

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.bounded_parser import BoundedParser
from rmb_peer.protocol.challenge import challenge
from rmb_peer.protocol.encryption import EncryptionKey
from rmb_peer.protocol.errors import (
    InvalidPayloadData,
    InvalidSignature,
    MessageExpired,
    SenderHasNoPublicKey,
)
from rmb_peer.protocol.lifetime import ERROR_LIFETIME_S, LIFETIME_S_MAX, stamp_envelope
from rmb_peer.protocol.names import FAIL_FAST
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.signatures import Signer, verify

MESSAGE_BYTES_MAX = 16 * 1024 * 1024
"""Maximum size of a serialised envelope.

The Rust gateway and relay send each envelope as one WebSocket frame and accept frames up to 16 MiB (spec rmb 2.2).
"""

MESSAGE_BYTES_MIN = 128
"""Lowest usable message size limit: the size of a signed request with an empty payload."""


PONG_TEXT = b"hello world"
"""The bytes that a relay appends to the payload of an envelope ping (spec rmb 6.5)."""

_TAG_SEPARATOR = re.compile(r"[,\t-\r \x85\xa0\u1680\u2000-\u200a\u2028\u2029\u202f\u205f\u3000]+")
"""Pattern that splits an envelope's `tags` field at commas and Unicode White_Space (PropList.txt).

The Rust relay splits the same way. Python's `\\s` would also match U+001C to U+001F.
"""

RELAYS_MAX = 1024
"""Maximum length of an envelope's `relays`. Other implementations list the few relays of the sender there."""

_parse = BoundedParser(Envelope, fields_max=RELAYS_MAX + 256).parse


def parse_envelope(data: bytes) -> Envelope:
    """Parse a serialised envelope.

    Raises:
        InvalidPayloadData: the bytes are not a valid envelope.
    """
    try:
        envelope = _parse(data)
    except DecodeError as error:
        raise InvalidPayloadData(str(error)) from None
    if len(data) > 2 * RELAYS_MAX and len(envelope.relays) > RELAYS_MAX:
        raise InvalidPayloadData(f"an envelope lists at most {RELAYS_MAX} relays")
    return envelope


def source_of(envelope: Envelope) -> Address:
    """Return the envelope's source address; twin 0 if it is absent."""
    return Address.from_message(envelope.source)


def destination_of(envelope: Envelope) -> Address:
    """Return the envelope's destination address; twin 0 if it is absent."""
    return Address.from_message(envelope.destination)


def is_fail_fast(envelope: Envelope) -> bool:
    """Return whether an envelope has the tag `fail-fast`."""
    return FAIL_FAST in envelope.tags and has_fail_fast(envelope.tags)


def has_fail_fast(tags: str) -> bool:
    """Return whether one of the tags, split at commas and whitespace, is exactly `fail-fast` (spec rmb 6.6)."""
    return FAIL_FAST in tags and FAIL_FAST in _TAG_SEPARATOR.split(tags)


def seal_and_sign(
    envelope: Envelope,
    signer: Signer,
    encryption: EncryptionKey,
    receiver_public_key: bytes | None,
    now_s: int,
) -> None:
    """Prepare an envelope for sending: timestamp it, encrypt it if the receiver has a key, and sign it (spec rmb 5.5).

    Source and destination must be set, and the payload must be plaintext. To resend, or to send to several twins, start
    from the plaintext message each time. An absent payload is encrypted as an empty one (28 bytes).

    Args:
        envelope: modified in place; after an exception it is still unencrypted and unsigned.
        signer: the source twin's signing key.
        encryption: the source twin's encryption key.
        receiver_public_key: the destination's public key; `None` leaves the payload unencrypted.
        now_s: Unix seconds.

    Raises:
        CannotEncrypt: the receiver's key is invalid.
        MessageExpired: the envelope has expired.
    """
    if stamp_envelope(envelope, now_s) is None:
        raise MessageExpired
    if receiver_public_key is not None:
        assert envelope.WhichOneof("payload") != "cipher", "already encrypted; the payload would be lost"
        envelope.cipher = encryption.seal(envelope.plain, receiver_public_key)
    envelope.signature = signer.sign(challenge(envelope))


def verify_envelope(envelope: Envelope, account: bytes) -> None:
    """Verify the envelope's signature against the account of the source twin.

    Raises:
        InvalidSignature: the signature is missing or wrong; the message is that of spec rmb 2.7.
    """
    if not envelope.HasField("signature"):
        raise InvalidSignature("message is not signed")
    verify(envelope.signature, challenge(envelope), account)


def open_payload(envelope: Envelope, encryption: EncryptionKey, sender_public_key: bytes | None) -> bytes:
    """Return the envelope's payload, decrypted if necessary; empty if it has none.

    Raises:
        SenderHasNoPublicKey: the payload is encrypted, but the sender publishes no key.
        CannotDecrypt: decryption failed.
    """
    if envelope.WhichOneof("payload") != "cipher":
        return envelope.plain
    if sender_public_key is None:
        raise SenderHasNoPublicKey
    return encryption.open(envelope.cipher, sender_public_key)


def error_reply(request: Envelope, code: int, text: str, expiration: int | None = None) -> Envelope:
    """Build the error response to a request, without a timestamp or signature (spec rmb 5.9).

    Args:
        request: supplies the uid and the destination.
        code: the wire error code.
        text: the error message.
        expiration: lifetime in seconds; defaults to the request's full lifetime, or 300 if it has none. Unlike in the
            Rust gateway it is capped, so that a huge lifetime cannot make the error unsendable.
    """
    lifetime_s = min(expiration or request.expiration or ERROR_LIFETIME_S, LIFETIME_S_MAX)
    reply = Envelope(uid=request.uid, expiration=lifetime_s)
    reply.destination.CopyFrom(request.source)
    reply.error.code = code
    reply.error.message = text
    return reply


def relay_error(uid: str, text: str, now_s: int, receiver: Address | None) -> Envelope:
    """Build an error generated by a relay: code 0, with no source, signature or payload (spec rmb 6.3).

    Go clients recognise relay errors by the absent source.

    Args:
        uid: the uid of the failed request.
        text: the error message.
        now_s: Unix seconds.
        receiver: the caller's address; `None` for federation errors (spec rmb 6.8).
    """
    envelope = Envelope(uid=uid, timestamp=now_s, expiration=ERROR_LIFETIME_S)
    if receiver is not None:
        receiver.write_to(envelope.destination)
    envelope.error.SetInParent()
    envelope.error.message = text
    return envelope


def turn_ping(ping: Envelope) -> Envelope:
    """Build the pong for a ping envelope: swap source and destination, and append `hello world` to the payload.

    All other fields are copied, including the signature, which no longer matches. If the ping's payload is encrypted,
    the pong's payload is only `hello world`. An absent address remains absent after the swap (spec rmb 6.5).
    """
    pong = Envelope()
    pong.CopyFrom(ping)
    pong.pong.SetInParent()
    pong.ClearField("source")
    if ping.HasField("destination"):
        pong.source.CopyFrom(ping.destination)
    pong.ClearField("destination")
    if ping.HasField("source"):
        pong.destination.CopyFrom(ping.source)
    pong.plain = ping.plain + PONG_TEXT
    return pong
