"""The key with which a bridge signs what it publishes, and the key files of rhio (another bridge implementation)."""

import hashlib
from typing import TYPE_CHECKING

from rmb_peer.protocol.identity import Identity
from rmb_peer.runtime.configuration.setting_values import plain
from rmb_peer.runtime.files.text_file import decode_text

if TYPE_CHECKING:
    from nacl.signing import SigningKey

_PURPOSE = b"rmb-bridge-key-1"
SEED_BYTES = 32


def read_seed(data: bytes) -> bytes:
    """Return the seed from a key file: 64 hex digits, or an OpenSSL ed25519 key in DER or PEM format.

    Raises:
        ValueError: the file contains no such key; the message does not reveal its contents.
    """
    try:
        text = plain(decode_text(data))
        data = text.encode() if "-----BEGIN" in text else data
        seed = bytes.fromhex(text.lower().removeprefix("0x"))
    except ValueError:
        seed = _of_openssl(data)
    if len(seed) != SEED_BYTES:
        raise ValueError("expected 64 hex digits, or an ed25519 key of openssl")
    return seed


def _of_openssl(data: bytes) -> bytes:
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.hazmat.primitives.serialization import load_der_private_key, load_pem_private_key

    load = load_pem_private_key if b"-----BEGIN" in data else load_der_private_key
    try:
        key = load(data, None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        return b""
    return key.private_bytes_raw() if isinstance(key, Ed25519PrivateKey) else b""


def author_key(identity: Identity) -> "SigningKey":
    """Return the ed25519 key with which a bridge signs what it publishes.

    This is the twin's own key if that is ed25519, and otherwise a key derived from the twin's secret.
    """
    from nacl.signing import SigningKey

    if identity.signer.key_type == "ed25519":
        return SigningKey(identity.mini)
    return SigningKey(hashlib.blake2b(identity.mini, digest_size=32, person=_PURPOSE).digest())
