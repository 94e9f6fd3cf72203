"""Seeded messages and objects: mostly small and ordinary, some large, some odd."""

from random import Random

from tests.faults.bridges.s3_server import Object

MAX_PAYLOAD = 1024 * 1024
"""Of the origin's NATS server."""

_TOKENS = ("größe".encode(), "温度".encode(), b"$dollar", b"_under", b"a*b", b"a>b", b"%2F/\\", b'"quoted"', b"x" * 900)
_HEADERS = (
    b"Trace: one\r\nTrace: two",
    b"Empty: ",
    b"lower-case: a: b",
    "Name: Müller 温度".encode(),
    b"Latin: M\xfcller",
    b"Long: " + b"v" * 8000,
    b"Nats-Msg-Id: id-SERIAL",
    b"Nats-Expected-Stream: STREAM",
)
# A server stores these, although no client library sends them. A bridge may skip them if it reports that.
_MALFORMED_TOKENS = (b"*", b"gr\xf6\xdfe", b"bell\x07")
_MALFORMED_HEADERS = (b"Folded: one\r\n two", b"no colon")

_KEYS = (
    *(f"plain/{number}.bin" for number in range(12)),
    "with space.txt",
    "plus+and%25percent",
    "query?a=1&b=2#c",
    "größe/温度.pdf",
    "gro\u0308sse/decomposed",
    "quote'\"<&>",
    "star*[1]",
    "deep/" * 12 + "leaf",
    "n" * 250,
    ".hidden",
)
_METADATA = (
    {"x-amz-meta-owner": "plant 7"},
    {"cache-control": "max-age=60"},
    {"content-disposition": 'attachment; filename="report.pdf"'},
)
_NON_ASCII_METADATA = ({"x-amz-meta-owner": "Müller"}, {"content-disposition": 'attachment; filename="Größe.pdf"'})


def message(random: Random, stream: str, serial: int, *, is_odd: bool) -> tuple[bytes, bytes, bytes]:
    """Subject, header block and payload. Without `is_odd`, subject and headers are ordinary."""
    token, header = b"plain", random.choice((b"", b"Trace: %d" % serial))
    odds = random.random() if is_odd else 1
    if odds < 0.01:
        token = random.choice(_MALFORMED_TOKENS)
    elif odds < 0.02:
        header = random.choice(_MALFORMED_HEADERS)
    elif odds < 0.3:
        token = random.choice(_TOKENS)
        header = random.choice(_HEADERS).replace(b"SERIAL", b"%d" % serial).replace(b"STREAM", stream.encode())
    subject = b"%b.%b.%b.%d" % (stream.lower().encode(), random.choice((b"a", b"a", b"b")), token, serial)
    block = b"NATS/1.0\r\n%b\r\n\r\n" % header if header else b""
    largest = MAX_PAYLOAD - len(block)
    sizes = (0, 1, random.randrange(500), random.randrange(20_000), random.randrange(largest), largest)
    return subject, block, random.randbytes(random.choices(sizes, (10, 5, 70, 14, 0.5, 0.5))[0])


def key(random: Random, *, is_odd: bool) -> str:
    """One of a few keys, so that objects are overwritten and the bucket stays small."""
    return random.choice(_KEYS if is_odd else _KEYS[:12])


def content(random: Random, *, is_odd: bool) -> Object:
    """An object. Metadata changes only together with the ETag, by which the campaign notices a new version."""
    sizes = (0, random.randrange(8, 2000), random.randrange(16_000, 200_000), 1024 * 1024 + 1, 17 * 1024 * 1024)
    size = random.choices(sizes, (8, 60, 28, 3.7, 0.3))[0]
    if not size:
        return Object(b"", {"content-type": "text/plain"})
    metadata = random.choice(_METADATA + _NON_ASCII_METADATA if is_odd else _METADATA)
    return Object(random.randbytes(size), {"content-type": random.choice(("image/png", "application/pdf"))} | metadata)
