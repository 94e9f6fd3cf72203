"""Variants of the `envelope` functions for large payloads, which avoid copies and can run off the event loop.

The payload is kept separately from the rest of the envelope. Functions that process the whole payload are meant for a
worker thread: their time goes into ciphers and hashes, which release the GIL. The wire format is an ordinary envelope
with the payload as its last field (field order is free, see `schemas/envelope.proto`).
"""

import hashlib

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from rmb_peer.protocol.challenge import challenge_text
from rmb_peer.protocol.encryption import NONCE_BYTES, OVERHEAD_BYTES
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.protocol.errors import (
    CannotDecrypt,
    InvalidPayloadData,
    InvalidSignature,
    MessageExpired,
)
from rmb_peer.protocol.large_fields import CUT_BYTES_MIN, cut, head_of
from rmb_peer.protocol.lifetime import stamp_envelope
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.signatures import Signer, verify

LARGE_BYTES = 256 * 1024
"""Size above which a message is signed, encrypted and verified in a worker thread.

Smaller ones block the event loop for at most about 5 ms, which is not worth a thread.
"""

PLAIN_FIELD = Envelope.DESCRIPTOR.fields_by_name["plain"].number
CIPHER_FIELD = Envelope.DESCRIPTOR.fields_by_name["cipher"].number
PAYLOAD_FIELDS = (PLAIN_FIELD, CIPHER_FIELD)


def for_routing(data: bytes) -> Envelope:
    """Parse a serialised envelope for routing by a relay. A large payload is not needed for that, and is left out.

    A ping is always parsed in full, because the reply repeats its payload.

    Raises:
        InvalidPayloadData: the bytes are not a valid envelope.
    """
    pieces = cut(data, PAYLOAD_FIELDS) if len(data) > CUT_BYTES_MIN else None
    if pieces is None:
        return parse_envelope(data)
    light = parse_envelope(pieces.rest)
    return parse_envelope(data) if light.WhichOneof("message") == "ping" else light


def source_twin(data: bytes) -> int | None:
    """Return the unverified source twin id of a serialised envelope, or `None` if it cannot be parsed."""
    envelope = readable(data)
    return None if envelope is None else envelope.source.twin


def is_unordered(data: bytes) -> bool:
    """Return whether a serialised envelope allows later ones to overtake it; false if it cannot be parsed."""
    envelope = readable(data)
    return envelope is not None and envelope.unordered


def seal_and_sign_large(
    envelope: Envelope, plain: bytes | bytearray, signer: Signer, cipher: AESGCM | None, nonce: bytes, now_s: int
) -> bytes:
    """Timestamp, encrypt, sign and serialise an envelope with a large payload. Meant for a worker thread.

    Args:
        envelope: all fields except the payload; modified in place.
        plain: the payload.
        signer: the source twin's signing key.
        cipher: the cipher shared with the destination; `None` leaves the payload unencrypted.
        nonce: 12 random bytes.
        now_s: Unix seconds.

    Raises:
        MessageExpired: the envelope has expired.
    """
    envelope.ClearField("payload")  # otherwise an empty payload would be serialised too
    if stamp_envelope(envelope, now_s) is None:
        raise MessageExpired
    parts = [bytes(plain)] if cipher is None else [nonce, cipher.encrypt(nonce, plain, None)]
    envelope.signature = signer.sign(_challenge(envelope, *parts))
    number = PLAIN_FIELD if cipher is None else CIPHER_FIELD
    size = sum(map(len, parts))
    return b"".join((envelope.SerializeToString(), head_of(number, size), *parts))


def verify_large(envelope: Envelope, payload: memoryview, account: bytes) -> None:
    """Verify the signature of an envelope with a separate large payload. Meant for a worker thread.

    Args:
        envelope: all fields except the payload.
        payload: the payload as received.
        account: the source twin's account.

    Raises:
        InvalidSignature: the signature is missing or wrong; the message is that of spec rmb 2.7.
    """
    if not envelope.HasField("signature"):
        raise InvalidSignature("message is not signed")
    verify(envelope.signature, _challenge(envelope, payload), account)


def open_large(sealed: memoryview, cipher: AESGCM) -> bytes:
    """Decrypt a large payload, like `EncryptionKey.open`. Meant for a worker thread.

    Raises:
        CannotDecrypt: decryption failed; the message is that of spec rmb 3.6.
    """
    if len(sealed) < OVERHEAD_BYTES:
        raise CannotDecrypt("invalid cipher data")
    try:
        return cipher.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], None)
    except InvalidTag:
        raise CannotDecrypt("invalid cipher data") from None


def readable(data: bytes) -> Envelope | None:
    """Like `for_routing`, but return `None` if the bytes cannot be parsed."""
    try:
        return for_routing(data)
    except InvalidPayloadData:
        return None


def _challenge(envelope: Envelope, *payload: bytes | memoryview) -> bytes:
    """Return the MD5 digest to sign for an envelope whose payload is held separately (spec rmb 2.6).

    The payload is hashed at its usual place among the signed fields, before the `relays` field.
    """
    text = challenge_text(envelope)
    relays = b"".join(relay.encode() for relay in envelope.relays)
    digest = hashlib.md5(text[: len(text) - len(relays)], usedforsecurity=False)
    for part in payload:
        digest.update(part)
    digest.update(relays)
    return digest.digest()
