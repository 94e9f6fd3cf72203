"""Seeded hostile frames, within the traffic of two honest ends of a connection."""

import json
from contextlib import suppress

import pytest
from google.protobuf.message import DecodeError

from rmb_peer.connections.core import frames
from rmb_peer.connections.core.frames import End, Kind, Side
from tests.connections.test_duplex import Program
from tests.support import hostile


def damaged(rng, data):
    at = rng.randrange(min(len(data), 40) + 1)
    return data[:at] + rng.randbytes(1) + data[at + 1 :] * (rng.random() < 0.8)


@pytest.mark.slow
def test_a_frame_can_only_fail_its_connection_which_then_holds_no_memory():
    received = 0
    for rng in hostile.rounds(100):
        programs, now_s = [Program(rng, rng.randrange(1, 300_000)) for _ in range(2)], 0.0
        for _ in range(30):
            now_s += rng.choice((0.01, 0.3, 4))
            for one, other in (programs, programs[::-1]):
                one.step(now_s)
                for frame in hostile.disordered(rng, one.end.frames(now_s)):
                    data = hostile.mutate_message(rng, frame, rng.choice((0, 0, 0.15))).SerializeToString()
                    with suppress(DecodeError):
                        parsed = frames.parse_frame(damaged(rng, data) if rng.random() < 0.05 else data)
                        other.end.on_frame(parsed, len(data), now_s)
        for one in programs:
            one.end.fail(500, "closed")
            one.end.discard()
            frames.reset_frame(*one.end.error) if one.end.error else one.end.final_ack()
            assert (one.usage.unacknowledged, one.usage.unread, one.budget.path.in_flight_bytes) == (0, 0, 0)
            received += len(one.received)
    assert received


def test_an_accepted_opening_fits_into_a_message_to_the_gateway():
    accepted = 0
    for rng in hostile.rounds(200):
        fields = {"id": "ab" * frames.ID_BYTES, "protocol": "tcp", "uid": hostile.text(rng), "other": 1}
        payload = json.dumps(hostile.mutated_json(rng, fields)).encode()
        try:
            end = End(Side.CALLER, frames.decode_opening(payload)[0], 7, frames.decode_acceptance(payload))
        except ValueError:
            continue
        accepted += 1
        head = frames.message_head(Kind.FRAME, end)
        assert frames.parse_message(memoryview(head)) == (Kind.FRAME, end, b"")
        with suppress(ValueError):
            frames.parse_message(memoryview(damaged(rng, head)))
    assert accepted
