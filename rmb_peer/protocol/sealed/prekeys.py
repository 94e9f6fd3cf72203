"""Prekeys: daily X25519 key pairs to which senders encrypt their epoch keys (spec sealed 2)."""

import hashlib

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.hpke import AEAD, KDF, KEM, Suite
from google.protobuf.message import DecodeError

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.errors import CannotDecrypt, CannotEncrypt, InvalidSignature
from rmb_peer.protocol.pb.sealed_pb2 import Prekey
from rmb_peer.protocol.signatures import Signer, verify
from rmb_peer.protocol.twin import PREKEY_BYTES_MAX, Twin

SUITE_X25519 = 1
KEY_BYTES = 32
PREKEY_ID_BYTES = 8

AHEAD_S_MAX = 3600
"""How far in the future a prekey may be dated before it is considered to come from a wrong clock.

This is well above the clock skew allowed for messages.
"""

_HPKE = Suite(KEM.X25519, KDF.HKDF_SHA256, AEAD.AES_256_GCM)


def public_key_of(secret: bytes) -> bytes:
    """Return the X25519 public key for a 32-byte private key."""
    return X25519PrivateKey.from_private_bytes(secret).public_key().public_bytes_raw()


def prekey_id(public_key: bytes) -> bytes:
    """Return the id by which senders name a prekey (a daily encryption key): a truncated SHA-256 of the key."""
    return hashlib.sha256(public_key).digest()[:PREKEY_ID_BYTES]


def prekey_text(prekey: Prekey, owner: Address) -> bytes:
    """Return the bytes that `owner` signs to vouch for its prekey (daily encryption key): its address, the keys, the
    cipher suite, the validity period and the lowest accepted format.
    """
    key = (prekey.suite, prekey_id(prekey.key), prekey.key)
    terms = (prekey.from_s, prekey.until_s, prekey.least_format)
    return delimited("rmb-prekey-1", str(owner), prekey.signer, *key, *terms)


def sign_prekey(prekey: Prekey, owner: Address, signer: Signer) -> bytes:
    """Sign a prekey (the daily key to which senders encrypt) as belonging to `owner`, and return it serialised with the
    signature.

    The result is published in the twin's registry record, or attached to a format 1 message.
    """
    signed = Prekey(signature=signer.sign(prekey_text(prekey, owner)))
    signed.MergeFrom(prekey)
    return signed.SerializeToString()


def read_prekey(signed: bytes, twin: Twin, session: str | None, now_s: int) -> Prekey:
    """Parse a signed prekey and verify its signature. Expiry is not checked.

    Raises:
        InvalidSignature: it is not a valid prekey of this twin and session.
    """
    if len(signed) > PREKEY_BYTES_MAX:
        raise InvalidSignature("the prekey is too long")
    try:
        prekey = Prekey.FromString(signed)
    except DecodeError:
        raise InvalidSignature("the prekey cannot be read") from None
    check_prekey(prekey, twin, now_s)
    verify(prekey.signature, prekey_text(prekey, Address(twin.id, session)), prekey.signer)
    prekey.ClearField("signature")
    prekey.DiscardUnknownFields()
    return prekey


def check_prekey(prekey: Prekey, twin: Twin, now_s: int) -> None:
    """Check a prekey's cipher suite and signing key, without verifying its signature.

    The suite must be the supported one. The signing key that the prekey names must be allowed to sign for `twin` at
    `now_s`.

    Raises:
        InvalidSignature: the suite is unknown, or the signing key is not valid for this twin.
    """
    if prekey.suite != SUITE_X25519 or len(prekey.key) != KEY_BYTES:
        raise InvalidSignature(f"the prekey is not a valid key of suite {SUITE_X25519}")
    if prekey.signer not in twin.signers(now_s):
        raise InvalidSignature(f"the key is not valid for twin {twin.id}: it may be revoked or expired")


def is_future_dated(from_s: int, now_s: int) -> bool:
    """Return whether a prekey's start of validity, `from_s`, is more than `AHEAD_S_MAX` in the future.

    That indicates that its owner's clock was wrong.
    """
    return from_s > now_s + AHEAD_S_MAX


def supersedes(new: Prekey, known: Prekey, now_s: int) -> bool:
    """Return whether a twin's newly seen prekey (daily encryption key) `new` should replace the stored prekey `known`.

    The later start of validity wins, except that a prekey dated too far in the future loses to a prekey that is valid
    now. Replaying a future-dated or an expired prekey therefore never displaces the current prekey.
    """
    known_is_ahead = is_future_dated(known.from_s, now_s)
    if known_is_ahead != is_future_dated(new.from_s, now_s):
        return known_is_ahead and now_s < new.until_s
    return new.from_s > known.from_s


def seal_key(key: bytes, prekey: Prekey, context: bytes) -> bytes:
    """Encrypt an epoch key to the receiver's daily public key (prekey).

    The epoch key, `key`, is the symmetric key that protects ten minutes of messages. This uses HPKE (RFC 9180).
    Decryption needs the same `context` bytes.

    Raises:
        CannotEncrypt: the prekey is not a usable X25519 key (a point of small order).
    """
    try:
        return _HPKE.encrypt(key, X25519PublicKey.from_public_bytes(prekey.key), context)
    except ValueError:
        raise CannotEncrypt("the twin's prekey is invalid") from None


def open_key(sealed: bytes, secret: bytes, context: bytes) -> bytes:
    """Decrypt an epoch key: the symmetric key that protects ten minutes of messages.

    `sealed` is the encrypted epoch key. `secret` is the private key of the daily prekey to which it was encrypted.

    Raises:
        CannotDecrypt: the key was encrypted to another prekey, or with other `context` bytes.
    """
    try:
        return _HPKE.decrypt(sealed, X25519PrivateKey.from_private_bytes(secret), context)
    except (InvalidTag, ValueError):
        raise CannotDecrypt("cannot decrypt the epoch key") from None
