"""The stored form of the journal: many events in one compressed chunk, and what a stranger's chunk cannot do.

Pure.
"""

import zlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import orjson

CHUNK_BYTES_MAX = 4 * 1024 * 1024
"""Largest unpacked size of a chunk; several times what a gateway packs."""

_LEVEL = 1  # the fastest: uids do not compress, and everything else does at any level


@dataclass(frozen=True, slots=True)
class Event:
    """Something that happened to a message.

    Attributes:
        at_ms: Unix milliseconds.
        uid: of the message.
        code: what happened, one of `journal.CODES`.
        fields: details, each a JSON value.
    """

    at_ms: int
    uid: str
    code: str
    fields: dict[str, Any] = field(default_factory=dict)


def pack(events: Sequence[tuple[int, str, str, dict[str, Any]]]) -> bytes:
    """One chunk; each event as the tuple of the fields of `Event`."""
    return pack_json([orjson.dumps(event) for event in events])


def pack_json(events: Sequence[bytes]) -> bytes:
    """The same for events that are JSON already."""
    return zlib.compress(b"[%b]" % b",".join(events), _LEVEL)


def unpack(chunk: bytes) -> list[Event] | None:
    """The events of a chunk; `None` when it is none, or damaged."""
    rows = _rows(_inflated(chunk))
    return None if rows is None or not all(map(_is_event, rows)) else [Event(*row) for row in rows]


def events_about(chunk: bytes, names: Sequence[str]) -> list[Event]:
    """The events of a chunk with one of these uids or references; none of a chunk that is damaged."""
    text = _inflated(chunk)
    if not any(orjson.dumps(name) in text for name in names):
        return []  # mostly so, and reading the JSON takes several times as long
    try:
        found = [row for row in _rows(text) or () if row[1] in names or row[3].get("ref") in names]
    except (AttributeError, LookupError, TypeError):
        return []  # other JSON
    return [Event(*row) for row in found if _is_event(row)]


def _inflated(chunk: bytes) -> bytes:
    """Empty when it is damaged."""
    try:
        return zlib.decompressobj().decompress(chunk, CHUNK_BYTES_MAX)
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
