"""Encoding and decoding of payloads. No I/O.

Bytes are sent unchanged. Other values are sent as JSON, which Go and TypeScript peers expect (spec rmb 9, 10).
"""

import dataclasses
import json
from dataclasses import dataclass
from enum import Enum
from typing import Any

import orjson

from rmb_peer.queues.codec import lenient_json
from rmb_peer.queues.codec.program_side import JSON_SCHEMA, guess_schema

PAYLOAD_BYTES_MAX = 16 * 2**20
"""Upper bound on the size of a payload, equal to the maximum size of a message to a relay (spec rmb 2.2).

The exact limit is lower, and is enforced by the gateway.
"""

LONG_INTEGER_DIGITS = 19
"""Length in digits at which a JSON integer may no longer fit into 64 bits.

A payload with that many consecutive digits is parsed with `json`, because `orjson` is limited to 64 bits.
"""

_DIGITS_AS_ZEROS = bytes(0x30 if 0x30 <= byte <= 0x39 else 0x20 for byte in range(256))


class PayloadTooLarge(ValueError):
    """A payload exceeds `PAYLOAD_BYTES_MAX`."""


@dataclass(frozen=True, slots=True)
class Payload:
    """Payload bytes with an explicit content type.

    Attributes:
        data: the bytes.
        schema: the content type; by default JSON if the bytes are valid JSON, otherwise binary.
    """

    data: bytes
    schema: str | None = None


def encode(value: object) -> Payload:
    """Convert a `Payload`, bytes or a JSON-serialisable value to a `Payload` with a content type.

    Raises:
        ValueError: the value cannot be encoded, or is too large.
    """
    if isinstance(value, Payload):
        (value.schema or "").encode()  # a UnicodeEncodeError is a ValueError
        payload = Payload(value.data, value.schema or guess_schema(value.data))
    elif isinstance(value, (bytes, bytearray, memoryview)):
        payload = Payload(bytes(value), guess_schema(bytes(value)))
    else:
        payload = Payload(_json(value), JSON_SCHEMA)
    if len(payload.data) > PAYLOAD_BYTES_MAX:
        limit = f"the limit is {PAYLOAD_BYTES_MAX}; `send` carries more with its option `file`"
        raise PayloadTooLarge(f"a payload of {len(payload.data)} bytes is too large: {limit}")
    return payload


def decode_json(data: bytes) -> Any:
    """Decode a JSON payload, keeping integers of any size exact. An empty payload is `None`.

    Byte order marks, NaN and infinity are also accepted. A lone surrogate becomes U+FFFD.

    Raises:
        ValueError: the payload is not JSON.
    """
    if not data:
        return None
    try:
        value = orjson.loads(data)
        return json.loads(data) if b"0" * LONG_INTEGER_DIGITS in data.translate(_DIGITS_AS_ZEROS) else value
    except ValueError as error:
        try:
            return _without_surrogates(lenient_json.value_of(data))
        except (ValueError, RecursionError):
            raise ValueError(f"the payload is not JSON: {error}") from None


def _without_surrogates(value: Any) -> Any:
    """Replace lone surrogates in all strings of a JSON value with U+FFFD, so that they can be encoded."""
    text = json.dumps(value, ensure_ascii=False)
    return json.loads(text.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace"))


def _json(value: object) -> bytes:
    """Encode a value as JSON. Raise `ValueError` if that is impossible, as for NaN and infinity.

    `orjson` normally does the encoding. The `json` module takes what it rejects, such as integer keys. It also checks
    for NaN and infinity, which `orjson` would write as `null`.
    """
    try:
        data = orjson.dumps(value)
        if b"null" not in data:
            return data
        _exact_json(value)
    except TypeError:
        return _exact_json(value)
    return data


def _exact_json(value: object) -> bytes:
    try:
        return json.dumps(value, allow_nan=False, ensure_ascii=False, separators=(",", ":"), default=_plain).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise ValueError(f"a payload must be bytes or JSON-serialisable: {error}") from None


def _plain(value: Any) -> object:
    """Convert a dataclass, enum, time or UUID for the `json` module, as `orjson` would serialise it."""
    if dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value) if not field.name.startswith("_")]
        return {name: getattr(value, name) for name in names if hasattr(value, name)}
    return value.value if isinstance(value, Enum) else orjson.loads(orjson.dumps(value))
