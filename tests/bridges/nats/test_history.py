"""Where a subscriber continues in a source stream on a real server."""

import pytest

from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.nats.history import History
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.stream import stream_facts
from tests.support.nats import connected, make_stream, nats_server


@pytest.mark.slow
@pytest.mark.parametrize(("trusted_from", "continues_after"), [((2, 14, 6), 0), ((99,), 2)])
async def test_a_recreated_stream_that_has_passed_the_position(tmp_path, monkeypatch, trusted_from, continues_after):
    """An older server's creation time can change by itself, so there it proves nothing."""
    monkeypatch.setattr("rmb_peer.bridges.nats.stream._KEEPS_CREATION_TIME_FROM", trusted_from)

    async def filled(count):
        await make_stream(nats, "S", "s.>", max_msgs=1, storage="memory")
        for _ in range(count):
            await nats.request("s.a", b"")
        return await stream_facts(nats, "S")

    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as nats:
        former = await filled(2)
        position = Position(former.incarnation_ns, *await History(nats, former).first_from(2))
        await nats.api("STREAM.DELETE.S")
        assert (await History(nats, await filled(4)).resume(position)).sequence == continues_after
