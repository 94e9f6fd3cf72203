"""Length-prefixed encoding of the values that rmb-peer's extensions sign, so that field boundaries are unambiguous."""


def delimited(*fields: bytes | str | int) -> bytes:
    """Concatenate the fields, each prefixed by its 4-byte big-endian length. Strings are UTF-8, integers decimal."""
    raw = (field if isinstance(field, bytes) else str(field).encode() for field in fields)
    return b"".join(len(field).to_bytes(4) + field for field in raw)
