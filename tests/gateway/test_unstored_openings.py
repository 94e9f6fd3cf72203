"""What a service gets in place of an opening that Redis cannot store, and when."""

import base64
import json
from collections import Counter
from types import SimpleNamespace

import pytest

from rmb_peer.connections.core.frames import decode_opening, encode_opening, is_fresh
from rmb_peer.gateway.receiving import unstored_openings
from rmb_peer.protocol.address import Address

NOW_S = 1000.0


@pytest.fixture
def hand_over(monkeypatch):
    """A function that returns the delay and entry of each opening for the service, or else the error."""
    monkeypatch.setattr(unstored_openings, "time", SimpleNamespace(time=lambda: NOW_S))

    def run(ahead_s, copies=1):
        results = []
        endpoint = SimpleNamespace(counts=Counter(), refuse=lambda error, _: results.append(error))
        services = SimpleNamespace(hand_over_after=lambda delay_s, _, raw: results.append((delay_s, json.loads(raw))))
        openings = unstored_openings.UnstoredOpenings(endpoint, services, lambda: True)
        payload = encode_opening(bytes(16), "tcp", NOW_S + ahead_s)
        for _ in range(copies):
            arrival = SimpleNamespace(uid="u", source=Address(1), payload=payload, envelope=None)
            openings.hand_over(arrival, b'{"ref": "u", "json": {}, "allowed_as": ["office"]}')
        return results

    return run


@pytest.mark.parametrize(("ahead_s", "delay_s"), [(-60, 0), (0, 0.5), (20, 20.5)])
def test_an_opening_waits_until_no_replay_can_be_fresh(hand_over, ahead_s, delay_s):
    ((waited_s, entry),) = hand_over(ahead_s, copies=2)
    payload = base64.b64decode(entry["dat"])
    assert (waited_s, decode_opening(payload), is_fresh(payload, NOW_S + waited_s)) == (
        delay_s,
        (bytes(16), "tcp"),
        False,
    )
    assert (entry["allowed_as"], "json" in entry) == (["office"], False)


def test_each_run_has_another_challenge(hand_over):
    assert len({"u", *(hand_over(0)[0][1]["ref"] for _ in range(2))}) == 3


def test_a_caller_whose_clock_is_too_far_ahead_is_told_so(hand_over):
    (error,) = hand_over(20.1)
    assert (error.code, "correct the wrong clock" in str(error)) == (503, True)
