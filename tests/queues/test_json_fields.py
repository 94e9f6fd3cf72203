"""Errors of the typed JSON field readers."""

from collections.abc import Callable
from typing import Any

import pytest

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.codec import json_fields

Reader = Callable[[dict[str, Any]], object]

REQUIRED = pytest.mark.parametrize(
    ("name", "read", "expected"),
    [
        ("ver", lambda fields: json_fields.integer(fields, "ver", 9), "an integer from 0 to 9"),
        ("cmd", lambda fields: json_fields.text(fields, "cmd"), "a string"),
        ("dat", json_fields.payload, "a string"),
    ],
)


@REQUIRED
def test_an_absent_required_field_is_reported_as_missing(name: str, read: Reader, expected: str) -> None:
    with pytest.raises(BadRequest, match=f"^`{name}` is missing: expected {expected}$"):
        read({"other": 1})


@REQUIRED
@pytest.mark.parametrize("value", [None, [], True])
def test_a_field_of_the_wrong_type_is_not_missing(name: str, read: Reader, expected: str, value: object) -> None:
    with pytest.raises(BadRequest, match=f"^`{name}` must be {expected}$"):
        read({name: value})
