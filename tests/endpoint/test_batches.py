"""What the messages of one batch share, and the frames that are handled without the receiver's task."""

from contextlib import asynccontextmanager
from dataclasses import replace

from rmb_peer.endpoint.receiver import YIELD_EVERY
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.transport.inbox import INBOX_FRAMES_MAX, ReceivedFrame
from tests.endpoint.test_endpoint import answer_of, request, says, two
from tests.support.endpoints import Collector
from tests.support.waiting import until


@asynccontextmanager
async def receiving():
    """Yield an idle endpoint, its handler, and a format 2 request that it has accepted."""
    async with two() as (relay, a, b):
        b.on_request("say", says(b""))
        b.on_request("work", handler := Collector(), keeps_marks=True)
        await answer_of(a, b, "say")
        a.send(request(b, "work"))
        await handler.until(1)
        handler.settle()
        await until(lambda: b.idle)
        assert relay.received[-1].epoch
        yield b, handler, relay.received[-1]


def frames(*envelopes):
    return [ReceivedFrame(envelope.SerializeToString(), lambda: None) for envelope in envelopes]


async def test_a_revoked_key_applies_to_the_next_batch():
    async with receiving() as (b, handler, envelope):
        assert b.pool.inbox.pass_on(frames(envelope, envelope)) and len(handler.got) == 3
        handler.settle()
        b._registry.invalidate(replace(handler.got[0].sender, account=bytes(32)))
        assert b.pool.inbox.pass_on(frames(envelope, envelope)) and len(handler.got) == 3


async def test_an_epoch_is_not_shared_with_another_source():
    async with receiving() as (b, handler, envelope):
        other = Envelope.FromString(envelope.SerializeToString())
        other.source.twin = b.who.twin_id
        assert b.pool.inbox.pass_on(frames(envelope, other))
        await until(lambda: b.counts["InvalidSignature"])
        assert len(handler.got) == 2


async def test_frames_are_passed_on_only_in_order_and_within_limits():
    async with receiving() as (b, handler, envelope):
        inbox, one = b.pool.inbox, frames(envelope)
        inbox.hold()
        assert inbox.pass_on(one) and len(inbox) == 1
        inbox.release()
        assert inbox.pass_on(one) and len(inbox) == 2
        await handler.until(3)
        assert inbox.pass_on(one) and len(inbox) == 1, "a message is unacknowledged"
        await handler.until(4)
        handler.settle()
        assert all(inbox.pass_on(frames(Envelope())) for _ in range(YIELD_EVERY + 1)) and len(inbox) == 1
        assert not inbox.pass_on(one * INBOX_FRAMES_MAX) and len(inbox) == 1


async def test_a_stopped_endpoint_handles_nothing():
    """Its links end later than its handlers. They could still acknowledge a request whose response is never sent."""
    async with receiving() as (b, handler, envelope):
        pass
    assert b.pool.inbox.pass_on(frames(envelope)) and len(handler.got) == 1
