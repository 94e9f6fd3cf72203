"""Finds the options of `one_way` that a durable request has beside it, where they have no effect. No I/O."""

import math
from datetime import datetime
from typing import Any, NamedTuple

from rmb_peer.queues.codec import json_fields

_OPTIONS = ("not_before", "replace", "supersede")


class MisplacedOption(NamedTuple):
    """An ignored option. It would have made a difference until the Unix time `matters_until_s`."""

    name: str
    matters_until_s: float


def misplaced_options(fields: dict[str, Any]) -> tuple[MisplacedOption, ...]:
    """Return the options that are set beside `one_way`, and not also in it."""
    if fields.keys().isdisjoint(_OPTIONS):
        return ()
    placed = one_way if isinstance(one_way := fields.get("one_way"), dict) else {}
    found = []
    for name in _OPTIONS:
        if name in placed or not (value := fields.get(name)):
            continue
        if name == "not_before":
            found.append(MisplacedOption(name, _time_s(value)))
        elif json_fields.is_true(value):
            found.append(MisplacedOption(name, math.inf))
    return tuple(found)


def _time_s(value: object) -> float:
    """Return a Unix time, given as a number or in ISO 8601. An unreadable one may lie in the future."""
    text = str(value).upper()
    try:
        return float(text)
    except ValueError:
        pass
    try:
        return datetime.fromisoformat(text).timestamp()
    except (ValueError, OverflowError, OSError):
        return math.inf
