"""Strict, typed access to the fields of JSON objects, with errors that name the field (spec rmb appendix B).

Used by both sides of the Redis API: gateways and local programs.
"""

from typing import Any

import orjson

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.codec import base64_text

U32_MAX = 2**32 - 1
U64_MAX = 2**64 - 1

REFERENCE_CHARS_MAX = 16 * 1024
"""Maximum length of a program's `ref`, which is stored with its request and repeated in each response."""


def object_of(raw: bytes) -> dict[str, Any]:
    """Parse a JSON document that must be an object.

    Raises:
        BadRequest: the bytes are not JSON, or not an object.
    """
    try:
        value = orjson.loads(raw)
    except orjson.JSONDecodeError as error:
        raise BadRequest(f"not JSON: {error}") from None
    if not isinstance(value, dict):
        raise BadRequest("not a JSON object")
    return value


def text(fields: dict[str, Any], name: str) -> str:
    """Return a required string field.

    Raises:
        BadRequest: the field is missing or not a string.
    """
    value = fields.get(name)
    if not isinstance(value, str):
        raise _invalid(fields, name, "a string")
    return value


def optional_text(fields: dict[str, Any], name: str) -> str | None:
    """Return an optional string field; `None` if it is missing or null.

    Raises:
        BadRequest: the field has another type.
    """
    value = fields.get(name)
    if value is not None and not isinstance(value, str):
        raise BadRequest(f"`{name}` must be a string or null")
    return value


def reference(fields: dict[str, Any]) -> str | None:
    """Return the optional field `ref` of a program's request.

    Raises:
        BadRequest: it is no string, or is too long.
    """
    value = fields.get("ref")
    if value is not None and (not isinstance(value, str) or len(value) > REFERENCE_CHARS_MAX):
        kind = f"at most {REFERENCE_CHARS_MAX} characters long" if isinstance(value, str) else "a string or null"
        raise BadRequest(f"`ref` must be {kind}")
    return value


def returnable(reference: str | None) -> str | None:
    """Return the `ref` for the error of an invalid request: `None` if it is too long."""
    return None if reference is None or len(reference) > REFERENCE_CHARS_MAX else reference


def integer(fields: dict[str, Any], name: str, most: int) -> int:
    """Return a required integer field in the range 0 to `most`; `true` and `300.0` are rejected.

    Raises:
        BadRequest: the field is missing, not an integer, or out of range.
    """
    value = fields.get(name)
    if type(value) is not int or not 0 <= value <= most:  # bool is an int to isinstance
        raise _invalid(fields, name, f"an integer from 0 to {most}")
    return value


def is_true(value: Any) -> bool:
    """Return whether an optional flag of a request, such as `sign`, is set: `true` or `1`, also as a string.

    Other values mean false and are not errors, because a program may use these names for fields of its own.
    """
    return str(value).strip().lower() in ("true", "1")


def payload(fields: dict[str, Any]) -> bytes:
    """Return the base64-decoded `dat` field, or the bytes that `short_form` has put there.

    Raises:
        BadRequest: `dat` is missing or not standard base64.
    """
    value = fields.get("dat")
    if type(value) is bytes:
        return value
    if not isinstance(value, str):
        raise _invalid(fields, "dat", "a string")
    try:
        return base64_text.decode(value)
    except ValueError as error:
        raise BadRequest(f"`dat` is not standard base64: it {error}") from None


def error_of(fields: dict[str, Any]) -> tuple[int, str] | None:
    """Return the code and message of the `err` field; `None` if it is missing or null (spec rmb 5.4).

    Raises:
        BadRequest: `err` is malformed.
    """
    value = fields.get("err")
    if value is None:
        return None
    if not isinstance(value, dict):
        raise BadRequest('`err` must be null or an object {"code": number, "message": string}')
    return integer(value, "code", U32_MAX), text(value, "message")


def _invalid(fields: dict[str, Any], name: str, expected: str) -> BadRequest:
    """Build the error for a required field that is absent or has an invalid value."""
    return BadRequest(f"`{name}` must be {expected}" if name in fields else f"`{name}` is missing: expected {expected}")
