"""Base58 with Bitcoin's alphabet and no checksum, used for remaphore's keys and signatures and for SS58."""

_ALPHABET = b"123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"
_VALUE = {character: value for value, character in enumerate(_ALPHABET)}


def encode(raw: bytes) -> str:
    """Encode bytes as base58. Each leading zero byte becomes a leading `1`."""
    zeros = len(raw) - len(raw.lstrip(b"\0"))
    number = int.from_bytes(raw)
    digits = bytearray()
    while number:
        number, rest = divmod(number, len(_ALPHABET))
        digits.append(_ALPHABET[rest])
    digits.extend(b"1" * zeros)
    return bytes(reversed(digits)).decode("ascii")


def decode(text: bytes, chars_max: int) -> bytes:
    """Decode base58. Return empty bytes if the input is invalid or too long.

    Args:
        text: the encoded input.
        chars_max: length limit, checked first because decoding takes quadratic time.
    """
    if len(text) > chars_max:
        return b""
    number = 0
    for character in text:
        value = _VALUE.get(character)
        if value is None:
            return b""
        number = number * len(_ALPHABET) + value
    zeros = len(text) - len(text.lstrip(b"1"))
    return bytes(zeros) + number.to_bytes((number.bit_length() + 7) // 8)
