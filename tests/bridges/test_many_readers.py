"""A hub keeps the cursors of many readers, within limits for each reader and for all."""

import asyncio

import pytest

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.messages import message_server
from rmb_peer.bridges.messages.deliveries import Deliveries, Span
from rmb_peer.bridges.state.positions import FilePositions
from tests.support.bridges import NETWORK, sides
from tests.support.nats import make_stream


@pytest.fixture
async def turn_of(tmp_path):
    """A function that reads a subject as a twin, and returns how many responses that flow has had."""
    async with sides(tmp_path, 1) as (hub,):
        await make_stream(hub.connection, "S", "s.>")
        server = hub.publish(Publication("s.>", "S", None))

        async def read(twin, token):
            question = MessagesRequest(NETWORK, hub.author, (f"s.{token}",), "S", flow=token.encode())
            return Reply.from_bytes(await server.answer(twin, question.to_bytes())).turn

        yield read


@pytest.mark.release
async def test_a_hundred_shops_keep_three_cursors_each(turn_of):
    for turn in (1, 2):
        assert {await turn_of(twin, token) for twin in range(100) for token in "abc"} == {turn}


@pytest.mark.parametrize(("limit", "value"), [("FLOWS_MAX", 2), ("ALL_FLOWS_MAX", 3)])
async def test_a_reader_beyond_a_limit_loses_only_its_own_oldest_cursor(turn_of, limit, value, monkeypatch):
    monkeypatch.setattr(message_server, limit, value)
    await turn_of(2, "a")
    assert [await turn_of(3, token) for token in "abcba"] == [1, 1, 1, 2, 1]
    assert await turn_of(2, "a") == 2


async def test_readers_that_begin_at_once_share_a_save_and_a_failed_one_does_not_count(tmp_path):
    class FailingOnce(FilePositions):
        saves = 0

        async def save(self, name, text):
            self.saves += 1
            await super().save(name, text)
            if self.saves == 1:
                raise OSError("the disk is full")

    positions = FailingOnce(tmp_path / "bridge.json")
    deliveries = Deliveries(positions, "S")
    adding = [deliveries.add(twin, Span(("s",), ("s",), 0), is_certain=True) for twin in range(100)]
    failed, *added = await asyncio.gather(*adding, return_exceptions=True)
    assert (type(failed), set(added), positions.saves) == (OSError, {True}, 2)
    assert [twin for twin in range(100) if not deliveries.was_sent(twin, "s", 1)] == [0]
