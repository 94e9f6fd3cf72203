"""Which replies of a real endpoint may fail a queue of durable messages."""

import time

import pytest

from rmb_peer.durable import wire
from rmb_peer.durable.link import EndpointLink
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.transport.outgoing_envelope import OutgoingEnvelope
from tests.support.durable_pair import TWIN, durable_pair
from tests.support.gateways import two_nodes
from tests.support.scripted_relay import scripted_relay


def remove_durable_support(node):
    node.endpoint._requests = [(prefix, route) for prefix, route in node.endpoint._requests if prefix != wire.COMMAND]


def reply_in_format_1(node, caller, request, kind):
    envelope = Envelope(uid=request.envelope.uid, expiration=300)
    if kind == "error":
        envelope.error.code, envelope.error.message = 404, "unknown command"
    else:
        envelope.response.SetInParent()
        envelope.plain = b"no acknowledgement"
    data, ignore = node.signed(envelope, caller.twin).SerializeToString(), lambda *_: None
    ends_s = int(time.time()) + 300
    node.pool.send(
        OutgoingEnvelope(data, ends_s, ignore, ignore, ignore, envelope.uid, str(caller.twin.id), caller.twin.relays)
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("most_format", "reply", "fails"),
    [
        (2, "error", False),
        (2, "response", False),
        (2, "lost", False),
        (2, "unknown", True),
        (1, "error", True),
        (1, "lost", True),
    ],
)
async def test_only_what_a_relay_cannot_cause_shows_a_lack_of_support(store_of_worker, most_format, reply, fails):
    async with (
        durable_pair(store_of_worker) as pair,  # first, because it empties the server
        scripted_relay() as relay,
        two_nodes(relay.url, most_format=most_format) as (a, b),
    ):
        probes = []

        def on_probe(request):
            request.settle()
            probes.append(request)
            if reply != "lost":
                reply_in_format_1(b, a, request, reply)

        assert b.twin.id == TWIN
        remove_durable_support(b)
        await a.endpoint.ask(TWIN, "rmb.version", timeout_s=60)  # exchanges the prekeys
        if reply != "unknown":
            b.endpoint.on_request(wire.COMMAND, on_probe)
        pair.request = EndpointLink(a.endpoint).request
        await pair.add("a")
        await pair.start_sender()
        await pair.until(lambda: pair.reported if fails else pair.reported or len(probes) > 4)
        await pair.stop_sender()  # before the nodes that it sends through
        assert [outcome.error[0] for outcome in pair.reported.values()] == [501] * fails
