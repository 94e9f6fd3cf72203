"""Reads what `shortened.lua` has left of an oversized entry: a line with its size, its start and its end. No I/O.

The payload lies between the two ends, so they hold the fields that say where the error goes.
"""

import json
import re
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from typing import Any, NamedTuple

from rmb_peer.queues import keys

FIELDS_MAX = 64
"""Number of fields that are looked for at each end."""

_FIRST_LINE = re.compile(re.escape(keys.SHORTENED.encode()) + rb"(\d{1,12}) bytes\n")
_BEFORE_A_FIELD = re.compile(r',(?=\s*"\w{1,32}"\s*:)')


class Oversized(NamedTuple):
    """The text of an oversized entry's error, and those of its top-level fields that could be read."""

    text: str
    fields: dict[str, Any]


def oversized(raw: bytes) -> Oversized | None:
    """Return `None` unless `raw` stands for an oversized entry."""
    if (line := _FIRST_LINE.match(raw)) is None:
        return None
    ends = raw[line.end() :]
    encoding = json.detect_encoding(ends)
    head = ends[: keys.SHORTENED_END_BYTES].decode(encoding, "replace")
    tail = ends[-keys.SHORTENED_END_BYTES :].decode(encoding, "replace").rstrip("\0")
    # Text that is cut inside the payload has unbalanced brackets, so the payload's own fields are never found.
    first = _fields_in(head[:at] + "}" for at in _commas(head))
    last = _fields_in("{" + tail[at + 1 :] for at in reversed(_commas(tail)))
    advice = "send the payload in smaller parts, or as the `file` of a durable message"
    text = f"an entry of {int(line[1])} bytes is too large, and was discarded: {advice}"
    return Oversized(text, first | last)


def _commas(text: str) -> list[int]:
    return [comma.start() for comma in _BEFORE_A_FIELD.finditer(text)]


def _fields_in(growing: Iterable[str]) -> dict[str, Any]:
    """Return the fields of the longest of these texts that is a JSON object."""
    fields = {}
    for text in islice(growing, FIELDS_MAX):
        with suppress(ValueError, RecursionError):
            fields = json.loads(text, strict=False)
    return fields
