"""Serialisation and execution of the jobs of worker processes: encrypt and sign, or verify and decrypt, an envelope.

A job gives the same results and exceptions in a worker as in the gateway process, because both use `protocol.envelope`.
"""

import struct
from collections.abc import Callable
from typing import NamedTuple

from rmb_peer.protocol.envelope import open_payload, parse_envelope, seal_and_sign, verify_envelope
from rmb_peer.protocol.errors import (
    CannotDecrypt,
    CannotEncrypt,
    InvalidPayloadData,
    InvalidSignature,
    MessageExpired,
    RmbError,
    SenderHasNoPublicKey,
)
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.secret import MINI_SECRET_BYTES
from rmb_peer.protocol.signatures import KEY_TYPES, KeyType

KEYS = 1
READY = 2
SEAL = 3
OPEN = 4
"""Types of the frames on a worker process's pipe.

`KEYS`, the first frame, carries the twin's keys, and `READY` is the worker's reply. `SEAL` is a job to encrypt and
sign; `OPEN` is a job to verify and decrypt.
"""

DONE, INVALID_SIGNATURE, CANNOT_DECRYPT, NO_PUBLIC_KEY, CANNOT_ENCRYPT, EXPIRED = range(16, 22)
"""Types of the frames in which a worker process returns a job's result: success, or one of five errors."""

Result = bytes | RmbError
"""The result of a worker's job: the serialised envelope after encrypting and signing, the plaintext after verifying and
decrypting, or an error.
"""

_SEAL_HEAD = struct.Struct("<Q?I")
"""Header of a worker's job to encrypt and sign an envelope.

It holds the Unix time in seconds, whether the receiver publishes an encryption key, and that key's length.
"""
_OPEN_HEAD = struct.Struct("<I?I")
"""Header of a worker's job to verify and decrypt an envelope.

It holds the length of the sender's account, whether the sender publishes an encryption key, and that key's length.
"""
_ERRORS_WITH_TEXT: dict[int, Callable[[str], RmbError]] = {
    INVALID_SIGNATURE: InvalidSignature,
    CANNOT_DECRYPT: CannotDecrypt,
    CANNOT_ENCRYPT: CannotEncrypt,
}
_ERRORS: dict[int, Callable[[], RmbError]] = {NO_PUBLIC_KEY: SenderHasNoPublicKey, EXPIRED: MessageExpired}
_KINDS: dict[type[RmbError], int] = {
    InvalidSignature: INVALID_SIGNATURE,
    CannotDecrypt: CANNOT_DECRYPT,
    CannotEncrypt: CANNOT_ENCRYPT,
    SenderHasNoPublicKey: NO_PUBLIC_KEY,
    MessageExpired: EXPIRED,
}
_PREFIXES = {
    INVALID_SIGNATURE: "invalid envelope signature: ",
    CANNOT_DECRYPT: "e2e error: ",
    CANNOT_ENCRYPT: "e2e error: ",
}
"""The prefix of the error message for each error code that a worker can return.

The exception classes add these prefixes. A worker strips the prefix before sending an error, so that it is not added
twice when the gateway recreates the exception.
"""


class UnknownJob(Exception):
    """A frame on a worker pipe is not a valid job or result."""


class Job(NamedTuple):
    """A job for a worker process: its kind, `SEAL` (encrypt and sign) or `OPEN` (verify and decrypt), and its
    serialised arguments.
    """

    kind: int
    body: bytes


def seal_job(envelope: Envelope, receiver_public_key: bytes | None, now_s: int) -> Job:
    """Build a job with which a worker process encrypts an envelope's payload and signs the envelope."""
    key = receiver_public_key or b""
    head = _SEAL_HEAD.pack(now_s, receiver_public_key is not None, len(key))
    return Job(SEAL, b"".join((head, key, envelope.SerializeToString())))


def open_job(envelope: Envelope, account: bytes, sender_public_key: bytes | None) -> Job:
    """Build a job with which a worker process verifies an envelope's signature and decrypts its payload.

    `account` is the sender's public signing key, and `sender_public_key` its encryption key, if it has one.
    """
    key = sender_public_key or b""
    head = _OPEN_HEAD.pack(len(account), sender_public_key is not None, len(key))
    return Job(OPEN, b"".join((head, account, key, envelope.SerializeToString())))


def carry_out(identity: Identity, job: Job) -> tuple[int, bytes]:
    """Execute a job to encrypt and sign, or to verify and decrypt, an envelope.

    Return a result code (`DONE` or an error code) and the result's bytes, to be sent back to the gateway.

    Raises:
        UnknownJob: the job is malformed or of an unknown kind.
    """
    try:
        if job.kind == SEAL:
            return _encoded(_seal(identity, job.body))
        if job.kind == OPEN:
            return _encoded(_open(identity, job.body))
    except (struct.error, InvalidPayloadData) as error:
        raise UnknownJob(f"the body of a job of kind {job.kind} cannot be read: {error}") from None
    raise UnknownJob(f"there are no jobs of kind {job.kind}")


def seal_here(identity: Identity, envelope: Envelope, receiver_public_key: bytes | None, now_s: int) -> Result:
    """Encrypt and sign `envelope` in this process instead of a worker, modifying it.

    Return the serialised envelope. An error is returned, not raised.
    """
    try:
        seal_and_sign(envelope, identity.signer, identity.encryption, receiver_public_key, now_s)
    except (CannotEncrypt, MessageExpired) as error:
        return error
    return envelope.SerializeToString()


def open_here(identity: Identity, envelope: Envelope, account: bytes, sender_public_key: bytes | None) -> Result:
    """Verify and decrypt an envelope in this process; return the plaintext or the error."""
    try:
        verify_envelope(envelope, account)
        return open_payload(envelope, identity.encryption, sender_public_key)
    except (InvalidSignature, CannotDecrypt, SenderHasNoPublicKey) as error:
        return error


def _encoded(result: Result) -> tuple[int, bytes]:
    if isinstance(result, bytes):
        return DONE, result
    kind = _KINDS[type(result)]
    return kind, (str(result).removeprefix(_PREFIXES[kind]).encode() if kind in _PREFIXES else b"")


def result_of(kind: int, body: bytes) -> Result:
    """Decode the result of a job from a worker process's frame.

    `kind` is the result code. Return the output bytes if the job succeeded, or else the exception object.

    Raises:
        UnknownJob: the frame is not a valid result.
    """
    if kind == DONE:
        return body
    try:
        text = body.decode()
    except UnicodeDecodeError:
        raise UnknownJob("the error message of a result is not valid UTF-8") from None
    if kind in _ERRORS_WITH_TEXT:
        return _ERRORS_WITH_TEXT[kind](text)
    if kind in _ERRORS:
        return _ERRORS[kind]()
    raise UnknownJob(f"there are no results of kind {kind}")


def encode_keys(identity: Identity) -> bytes:
    """Serialise a twin's key type and secret for a worker. The result must be written only to the worker's pipe."""
    return bytes([KEY_TYPES.index(identity.signer.key_type)]) + identity.mini


def decode_keys(body: bytes) -> tuple[bytes, KeyType]:
    """Parse the output of `encode_keys` into the twin's 32-byte secret (mini-secret) and its key type.

    Raises:
        UnknownJob: the bytes are invalid; the error text does not include them.
    """
    if len(body) != 1 + MINI_SECRET_BYTES or body[0] >= len(KEY_TYPES):
        raise UnknownJob("the frame does not contain valid keys")
    return body[1:], KEY_TYPES[body[0]]


def _seal(identity: Identity, body: bytes) -> Result:
    now_s, has_key, key_bytes = _SEAL_HEAD.unpack_from(body)
    end = _SEAL_HEAD.size + key_bytes
    key = body[_SEAL_HEAD.size : end]
    return seal_here(identity, parse_envelope(body[end:]), key if has_key else None, now_s)


def _open(identity: Identity, body: bytes) -> Result:
    account_bytes, has_key, key_bytes = _OPEN_HEAD.unpack_from(body)
    key_begin = _OPEN_HEAD.size + account_bytes
    end = key_begin + key_bytes
    key = body[key_begin:end]
    return open_here(identity, parse_envelope(body[end:]), body[_OPEN_HEAD.size : key_begin], key if has_key else None)
