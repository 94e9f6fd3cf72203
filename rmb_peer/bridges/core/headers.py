"""Headers of a NATS message: an ordered list, in which a name may come several times.

They are kept as bytes, so that a value arrives as it was sent. Control headers (`Nats-…`) tell a server what to do with
a message; they travel under another name, so that they are not obeyed once more at the target (spec bridge 3).
"""

Header = tuple[bytes, bytes]
Headers = tuple[Header, ...]

HEAD = b"NATS/1.0"
LINE_END = b"\r\n"

OURS = b"X-Rhio-"
"""What the bridge writes itself begins with this."""

MOVED = OURS + b"Original-"
"""Before names that mean something to a server or to a bridge."""

BLOCK_BYTES_MAX = 65535
"""JetStream rejects a message with a larger header block, whatever its configuration."""

_RESERVED = (b"nats-", OURS.lower())


class BadHeaders(ValueError):
    """Bytes that are no header block."""


def parse(block: bytes) -> Headers:
    """The headers of a block as a server sends it: `NATS/1.0`, then lines `Name: value`.

    Raises:
        BadHeaders: it is none.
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
    """Return the headers of a stored message. JetStream stores any bytes as a header block.

    A block that `parse` rejects becomes one header without a name, so that `serialize` rejects only this message.
    """
    try:
        return parse(block)
    except BadHeaders:
        return ((b"", block),)


def serialize(headers: Headers) -> bytes:
    """The block of these headers; empty when there are none.

    Raises:
        BadHeaders: a name or value would end its line.
    """
    if not headers:
        return b""
    block = LINE_END.join([HEAD, *[name + b": " + value for name, value in headers], b"", b""])
    ends = len(headers) + 2
    if block.count(b"\n") != ends or block.count(b"\r") != ends or any(not name or b":" in name for name, _ in headers):
        raise BadHeaders("a header without a name, or one that would end its line")
    return block


def for_target(headers: Headers) -> Headers:
    """The same headers, with reserved names moved aside."""
    return tuple((MOVED + name if name.lower().startswith(_RESERVED) else name, value) for name, value in headers)


def of_origin(headers: Headers) -> Headers:
    """What `for_target` was given, from headers that hold those of the bridge as well."""
    return tuple(
        (name.removeprefix(MOVED), value)
        for name, value in headers
        if name.startswith(MOVED) or not name.lower().startswith(_RESERVED)
    )


def value_of(headers: Headers, name: bytes) -> bytes | None:
    """The first value under exactly this name."""
    return next((value for known, value in headers if known == name), None)
