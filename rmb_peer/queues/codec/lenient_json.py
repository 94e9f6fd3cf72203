"""Lenient JSON parsing, as a fallback when the strict parser rejects a program's message. No I/O.

Many languages produce JSON that is almost right. Unambiguous deviations are normalised for the strict parser; from
anything else, the reply address is extracted so that an error can be returned.
"""

import json
import math
import re
import reprlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from rmb_peer.protocol.errors import BadRequest, OtherError
from rmb_peer.queues.codec import base64_text, json_fields
from rmb_peer.runtime.configuration.quantities import read_whole_duration

NUMBER_CHARS_MAX = 20
"""Maximum length of a JSON string that is converted to an integer. The largest 64-bit integer has this many digits."""

EXACT_BELOW = 2**53
"""Bound below which a float represents every integer exactly. A larger JSON number may lose digits as a float."""

_VALUE = r"""(["']?)\s*:\s*(?:"((?:[^"\\]|\\.)*)"|'([^'\\]*)'|([0-9]{1,20}))"""

_BEFORE_A_NAME = ("", "{", ",", " ", "\t", "\r", "\n")

_SHORTENED = reprlib.Repr()
_SHORTENED.maxstring = 1000
_SHORTENED.maxdict = 10
_SHORTENED.maxlevel = 2

Fields = dict[str, Any]


def object_of(raw: bytes) -> Fields | None:
    """Parse a JSON object leniently; return `None` if that fails.

    Accepts UTF-16, a byte order mark, line breaks inside strings, NaN and infinity, and a trailing zero byte.
    """
    try:
        value = value_of(raw)
    except (ValueError, RecursionError):  # invalid JSON or encoding, too many digits, or too deeply nested
        return None
    return value if isinstance(value, dict) else None


def value_of(raw: bytes) -> Any:
    """Parse any JSON value leniently, detecting its encoding.

    Raises:
        ValueError: the bytes are not JSON in any supported encoding.
        RecursionError: the value is nested too deeply.
    """
    return json.loads(text_of(raw), strict=False)


def text_of(raw: bytes) -> str:
    """Decode JSON text as the `json` module would, and drop a trailing zero byte. Raise `ValueError` if that fails."""
    return raw.decode(json.detect_encoding(raw)).removesuffix("\0")


def find_text(raw: bytes, name: str) -> str | None:
    """Search text that is not valid JSON, such as a Python dict literal, for the value of the field `name`.

    Return `None` if the field is absent, occurs with different values, or cannot be decoded.
    """
    text = raw.decode(json.detect_encoding(raw), "replace")
    found = set()
    for match in re.finditer(name + _VALUE, text):
        begin = match.start() - len(match[1])
        if begin >= 0 and text[begin : match.start()] == match[1] and text[max(0, begin - 1) : begin] in _BEFORE_A_NAME:
            found.add(match[2] or match[3] or match[4] or "")
    try:
        (value,) = found
        value = readable(json.loads(f'"{value}"', strict=False)) or ""
    except ValueError:
        return None
    return None if "\ufffd" in value else value


def sets_any(raw: bytes, names: Iterable[str]) -> bool:
    """Return whether text that is not valid JSON seems to give one of these fields a value other than null or false."""
    field = rf"""[{{,]\s*["']?(?:{"|".join(names)})["']?\s*:(?!\s*(?:null|None|[fF]alse))"""
    return re.search(field, raw.decode(json.detect_encoding(raw), "replace")) is not None


def request_fields(fields: Fields) -> Fields:
    """Correct wrongly typed JSON fields in a request.

    A field is converted to the type that the Redis API expects only if its meaning is unambiguous.

    Raises:
        BadRequest: a string contains a lone surrogate.
    """
    changes: dict[str, Callable[[str, Any], Any]] = {
        "ver": _integer, "exp": _lifetime, "now": _unix_time, "dst": _twins, "dat": _base64,
        "shm": _encodable, "keep": _lifetime,
        **dict.fromkeys(("ref", "cmd", "tag", "ret", "key", "ordering_key"), _text),
    }  # fmt: skip
    return _changed(fields, changes)


def response_fields(fields: Fields) -> Fields:
    """Correct wrongly typed JSON fields in a service's response.

    A field is converted to the type that the Redis API expects only if its meaning is unambiguous.
    """
    changes: dict[str, Callable[[str, Any], Any]] = {
        "ver": _integer, "now": _unix_time, "dst": lambda _, value: address(value), "dat": _base64,
        "ref": _text, "shm": _encodable, "err": _error,
    }  # fmt: skip
    return _changed(fields, changes)


def topic_fields(fields: Fields) -> Fields:
    """Correct wrongly typed JSON fields in a topic publication or subscription.

    A field is converted to the type that the Redis API expects only if its meaning is unambiguous.
    """
    changes: dict[str, Callable[[str, Any], Any]] = {
        "ver": _integer, "now": _unix_time, "exp": _lifetime, "last": _integer, "dat": _base64, "shm": _encodable,
        **dict.fromkeys(("ref", "top", "ret"), _text),
        **dict.fromkeys(("from", "via"), lambda name, value: value if value is None else _twins(name, value)),
    }  # fmt: skip
    return _changed(fields, changes)


def ordered_fields(fields: Fields) -> Fields:
    """Correct wrongly typed JSON fields in a message for an ordered list.

    A field is converted to the type that the Redis API expects only if its meaning is unambiguous.
    """
    return _changed(fields, {"dat": _base64, "shm": _encodable, **dict.fromkeys(("ref", "grp", "ret"), _text)})


def readable(value: object) -> str | None:
    """Convert a string or number to a string that is valid as UTF-8; return `None` for any other value.

    Lone surrogates become U+FFFD, as in the encoders of other languages.
    """
    if type(value) is int or (isinstance(value, float) and abs(value) < EXACT_BELOW):
        return str(value)
    if not isinstance(value, str):
        return None
    return value.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace")


def address(value: object) -> str | None:
    """Convert a response's destination (`dst`) to a string.

    It may be a string, a number or a one-element list. Return `None` for any other type.
    """
    return readable(value[0] if isinstance(value, list) and len(value) == 1 else value)


def _changed(fields: Fields, changes: dict[str, Callable[[str, Any], Any]]) -> Fields:
    return {name: changes[name](name, value) if name in changes else value for name, value in fields.items()}


def _text(name: str, value: Any) -> Any:
    return _encodable(name, value) if isinstance(value, str) else readable(value) or value


def _encodable(name: str, value: Any) -> Any:
    """Return the value of the JSON field `name`, or raise `BadRequest` if it is a string with an unpaired surrogate."""
    if isinstance(value, str) and readable(value) != value:
        raise BadRequest(f"`{name}` holds half of a character: was a string cut within an emoji?")
    return value


def _integer(_: str, value: Any) -> Any:
    if isinstance(value, str) and len(value) <= NUMBER_CHARS_MAX and value.isascii() and value.strip().isdigit():
        return int(value)
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return value


def _lifetime(name: str, value: Any) -> Any:
    if isinstance(value, str) and len(value) <= NUMBER_CHARS_MAX and value[-1:].isalpha():
        with suppress(ValueError):
            return read_whole_duration(value)
    return math.ceil(value) if isinstance(value, float) and math.isfinite(value) else _integer(name, value)


def _unix_time(name: str, value: Any) -> Any:
    return math.floor(value) if isinstance(value, float) and math.isfinite(value) else _integer(name, value)


def _twins(name: str, value: Any) -> Any:
    return [_integer(name, twin) for twin in (value if isinstance(value, list) else [value])]


def _base64(_: str, value: Any) -> Any:
    return base64_text.tidied(value.encode()).decode() if isinstance(value, str) and value.isascii() else value


def _error(name: str, value: Any) -> Any:
    """Convert any `err` to a code and a message. A code that the protocol cannot carry moves into the message."""
    if value is None or value is False or value == "":  # older protocols: no error
        return None
    code, message = (value.get("code"), value.get("message")) if isinstance(value, dict) else (None, value)
    text = readable(message)  # for display only, so a lone surrogate is harmless
    if text is None:
        text = _SHORTENED.repr(value)
    if type(number := _integer(name, code)) is int and 0 <= number <= json_fields.U32_MAX:
        return {"code": number, "message": text}
    label = readable(code) or ""
    return {"code": OtherError.code, "message": text if label in text else f"{label}: {text}"}
