"""The short form of the messages that programs push: `json` instead of `dat`, and defaults for the rest. No I/O."""

from typing import Any

from rmb_peer.queues import base64_text, lenient_json, plain_json

_RESPONSE_FIELDS = frozenset(("ref", "dst", "dat", "shm", "now", "err", "traceparent", "more", "part"))


def is_short(fields: dict[str, Any]) -> bool:
    """Return whether `json` is a message's payload. An empty `dat` counts as a payload only in the long form."""
    return "json" in fields and (fields.get("dat") is None or (fields["dat"] == "" and "ver" not in fields))


def long_form(fields: dict[str, Any], raw: bytes, **defaults: Any) -> dict[str, Any]:
    """Return the fields of the message `raw` with `defaults`, and with the text of a short form's `json` as `dat`.

    Raises:
        BadRequest: `json` is not valid JSON.
    """
    if not defaults and not is_short(fields):
        return fields
    given = defaults | {name: value for name, value in fields.items() if value is not None}
    return _with_payload(given, plain_json.payload_of(lenient_json.object_text(raw))) if is_short(fields) else given


def long_response(fields: dict[str, Any], raw: bytes, **defaults: Any) -> dict[str, Any] | None:
    """Like `long_form`, for a response; `None` if it is not in the short form.

    One without a result has the result `null`, unless it has an unknown field, which may be a misspelt `json` or `err`.
    """
    if is_short(fields) or fields.get("err") not in (None, "", False):
        return long_form(fields, raw, **defaults)
    if fields.get("dat") or not _RESPONSE_FIELDS.issuperset(fields):
        return None
    given = long_form(fields, raw, **defaults)
    return {"dat": ""} | given if "more" in given or "dat" in given else _with_payload(given, b"null")


def _with_payload(fields: dict[str, Any], payload: bytes) -> dict[str, Any]:
    return {"shm": plain_json.JSON_SCHEMA} | fields | {"dat": base64_text.encode(payload)}
