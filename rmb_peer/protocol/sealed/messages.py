"""Message encryption with an epoch key (spec sealed 4).

A message has an encrypted *box* with its metadata and any small payload. A larger payload is a separate encrypted
*body*. The functions for bodies spend their time in ciphers and hashes, so they can run in a worker thread.
"""

import hashlib
from functools import lru_cache
from typing import NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from google.protobuf.message import DecodeError

from rmb_peer.protocol.bounded_parser import BoundedParser
from rmb_peer.protocol.compression import BadCompression, decompress
from rmb_peer.protocol.encryption import NONCE_BYTES
from rmb_peer.protocol.envelope import has_fail_fast
from rmb_peer.protocol.errors import CannotDecrypt
from rmb_peer.protocol.large_envelope import CIPHER_FIELD
from rmb_peer.protocol.large_fields import head_of
from rmb_peer.protocol.names import FAIL_FAST
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.pb.sealed_pb2 import Box
from rmb_peer.protocol.plain_message import PlainMessage
from rmb_peer.protocol.sealed.epochs import EPOCH_S, ReceivingEpoch, SendingEpoch
from rmb_peer.protocol.signatures import SIGNATURE_BYTES

BOXED_BYTES_MAX = 2048
"""Largest payload that is encrypted together with the message's metadata (in the *box*).

A larger one is encrypted separately, which needs its own key but avoids several copies.
"""

NONCE = slice(1, 1 + NONCE_BYTES)
"""Position of the AES-GCM nonce within the envelope's `signature` field, which format 2 reuses to carry it."""

_UID_FIELD = Envelope.UID_FIELD_NUMBER
_BOX_FIELD = Envelope.BOX_FIELD_NUMBER
_SIGNATURE = b"2" + bytes(SIGNATURE_BYTES - 1)
_BODY_NONCE = bytes(NONCE_BYTES)  # safe, because each body key is used once
_INVALID = "invalid cipher data"
_parse_box = BoundedParser(Box, fields_max=256).parse


class Body(NamedTuple):
    """A payload encrypted with its own single-use key.

    Attributes:
        key: the decryption key.
        sealed: the ciphertext and tag.
        digest: SHA-256 of `sealed` if there are several receivers, so that they cannot forge it for each other;
            otherwise empty.
        decompressed_bytes: the payload's original size if it was compressed before encryption; otherwise 0.
    """

    key: bytes
    sealed: bytes
    digest: bytes
    decompressed_bytes: int = 0


def seal_body(payload: bytes | bytearray, key: bytes, *, shared: bool) -> Body:
    """Encrypt a payload with AES-GCM under `key`, which must be a new random key.

    Set `shared` if the payload has several receivers: a hash of the ciphertext is then added, so that they cannot forge
    it for each other.
    """
    sealed = AESGCM(key).encrypt(_BODY_NONCE, payload, None)
    return Body(key, sealed, hashlib.sha256(sealed).digest() if shared else b"")


def seal_message(
    envelope: PlainMessage | Envelope,
    payload: bytes | Body,
    epoch: SendingEpoch,
    nonce: bytes,
    proof: bytes,
    *,
    compress_response: bool = False,
) -> bytes:
    """Encrypt a message with an epoch key and return the serialised envelope.

    A separately encrypted payload (`Body`) is appended as the envelope's last field.

    Args:
        envelope: the timestamped message; it is not modified, and its payload field is ignored.
        payload: a small plaintext payload, or an encrypted body.
        epoch: the epoch for the destination.
        nonce: 12 random bytes.
        proof: an optional request signature (see `proofs`); usually empty.
        compress_response: ask the receiver of a request to compress its responses.
    """
    message = envelope if isinstance(envelope, PlainMessage) else PlainMessage.of(envelope)
    box = Box()
    fail_fast = False
    kind = message.kind
    if kind == "request":
        box.text = message.text
        if compress_response:
            box.compress_response = True
        if message.stream:
            box.stream = True
    elif kind == "error":
        box.code = message.code
        box.text = message.text
    if message.schema is not None:
        box.schema = message.schema
    if message.tags is not None:
        box.tags = message.tags
        fail_fast = has_fail_fast(message.tags)
    box.once = message.once
    if message.traceparent:
        box.traceparent = message.traceparent
    if proof:
        box.proof = proof
    if isinstance(payload, bytes):
        box.payload = payload
    elif payload.decompressed_bytes:  # a receiver that cannot decompress finds no key, and rejects the message
        box.compressed_key = payload.key
        box.body_digest = payload.digest
        box.decompressed_bytes = payload.decompressed_bytes
    else:
        box.body_key = payload.key
        box.body_digest = payload.digest
    epoch.messages_left -= 1
    uid = message.uid.encode()
    before, after = _around_nonce(
        epoch.outer, kind, message.timestamp, message.expiration, fail_fast, message.unordered
    )
    outer = b"".join((uid and head_of(_UID_FIELD, len(uid)), uid, before, nonce, after))
    sealed = epoch.cipher.encrypt(nonce, box.SerializeToString(), outer)
    head = outer + head_of(_BOX_FIELD, len(sealed))
    if isinstance(payload, bytes):
        return head + sealed
    return b"".join((head, sealed, head_of(CIPHER_FIELD, len(payload.sealed)), payload.sealed))


@lru_cache(maxsize=256)
def _around_nonce(
    common: bytes, kind: str | None, timestamp: int, expiration: int, fail_fast: bool, unordered: bool
) -> tuple[bytes, bytes]:
    """Return a template for the unencrypted fields of a format 2 envelope, without the uid.

    The template is two byte strings; each message inserts its own AES-GCM nonce between them. It is cached, because
    many messages share it.

    Args:
        common: a serialised envelope with the fields that are the same for all messages of an epoch.
        kind: "request", "response" or "error". Any other value leaves the kind unset.
    """
    outer = Envelope.FromString(common)
    outer.timestamp = timestamp
    outer.expiration = expiration
    outer.signature = _SIGNATURE
    if kind in ("request", "response", "error"):
        getattr(outer, kind).SetInParent()
    if fail_fast:
        outer.tags = FAIL_FAST
    outer.unordered = unordered
    data = outer.SerializeToString()
    outer.ClearField("error")  # these three fields follow the signature
    outer.ClearField("epoch")
    outer.ClearField("unordered")
    signature_at = outer.ByteSize() - SIGNATURE_BYTES
    return data[: signature_at + NONCE.start], data[signature_at + NONCE.stop :]


def open_box(envelope: Envelope, kind: str, epoch: ReceivingEpoch) -> Box:
    """Decrypt and return a format 2 message's metadata (its *box*), which also authenticates the unencrypted fields.

    The command, error, content type, tags and trace context are copied from the box into the envelope.

    Args:
        envelope: the received envelope, modified in place; `box` and `cipher` are removed.
        kind: the message kind.
        epoch: the epoch that the envelope names.

    Raises:
        CannotDecrypt: the message was modified, or the epoch key is missing.
    """
    if epoch.cipher is None:
        raise CannotDecrypt("it was sealed for a prekey that this twin has lost, and was not delivered: send it again")
    if not 0 <= envelope.timestamp - epoch.from_s < EPOCH_S:
        raise CannotDecrypt("the message's timestamp is outside its epoch")
    sealed = envelope.box
    envelope.ClearField("box")
    envelope.ClearField("cipher")
    try:
        box = _parse_box(epoch.cipher.decrypt(envelope.signature[NONCE], sealed, envelope.SerializeToString()))
    except (InvalidTag, ValueError, DecodeError):
        raise CannotDecrypt(_INVALID) from None
    if kind == "request":
        envelope.request.command = box.text
        if box.stream:
            envelope.stream = True
    elif kind == "error":
        envelope.error.code = box.code
        envelope.error.message = box.text
    if box.HasField("schema"):
        envelope.schema = box.schema
    if box.HasField("tags"):
        envelope.tags = box.tags
    if traceparent := box.traceparent:
        envelope.traceparent = traceparent
    return box


def payload_of(box: Box, body: bytes | memoryview) -> bytes:
    """Return a message's plaintext payload.

    A small one is in the decrypted metadata (`box`). A large one is decrypted from `body`, the envelope's `cipher`
    field, with the key in the box. A compressed one expands to `box.decompressed_bytes`, which the caller must limit.

    Raises:
        CannotDecrypt: the body does not belong to this box.
        BadCompression: the compressed payload is damaged, or does not have the stated size.
    """
    key = box.body_key or box.compressed_key
    if not key and not body:
        return box.payload
    if box.body_digest and hashlib.sha256(body).digest() != box.body_digest:
        raise CannotDecrypt(_INVALID)
    try:
        payload = AESGCM(key).decrypt(_BODY_NONCE, body, None)
    except (InvalidTag, ValueError):
        raise CannotDecrypt(_INVALID) from None
    if box.compressed_key:
        payload = decompress(payload, box.decompressed_bytes)
        if len(payload) != box.decompressed_bytes:
            raise BadCompression("the decompressed payload is smaller than stated")
    return payload
