"""A `PlainMessage` carries everything that a sender can put into an envelope."""

import pytest

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.plain_message import PlainMessage

KINDS = [
    {"request": {"command": "echo"}, "plain": b"x", "stream": True},
    {"response": {}, "plain": b""},
    {"error": {"code": 404, "message": "gone"}},
    {"error": {}},
]
OPTIONS = [
    {"destination": {"twin": 7}},
    {"destination": {"twin": 7, "connection": ""}, "schema": "", "tags": ""},
    {"destination": {"twin": 7}, "schema": "a/b", "tags": "t", "once": b"1", "traceparent": "p", "unordered": True},
]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("options", OPTIONS)
def test_conversions_and_copies_keep_each_field_and_its_presence(kind, options):
    envelope = Envelope(uid="u", timestamp=5, expiration=60, **kind, **options)
    message = PlainMessage.of(envelope)
    assert message.to_envelope() == envelope
    envelope.uid, envelope.once = "other", b"2"
    Address(8).write_to(envelope.destination)
    assert message.copy_for("other", Address(8), b"2").to_envelope() == envelope
