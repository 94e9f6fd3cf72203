"""Rendering of arbitrary payloads as text: for a terminal, on one line, or in a JSON field.

Control characters are escaped, to prevent terminal injection.
"""

import base64
import json
from typing import Any, Never

from rmb_peer.runtime.display.printable import printable


def as_text(payload: bytes) -> str | None:
    """Decode the payload as UTF-8; return None if it is invalid."""
    try:
        return payload.decode()
    except UnicodeDecodeError:
        return None


def compact_json(payload: bytes) -> str | None:
    """Return the payload as one-line JSON, or None if it is not JSON or is nested too deeply."""
    return _json(payload, separators=(",", ":"))


def one_line(payload: bytes) -> str:
    """Render a payload on one line: JSON compacted, text escaped, other bytes as base64."""
    text = as_text(payload)
    if text is None:
        return "base64:" + base64.b64encode(payload).decode()
    compact = compact_json(payload)
    return printable(text if compact is None else compact)


def json_field(payload: bytes) -> str:
    """Render a payload as a value for JSON output.

    A JSON payload is compacted. Other UTF-8 text becomes a JSON string, and binary data becomes `null`.
    """
    return compact_json(payload) or json.dumps(as_text(payload), ensure_ascii=False)


def for_eyes(payload: bytes) -> tuple[str, bool] | None:
    """Format a payload for display in a terminal, and return `(text, is_json)`.

    JSON is indented, and unprintable characters are made safe. Return None for binary data.
    """
    text = as_text(payload)
    if text is None:
        return None
    indented = _json(payload, indent=2)
    lines = (text if indented is None else indented).splitlines()
    return "\n".join(printable(line.expandtabs()) for line in lines), indented is not None


def _json(payload: bytes, **form: Any) -> str | None:
    try:
        return json.dumps(json.loads(payload, parse_constant=_reject), ensure_ascii=False, allow_nan=False, **form)
    except (ValueError, RecursionError):  # not JSON or UTF-8, a non-finite number, or nested too deeply
        return None


def _reject(name: str) -> Never:
    raise ValueError(f"{name} is not valid JSON")
