"""The storage format of the journal, the gateway's log of what happened to each message.

Events are stored in chunks, each a zlib-compressed JSON array. Decoding tolerates corrupt or hostile chunks.
"""

import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import orjson

CHUNK_BYTES_MAX = 4 * 1024 * 1024
"""Maximum decompressed size of one stored batch of journal events; several times the largest that a gateway writes."""

_LEVEL = 4  # the fastest at which `Z_FILTERED` skips short matches, which cost more than the digits of a uid
# about three messages: a larger window finds only costly chance matches in uids
_WINDOW_BITS = 11
_MEMORY_LEVEL = 5
_WINDOW_OF_HEADER = 0

_SMALL_BYTES = 400
"""Batches up to this size, as a quiet gateway writes them, are slow to decompress and grow little."""

NAMED_MAX = 20
"""Maximum number of a request's destination twins that a diagnostic event lists; the rest are only counted."""


@dataclass(frozen=True, slots=True)
class Event:
    """One entry of the gateway's diagnostic log (journal): something that happened to a message.

    Attributes:
        at_ms: when it happened, in Unix milliseconds.
        uid: the message's id.
        code: the event type, one of `journal.CODES`.
        fields: details, as JSON values.
    """

    at_ms: int
    uid: str
    code: str
    fields: dict[str, Any] = field(default_factory=dict)


def pack(events: Sequence[tuple[int, str, str, dict[str, Any]]]) -> bytes:
    """Encode message events as a zlib-compressed JSON array. Each is a tuple of time, message id, type and details."""
    return pack_json([orjson.dumps(event) for event in events])


def pack_json(events: Sequence[bytes]) -> bytes:
    """Join JSON-encoded message events into one JSON array, and compress it with zlib."""
    packer = zlib.compressobj(_LEVEL, zlib.DEFLATED, _WINDOW_BITS, _MEMORY_LEVEL, zlib.Z_FILTERED)
    return packer.compress(b"[%b]" % b",".join(events)) + packer.flush()


def unpack(chunk: bytes) -> list[Event] | None:
    """Decode a compressed batch of journal events; return `None` if it is invalid."""
    rows = _rows(_inflated(chunk))
    return None if rows is None or not all(map(_is_event, rows)) else [Event(*row) for row in rows]


def events_about(chunk: bytes, names: Sequence[str]) -> list[Event]:
    """Return the events in a compressed journal batch that concern the messages `names`; empty if the batch is corrupt.

    A name is a message's uid, or the `ref` that the calling program gave its request.
    """
    text = _inflated(chunk)
    if not any(orjson.dumps(name) in text for name in names):
        return []  # the common case; parsing the JSON takes several times as long
    try:
        found = [row for row in _rows(text) or () if row[1] in names or row[3].get("ref") in names]
    except (AttributeError, LookupError, TypeError):
        return []  # JSON of another shape
    return [Event(*row) for row in found if _is_event(row)]


class Page:
    """Consecutive batches of the journal, the newest first, which a search reads twice."""

    def __init__(self, chunks: Sequence[bytes]) -> None:
        is_small = sum(map(len, chunks)) <= _SMALL_BYTES * len(chunks)
        self._chunks = () if is_small else chunks
        self._text = b"\n".join(map(_inflated, chunks)) if is_small else b""

    def events(self, texts: Callable[[], Sequence[bytes]]) -> Iterator[Event]:
        """Yield the events whose JSON contains one of `texts`, the newest first. It asks for those at each batch."""
        if any(one in self._text for one in texts()):
            for batch in self._text.split(b"\n"):
                yield from _containing(batch, texts())
        for chunk in self._chunks:
            if wanted := texts():
                yield from _containing(_inflated(chunk), wanted)


def _containing(batch: bytes, texts: Sequence[bytes]) -> Iterator[Event]:
    if present := [one for one in texts if one in batch]:  # parsing takes several times as long
        for row in reversed(_rows(batch) or ()):
            if any(map(orjson.dumps(row).__contains__, present)) and _is_event(row):
                yield Event(*row)


def _inflated(chunk: bytes) -> bytes:
    """Decompress a stored batch of message events, up to `CHUNK_BYTES_MAX`; return empty bytes if it is corrupt."""
    try:
        return zlib.decompressobj(_WINDOW_OF_HEADER).decompress(chunk, CHUNK_BYTES_MAX)
    except zlib.error:
        return b""


def _rows(text: bytes) -> list[Any] | None:
    try:
        rows = orjson.loads(text)
    except orjson.JSONDecodeError:
        return None
    return rows if isinstance(rows, list) else None


def _is_event(row: Any) -> bool:
    match row:
        case [int(), str(), str(), dict()]:
            return True
        case _:
            return False
