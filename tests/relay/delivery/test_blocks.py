"""A client can have the relay reject one twin's envelopes to it, and nothing else."""

import pytest

from relay.delivery.blocks import BLOCK_S_MAX, PAUSE_S_MAX, REQUESTS, Blocks
from rmb_peer.endpoint.outsiders import BURST
from rmb_peer.protocol.link.link import Link
from rmb_peer.protocol.link.outcomes import Block, OutcomeCode, Window
from tests.support.link_client import link_client
from tests.support.relay import request, response

REQUEST_S = 1 / REQUESTS.per_s


@pytest.mark.parametrize(("count", "per_s", "size_bytes"), [(BURST, 10**9, 16_000), (50_000, 4000, 300)])
def test_a_client_cannot_pause_a_gateway_by_blocking_the_replies_to_its_calls(count, per_s, size_bytes):
    blocks = Blocks()
    blocks.apply(Block(7, 60, responses=True), 0.0)
    assert max(blocks.refusal(7, size_bytes, n / per_s, is_request=False)[1] for n in range(count)) <= 0


def test_a_block_ends_by_itself_and_its_pause_is_bounded():
    blocks = Blocks()
    blocks.apply(Block(7, 10**6), 0.0)
    pauses = [blocks.refusal(7, 0, 0.0, is_request=True)[1] for _ in range(10_000)]
    assert (pauses[:2], pauses[-1]) == ([REQUEST_S, 2 * REQUEST_S], PAUSE_S_MAX)
    assert blocks.refusal(7, 0, BLOCK_S_MAX, is_request=True) is None


@pytest.mark.parametrize(("gap_s", "lasts"), [(REQUEST_S / 2, True), (REQUEST_S * 2, False)])
def test_a_block_lasts_as_long_as_the_flood(gap_s, lasts):
    blocks = Blocks()
    blocks.apply(Block(7, 1), 0.0)
    assert all(blocks.refusal(7, 0, number * gap_s, is_request=True) for number in range(5000)) == lasts


@pytest.mark.parametrize(("seconds", "pause_s"), [((10,), PAUSE_S_MAX), ((0, 10), REQUEST_S)], ids=["renewed", "ended"])
def test_the_pause_lasts_until_the_block_is_ended(seconds, pause_s):
    blocks = Blocks()
    blocks.apply(Block(7, 10), 0.0)
    for _ in range(10_000):
        blocks.refusal(7, 0, 0.0, is_request=True)
    for one in seconds:
        blocks.apply(Block(7, one), 0.0)
    assert blocks.refusal(7, 0, 0.0, is_request=True)[1] == pause_s


@pytest.mark.parametrize("takes_blocks", [False, True])
def test_blocks_are_sent_only_to_a_relay_that_announces_them(takes_blocks):
    client, server = Link(Window(8, 1000)), Link(Window(8, 1000), takes_blocks=takes_blocks)
    client.received(server.take_frame())
    server.received(client.take_frame())
    client.block(Block(7, 10, responses=True))
    assert client.take_frame() == (bytes.fromhex("52060807100a1801") if takes_blocks else None)


@pytest.mark.slow
@pytest.mark.asyncio(loop_scope="module")
async def test_the_relay_rejects_what_is_blocked(bed):
    bed.directory.reset(7, 9, 42)
    async with link_client(bed, 9) as home, link_client(bed, 7) as a, link_client(bed, 42) as b:

        async def block(*fields):
            home.link.block(Block(*fields))
            await home.warm()  # the relay has read the block

        async def passes(client, envelope):
            await client.send(envelope)
            return (await client.outcome(envelope.uid)).ending is not OutcomeCode.REFUSED

        await home.warm()
        await block(7, 60)
        assert not await passes(a, request(7, 9, "1"))
        assert (a.outcomes["1"].code, a.outcomes["1"].retry_after_ms > 0) == (403, True)
        assert await passes(a, request(7, 42, "2"))
        assert await passes(a, response(7, 9, "3"))
        assert await passes(b, request(42, 9, "4"))
        assert await home.receive_uids(2) == ["3", "4"]
        await block(7, 60, True)
        assert not await passes(a, response(7, 9, "5"))
        await block(7, 0)
        assert await passes(a, request(7, 9, "6"))
        assert bed.app.metrics.refusals["blocked"] == 2
