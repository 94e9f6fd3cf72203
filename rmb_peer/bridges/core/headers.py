"""NATS message headers as an ordered list in which a name may repeat.

Names and values stay bytes, so they arrive unchanged. Control headers (`Nats-…`) instruct the server; they are renamed
so that the target server does not apply them again (spec bridge 3).
"""

Header = tuple[bytes, bytes]
Headers = tuple[Header, ...]

HEAD = b"NATS/1.0"
LINE_END = b"\r\n"

OURS = b"X-Rhio-"
"""Prefix of the headers that the bridge adds."""

MOVED = OURS + b"Original-"
"""Prefix for the names of reserved headers in a copied message.

A reserved header has a special meaning to NATS or the bridge. Once renamed, it has no effect in the target stream.
"""

BLOCK_BYTES_MAX = 65535
"""Maximum size of a header block; JetStream rejects larger ones regardless of its configuration."""

_RESERVED = (b"nats-", OURS.lower())


class BadHeaders(ValueError):
    """A malformed NATS header block."""


def parse(block: bytes) -> Headers:
    """Parse a NATS header block: `NATS/1.0`, then lines of `Name: value`.

    Raises:
        BadHeaders: the block is malformed.
    """
    if not block:
        return ()
    first, *lines = block.split(LINE_END)
    if not first.startswith(HEAD):
        raise BadHeaders(f"a header block begins with {HEAD.decode()}, not with {first[:20]!r}")
    headers = []
    for line in lines:
        if not line:
            continue
        name, colon, value = line.partition(b":")
        if not colon or not name:
            raise BadHeaders(f"a header line has no name: {line[:40]!r}")
        headers.append((name, value.removeprefix(b" ")))
    return tuple(headers)


def parse_stored(block: bytes) -> Headers:
    """Parse the headers of a message stored in JetStream. Never fail, because JetStream also stores malformed headers.

    A malformed block is returned as one header without a name. `serialize` later rejects such a header, so only this
    message is affected.
    """
    try:
        return parse(block)
    except BadHeaders:
        return ((b"", block),)


def serialize(headers: Headers) -> bytes:
    """Encode headers as a NATS header block; return empty bytes if there are none.

    Raises:
        BadHeaders: a name is invalid, or a name or value contains a line break.
    """
    if not headers:
        return b""
    block = LINE_END.join([HEAD, *[name + b": " + value for name, value in headers], b"", b""])
    ends = len(headers) + 2
    if block.count(b"\n") != ends or block.count(b"\r") != ends or any(not name or b":" in name for name, _ in headers):
        raise BadHeaders("a header has an invalid name or contains a line break")
    return block


def for_target(headers: Headers) -> Headers:
    """Return a message's headers in a form that is safe to store in the target stream.

    Header names reserved by NATS or the bridge get the prefix `X-Rhio-Original-`, so that they have no effect there.
    """
    return tuple((MOVED + name if name.lower().startswith(_RESERVED) else name, value) for name, value in headers)


def of_origin(headers: Headers) -> Headers:
    """Return a replicated NATS message's headers as originally published.

    Drop those that the bridge or the NATS server added, and strip the `X-Rhio-Original-` prefix from those that the
    bridge renamed.
    """
    return tuple(
        (name.removeprefix(MOVED), value)
        for name, value in headers
        if name.startswith(MOVED) or not name.lower().startswith(_RESERVED)
    )


def value_of(headers: Headers, name: bytes) -> bytes | None:
    """Return the first value of the header with this name (case-sensitive), or `None`."""
    return next((value for known, value in headers if known == name), None)
