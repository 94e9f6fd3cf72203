"""The JSON of the credit that tells a service how much of a streamed response it may push. No I/O."""

from typing import Any

import orjson

from rmb_peer.protocol.credit import Credit
from rmb_peer.queues.codec import json_fields


def credit_json(credit: Credit) -> bytes:
    """Serialise an entry of a credit list."""
    error = None if credit.error is None else {"code": credit.error[0], "message": credit.error[1]}
    return orjson.dumps({"parts": credit.parts, "bytes": credit.bytes, "err": error})


def read_credit(entry: bytes) -> Credit:
    """Parse an entry that a service has popped from its credit list.

    Raises:
        BadRequest: the entry is malformed.
    """
    return credit_of(json_fields.object_of(entry))


def credit_of(fields: dict[str, Any]) -> Credit:
    """Return the credit in a JSON object.

    Raises:
        BadRequest: a field is malformed.
    """
    return Credit(
        json_fields.integer(fields, "parts", json_fields.U64_MAX),
        json_fields.integer(fields, "bytes", json_fields.U64_MAX),
        json_fields.error_of(fields),
    )
