"""What the switch rejects of a program or another twin, before any connection carries it."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from rmb_peer.connections.core.frames import (
    FRAME_BYTES_MAX,
    HEAD_BYTES,
    ConnectionFrame,
    End,
    Kind,
    Side,
    is_reset,
    message_head,
    reset_frame,
)
from rmb_peer.connections.switch import Switch
from rmb_peer.endpoint.policy import NOBODY
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.streaming.core.limits import UID_CHARS_MAX
from tests.connections.test_guards import FRAME
from tests.support.endpoints import running_endpoint
from tests.support.scripted_relay import scripted_relay

END = End(Side.SERVICE, bytes(HEAD_BYTES - 1), 77)
RESET = reset_frame(502, "stopped")
PARTS = ConnectionFrame(parts={}).SerializeToString()
NO_PARTS = ConnectionFrame(ack={}).SerializeToString()


@pytest.fixture
async def switch():
    async with scripted_relay() as relay, running_endpoint(MemoryRegistry(), relay.url) as endpoint:
        endpoint.gate.enforce(replace(NOBODY, is_outsider=lambda twin: True))
        yield Switch(endpoint, ())


def from_program(switch, kind, body):
    replies = []
    message = memoryview(message_head(kind, END) + body)
    switch.from_program("program", lambda head, frame: replies.append(frame), message)
    return replies


def from_twin(switch, frame, uid="1"):
    payload = bytes([Side.CALLER]) + END.id + frame
    envelope = Envelope(uid=uid)
    assert switch.takes(SimpleNamespace(payload=payload, source=Address(77), envelope=envelope, settle=lambda: None))


@pytest.mark.parametrize("kind", [Kind.TRUST, Kind.ACCEPTS, Kind.OPEN])
async def test_openings_need_the_token(switch, kind):
    with pytest.raises(ValueError, match="need the token"):
        from_program(switch, kind, bytes(len(switch.token)))
    assert not switch.is_trusted("program")
    from_program(switch, Kind.TRUST, switch.token)
    assert switch.is_trusted("program")


async def test_a_denied_twin_gets_one_reset_and_nothing_else(switch):
    (reply,) = from_program(switch, Kind.FRAME, FRAME)
    assert is_reset(reply)
    from_twin(switch, FRAME)
    assert switch.counts["frame sent"] == switch.counts["frame of no connection"] == 1


async def test_an_overlong_frame_or_uid_is_unusable(switch):
    from_twin(switch, bytes(FRAME_BYTES_MAX + 1))
    from_twin(switch, FRAME, uid="u" * (UID_CHARS_MAX + 1))
    assert switch.counts["frame unusable"] == 2


@pytest.mark.parametrize(
    ("last", "received", "sent"),
    [(RESET, RESET, 0), (RESET, NO_PARTS, 1), (NO_PARTS, NO_PARTS, 0), (NO_PARTS, PARTS, 1)],
)
async def test_two_ended_sides_do_not_answer_each_other_for_ever(switch, last, received, sent):
    from_program(switch, Kind.FORGET, last)
    from_twin(switch, received)
    assert switch.counts["frame of no connection"] == 1
    assert switch.counts["frame sent"] == sent
