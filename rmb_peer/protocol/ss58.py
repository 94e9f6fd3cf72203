"""SS58 encoding of account ids, as shown in wallets (Substrate's SS58 registry; prefix 42 on tfchain)."""

import hashlib

from rmb_peer.protocol import base58
from rmb_peer.protocol.signatures import ACCOUNT_BYTES

SS58_PREFIX = 42
_TEXT_CHARS_MAX = 60  # an account has at most 48; the limit bounds the cost of decoding
_CHECKSUM_BYTES = 2
_ONE_BYTE_PREFIX_MAX = 63  # larger first bytes announce a prefix of two bytes, or are reserved


def encode_account(account: bytes) -> str:
    """Return the SS58 encoding of a 32-byte account id."""
    body = bytes([SS58_PREFIX]) + account
    return base58.encode(body + _checksum(body))


def decode_account(text: str) -> bytes:
    """Parse an account id: SS58 with any one-byte prefix (0 to 63), or 64 hex digits with or without `0x`.

    Raises:
        ValueError: the input is in neither format.
    """
    digits = text.removeprefix("0x")
    if len(digits) == 2 * ACCOUNT_BYTES and all(c in "0123456789abcdefABCDEF" for c in digits):
        return bytes.fromhex(digits)
    raw = base58.decode(text.encode(errors="replace"), _TEXT_CHARS_MAX)
    if not raw:
        raise ValueError("an account is SS58 text such as 5EWp…, or 64 hex digits")
    body = raw[:-_CHECKSUM_BYTES]
    checksum = raw[-_CHECKSUM_BYTES:]
    if len(body) != 1 + ACCOUNT_BYTES or body[0] > _ONE_BYTE_PREFIX_MAX or checksum != _checksum(body):
        raise ValueError("the account's checksum does not match: a character is wrong or missing")
    return body[1:]


def _checksum(body: bytes) -> bytes:
    return hashlib.blake2b(b"SS58PRE" + body, digest_size=64).digest()[:_CHECKSUM_BYTES]
