"""A subscriber learns of a loss although every site that knew of it has restarted or left."""

import pytest

from rmb_peer.queues import keys
from tests.support.processes import with_constants
from tests.support.programs import network
from tests.support.topics import LIST, heard, publish, subscribe
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.release]


async def test_a_restarted_author_names_its_last_message(tmp_path, monkeypatch):
    for name, value in with_constants(tmp_path, {"rmb_peer.gossip.outbox.LINGER_S": 0}).items():
        monkeypatch.setenv(name, value)
    async with network(tmp_path, (), (), ()) as net:
        author, witness, reader = net.sites

        async def is_confirmed():
            return not await author.redis.exists(keys.TOPIC_OUTBOX)

        for place in (witness, reader):
            await subscribe(place, "news")
        await publish(author, "news", "heard")
        for place in (witness, reader):
            await heard(place, 1)
        await until(lambda: reader.redis.hexists(keys.TOPIC_GAPS, "news"))
        await reader.gateway.stop()
        await publish(author, "news", "lost")
        await heard(witness, 1)
        await until(is_confirmed)
        await witness.gateway.stop()
        await author.gateway.stop()

        await author.gateway.start()
        await reader.gateway.start()
        assert (await reader.pop(LIST))["err"]["code"] == 410


async def test_an_offline_author_drops_the_first_messages_of_a_subscription(tmp_path, monkeypatch):
    """Its numbers began before the subscription, so the subscriber cannot name the missed ones."""
    for name, value in with_constants(tmp_path, {"rmb_peer.gossip.outbox.KEPT_BYTES_MAX": 15_000}).items():
        monkeypatch.setenv(name, value)
    async with network(tmp_path, (), ()) as net:
        author, reader = net.sites
        await net.relay.stop()

        async def is_offline():
            await author.redis.lpush(keys.PUBLICATIONS, b'{"top":"probe","json":0,"ret":"my-ret"}')
            return "warning" in await author.pop()

        await until(is_offline)
        await subscribe(author, "news")
        await publish(author, "news", "a" * 10_000)
        await heard(author, 1)
        await subscribe(reader, "news")

        async def is_dropped():
            await publish(author, "news", "b" * 10_000)
            await heard(author, 1)
            return await author.redis.xlen(keys.DEAD) > 1

        await until(is_dropped)
        await net.relay.start()
        entries = await reader.pop_all(2, LIST)
        assert [entry["err"]["code"] for entry in entries if entry["err"]] == [410]
