"""The short form of the messages that programs push: `json` instead of `dat`, and defaults for the rest. No I/O."""

from typing import Any

from rmb_peer.queues.codec import lenient_json, plain_json

_RESPONSE_FIELDS = frozenset(("ref", "dst", "dat", "shm", "now", "err", "traceparent", "more", "part"))


def is_short(fields: dict[str, Any]) -> bool:
    """Return whether `json` is a message's payload. An empty `dat` counts as a payload only in the long form."""
    return "json" in fields and (fields.get("dat") is None or (fields["dat"] == "" and "ver" not in fields))


def long_form(fields: dict[str, Any], raw: bytes) -> dict[str, Any]:
    """Return the fields of the message `raw`, which are `expanded` if it has the short form."""
    return expanded(fields, raw, {}) if is_short(fields) else fields


def expanded(fields: dict[str, Any], raw: bytes, defaults: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of the short message `raw` with `defaults`, and with the text of `json` as bytes in `dat`.

    Raises:
        BadRequest: `json` is not valid JSON.
    """
    payload = plain_json.cut_payload(raw, list(fields)) or plain_json.payload_of(lenient_json.text_of(raw))
    return {"shm": plain_json.JSON_SCHEMA, **defaults, **_without_nulls(fields), "dat": payload}


def long_response(fields: dict[str, Any], raw: bytes, defaults: dict[str, Any]) -> dict[str, Any] | None:
    """Like `expanded`, for any response; `None` if it is not in the short form.

    One without a result has the result `null`, unless it has an unknown field, which may be a misspelt `json` or `err`.
    """
    if is_short(fields):
        return expanded(fields, raw, defaults)
    given = defaults | _without_nulls(fields)
    if fields.get("err") not in (None, "", False):
        return given
    if fields.get("dat") or not _RESPONSE_FIELDS.issuperset(fields):
        return None
    is_empty = "more" in given or "dat" in given
    return {"dat": b"", **given} if is_empty else {"shm": plain_json.JSON_SCHEMA, "dat": b"null", **given}


def _without_nulls(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None} if None in fields.values() else fields
