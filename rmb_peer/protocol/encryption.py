"""End-to-end payload encryption between two twins, with ECDH and AES-GCM (spec rmb 3.4, 3.5).

The shared key of a pair of twins is static, so it is computed once and kept in an LRU cache.
"""

import hashlib
from collections import OrderedDict
from collections.abc import Callable

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from rmb_peer.protocol.errors import BadSecret, CannotDecrypt, CannotEncrypt

NONCE_BYTES = 12
TAG_BYTES = 16
OVERHEAD_BYTES = NONCE_BYTES + TAG_BYTES
PUBLIC_KEY_BYTES = 33
"""Size of a public encryption key: a compressed SEC1 point."""

SHARED_KEYS_MAX = 8192
"""Size of the LRU cache of AES ciphers, one per peer (about 1 kB each); more than a busy gateway's active peers."""

_CURVE = ec.SECP256K1()
_NO_POINT = "k256: the twin's published key is not a secp256k1 point"


class EncryptionKey:
    """A twin's secp256k1 encryption key, with a cache of the shared keys derived from it.

    Attributes:
        public_key: the 33-byte public key that the twin publishes.
    """

    def __init__(
        self, mini: bytes, random_bytes: Callable[[int], bytes], shared_keys_max: int = SHARED_KEYS_MAX
    ) -> None:
        """Create the twin's secp256k1 key pair, using its mini-secret directly, without hashing, as the private key.

        Args:
            mini: the 32-byte mini-secret.
            random_bytes: the source of nonces; the operating system's in production.
            shared_keys_max: size of the LRU cache of the keys shared with other twins.

        Raises:
            BadSecret: `mini`, read as an integer, is 0 or not below the order of the curve.
        """
        try:
            self._key = ec.derive_private_key(int.from_bytes(mini), _CURVE)
        except ValueError:
            raise BadSecret("failed to initialize encryption key: the seed is not a valid secp256k1 scalar") from None
        self.public_key = self._key.public_key().public_bytes(Encoding.X962, PublicFormat.CompressedPoint)
        self._random_bytes = random_bytes
        self._shared_keys_max = shared_keys_max
        self._ciphers: OrderedDict[bytes, AESGCM] = OrderedDict()

    def shared_key(self, other_public_key: bytes) -> bytes:
        """Return the 32-byte key shared with another twin: SHA-256 of the X coordinate of the ECDH point.

        Raises:
            ValueError: `other_public_key` is not a point on the curve.
        """
        other = ec.EllipticCurvePublicKey.from_encoded_point(_CURVE, other_public_key)
        return hashlib.sha256(self._key.exchange(ec.ECDH(), other)).digest()

    def new_nonce(self) -> bytes:
        """Return a random nonce for one message."""
        return self._random_bytes(NONCE_BYTES)

    def cipher_to_seal(self, other_public_key: bytes) -> AESGCM:
        """Return the AES-GCM cipher for encrypting to another twin.

        The module `large_envelope` uses the cipher directly instead of calling `seal`.

        Raises:
            CannotEncrypt: the other twin's public key is invalid.
        """
        try:
            return self._cipher(other_public_key)
        except ValueError:
            raise CannotEncrypt(_NO_POINT) from None

    def cipher_to_open(self, other_public_key: bytes) -> AESGCM:
        """Return the AES-GCM cipher for decrypting from another twin.

        Raises:
            CannotDecrypt: the other twin's public key is invalid.
        """
        try:
            return self._cipher(other_public_key)
        except ValueError:
            raise CannotDecrypt(_NO_POINT) from None

    def seal(self, plain: bytes, other_public_key: bytes) -> bytes:
        """Encrypt for the owner of `other_public_key`.

        Returns:
            nonce (12) || ciphertext || tag (16).

        Raises:
            CannotEncrypt: the public key is invalid.
        """
        cipher = self.cipher_to_seal(other_public_key)
        nonce = self.new_nonce()
        return nonce + cipher.encrypt(nonce, plain, None)

    def open(self, sealed: bytes, other_public_key: bytes) -> bytes:
        """Decrypt a payload that the owner of `other_public_key` encrypted for this twin.

        Raises:
            CannotDecrypt: decryption failed; the message is that of spec rmb 3.6.
        """
        cipher = self.cipher_to_open(other_public_key)
        if len(sealed) < OVERHEAD_BYTES:
            raise CannotDecrypt("invalid cipher data")
        try:
            return cipher.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], None)
        except InvalidTag:
            raise CannotDecrypt("invalid cipher data") from None

    def _cipher(self, other_public_key: bytes) -> AESGCM:
        cipher = self._ciphers.get(other_public_key)
        if cipher is None:
            cipher = self._ciphers[other_public_key] = AESGCM(self.shared_key(other_public_key))
            if len(self._ciphers) > self._shared_keys_max:
                self._ciphers.popitem(last=False)
        else:
            self._ciphers.move_to_end(other_public_key)
        return cipher
