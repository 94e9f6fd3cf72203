"""The relay's ed25519 identity key. All processes that share a Redis use the same key and act as one relay.

The seed is generated on first use and stored in Redis, or read from the operator's key file. Read access to Redis
allows impersonating the relay, but it also exposes every mailbox. The secret never appears in logs, errors or a `repr`.
"""

import os
import re
import secrets
import stat
from pathlib import Path
from typing import Any

from nacl.exceptions import BadSignatureError
from nacl.public import SealedBox
from nacl.signing import SigningKey, VerifyKey

from relay.store.client import Store
from relay.store.keys import IDENTITY
from rmb_peer.protocol.errors import BadSecret, LocalError
from rmb_peer.protocol.secret import mini_secret
from rmb_peer.runtime.configuration.setting_values import secret_text
from rmb_peer.runtime.files.text_file import NotText, decode_text
from rmb_peer.store.full import call_despite_full

KEY_BYTES = 32
"""Size of an ed25519 seed and of a public key (RFC 8032)."""

SIGNATURE_BYTES = 64
"""Size of an ed25519 signature (RFC 8032)."""

KEY_FILE_BYTES_MAX = 4096
"""Maximum size of a key file. A 24-word mnemonic has under 220 bytes, so a larger file is the wrong file."""

_HEX_SEED = re.compile(r"[0-9a-fA-F]{64}")
_OTHERS = stat.S_IRWXG | stat.S_IRWXO


class IdentityFailed(LocalError):
    """The relay's key cannot be loaded. The message explains the fix and contains no part of a secret."""


class RelayIdentity:
    """The key pair with which this relay signs. Its `repr` shows only the public key.

    Attributes:
        public_key: 32 bytes, published in hex as `relay_key` in `/.well-known/rmb`.
    """

    __slots__ = ("_key", "public_key")

    def __init__(self, seed: bytes) -> None:
        """Derive the key pair.

        Args:
            seed: 32 secret bytes.
        """
        assert len(seed) == KEY_BYTES
        self._key = SigningKey(seed)
        self.public_key = bytes(self._key.verify_key)

    def __repr__(self) -> str:
        return f"RelayIdentity({self.public_key.hex()})"

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte ed25519 signature of `message`.

        The message must start with a prefix that names its purpose, so that the signature is valid for nothing else.
        """
        return self._key.sign(message).signature

    def unseal(self, sealed: bytes) -> bytes:
        """Open a libsodium sealed box for this key, or raise `nacl.exceptions.CryptoError`."""
        return SealedBox(self._key.to_curve25519_private_key()).decrypt(sealed)


def signed_by(public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether `signature` is a valid ed25519 signature of `message` by `public_key`. Never raises."""
    try:
        VerifyKey(public_key).verify(message, signature)
    except (BadSignatureError, ValueError):  # ValueError: wrong key or signature length
        return False
    return True


async def identity_in_store(store: Store) -> RelayIdentity:
    """Load the relay's key from Redis, generating it on first use.

    Raises:
        IdentityFailed: the stored value is not a valid seed.
        redis.RedisError: Redis is unavailable.
    """
    client: Any = store  # the standalone and cluster clients have incompatible type hints
    await call_despite_full(client.execute_command, "SET", IDENTITY, secrets.token_hex(KEY_BYTES), "NX")
    return parse_identity(await client.get(IDENTITY))


def parse_identity(held: object) -> RelayIdentity:
    """Parse the value of `IDENTITY`, or raise `IdentityFailed`."""
    text = held.decode("ascii", "replace") if isinstance(held, bytes) else str(held)
    if not _HEX_SEED.fullmatch(text):
        raise IdentityFailed(
            f"the Redis key {IDENTITY} is not a seed of 64 hex digits: restore it, or delete it to get a new key"
        )
    return RelayIdentity(bytes.fromhex(text))


def identity_in_file(path: Path) -> RelayIdentity:
    """Load the relay's key from a private file: 64 hex digits, or a mnemonic from `rmb-peer keys new`.

    A missing file is not created, because it more often means an unmounted directory than a first start.

    Raises:
        IdentityFailed: the file is missing, accessible to other users, or contains no key.
    """
    text = _read_private(path)
    try:
        return RelayIdentity(mini_secret(text))
    except BadSecret as error:
        raise IdentityFailed(f"the key file {path} holds no key: {error}") from None


def _read_private(path: Path) -> str:
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)  # a FIFO would wait for a writer
    except OSError as error:
        raise IdentityFailed(
            f"cannot read the key file {path}: {error.strerror}; `rmb-peer keys new --out {path}` makes one"
        ) from None
    try:
        mode = os.fstat(descriptor).st_mode
        if not stat.S_ISREG(mode):
            raise IdentityFailed(f"the key file {path} is not a file")
        if mode & _OTHERS:
            raise IdentityFailed(f"the key file {path} is open to others (mode {stat.S_IMODE(mode):04o}): chmod 600 it")
        data = os.read(descriptor, KEY_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise IdentityFailed(f"cannot read the key file {path}: {error.strerror}") from None
    finally:
        os.close(descriptor)
    if len(data) > KEY_FILE_BYTES_MAX:
        raise IdentityFailed(f"the key file {path} is longer than {KEY_FILE_BYTES_MAX} bytes: is it the right file?")
    try:
        return secret_text(decode_text(data))
    except NotText as error:
        raise IdentityFailed(f"the key file {path} {error}") from None
