"""Rejects the options of `one_way` that a durable request has beside it, where they would have no effect."""

import math
import time
from datetime import datetime
from typing import Any

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.codec import json_fields

SKEW_S = 5
"""Seconds by which a time must lie ahead. That of a forwarded request has passed, but by the clock of Redis."""

_EXAMPLES = {"not_before": '"YYYY-MM-DDThh:mm:ssZ"', "replace": "true", "supersede": "true"}


def check_placement(fields: dict[str, Any]) -> None:
    """Check that no option that would make a difference is set beside `one_way`, and not also in it.

    Raises:
        BadRequest: one is.
    """
    if fields.keys().isdisjoint(_EXAMPLES):
        return
    placed = one_way if isinstance(one_way := fields.get("one_way"), dict) else {}
    for name, example in _EXAMPLES.items():
        if name in placed or not (value := fields.get(name)):
            continue
        if _time_s(value) > time.time() + SKEW_S if name == "not_before" else json_fields.is_true(value):
            raise BadRequest(f'`{name}` belongs inside `one_way`: send "one_way":{{"{name}":{example}}}')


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
