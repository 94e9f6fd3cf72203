"""Unsigned LEB128 encoding: seven bits per byte, least significant first (WebAssembly 5.2.2; protobuf's varint).

Each parser has its own decoder, because their limits differ.
"""


def unsigned(value: int) -> bytes:
    """Return the shortest LEB128 encoding of a non-negative integer."""
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)
