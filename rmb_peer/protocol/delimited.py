"""The form in which our own extensions sign several values: nothing can run together."""


def delimited(*fields: bytes | str | int) -> bytes:
    """Each field after its length as 4 bytes, big-endian. Texts are UTF-8, numbers decimal."""
    raw = (field if isinstance(field, bytes) else str(field).encode() for field in fields)
    return b"".join(len(field).to_bytes(4) + field for field in raw)
