"""The requests of the campaign cover the request options, and a changed payload is noticed."""

import base64
import json
from collections import Counter

import pytest

from rmb_peer.protocol.compression import compress
from tests.faults.programs_side import OPTIONS, key_of, options_of, payload_of, request


def test_the_seed_chooses_among_all_combinations_of_options() -> None:
    def chosen(seed: int) -> list[tuple[str, ...]]:
        keys = (f"a:{number}" for number in range(100))
        requests = (json.loads(request(key, 2, 60, 0, options_of(key, seed))) for key in keys)
        return [tuple(name for name in OPTIONS if fields.get(name) is True) for fields in requests]

    assert chosen(1) == chosen(1) != chosen(2)
    assert len(counts := Counter(chosen(1))) == 4
    assert min(counts.values()) > 10


@pytest.mark.parametrize(("key", "least", "most"), [("a:40", 1, 1), ("a:141", 0.5, 0.6), ("a:242", 0, 0.01)])
def test_large_payloads_compress_differently_and_are_checked_to_the_last_byte(
    key: str, least: float, most: float
) -> None:
    payload = payload_of(key)
    assert len(payload) == len(key) + 1 + 300_000
    assert least <= len(compress(payload) or payload) / len(payload) <= most
    assert key_of(base64.b64encode(payload)) == key
    assert key_of(base64.b64encode(payload[:-1] + bytes([payload[-1] ^ 1]))) == ""
