"""Where a subscriber continues in a source stream on a real server."""

import pytest

from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.nats.history import History
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.stream import stream_facts
from tests.support.nats import connected, make_stream, nats_server


@pytest.mark.slow
@pytest.mark.parametrize(
    ("trusted_from", "removed", "continues_after"),
    [((2, 14, 6), (1, 2, 3), 0), ((99,), (1, 2, 3), 3), ((99,), (1, 2, 3, 4), 0), ((99,), (1, 3), 0)],
)
async def test_a_recreated_stream_that_has_passed_the_position(
    tmp_path, monkeypatch, trusted_from, removed, continues_after
):
    """An older server's creation time can change by itself, so there it needs a second sign.

    The subscriber counts only the messages after the returned position as lost.
    """
    monkeypatch.setattr("rmb_peer.bridges.nats.stream._KEEPS_CREATION_TIME_FROM", trusted_from)

    async def filled(count):
        await make_stream(nats, "S", "s.>", storage="memory")
        for _ in range(count):
            await nats.request("s.a", b"")
        return await stream_facts(nats, "S")

    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as nats:
        former = await filled(3)
        position = Position(former.incarnation_ns, *await History(nats, former).first_from(3))
        await nats.api("STREAM.DELETE.S")
        await filled(5)
        for sequence in removed:
            await nats.api("STREAM.MSG.DELETE.S", {"seq": sequence})
        assert (await History(nats, await stream_facts(nats, "S")).resume(position)).sequence == continues_after
