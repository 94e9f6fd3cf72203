"""A subscription with `last` gets the earlier messages or error 410, however late they reach its gateway."""

import time

import pytest

from rmb_peer.gossip.core.publication import Publication, Reference, topic_id
from tests.support.programs import network
from tests.support.shared_network import shared_network, tidy_network
from tests.support.topic_peer import topic_peer
from tests.support.topics import heard, publish, subscribe

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network(())
net = tidy_network()


def earlier(number, age_s=200, reference=None):
    return Publication(1, number, int((time.time() - age_s + number) * 1000), None, b"", reference)


def resend(author, name, *publications):
    topic = topic_id(name)
    author.send(topic, *(author.signed(topic, 1, one.number, [one])._replace(repair=True) for one in publications))


async def expect_nothing_more(reader, name):
    """A new message is held back during a replay, so it also shows that the replay has ended."""
    await publish(reader, name, "new")
    assert [(twin, text) for twin, _, text in await heard(reader, 1, name)] == [(reader.twin, "new")]


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("restarts", [False, True])
async def test_the_history_comes_after_a_first_neighbor_that_had_none(net, restarts):
    (reader,) = net.sites
    name = f"late {restarts}"
    async with topic_peer(net.relay.url, reader.twin) as author, topic_peer(net.relay.url, reader.twin) as older:
        await subscribe(reader, name, name, last=2)
        await older.join(topic_id(name))
        await expect_nothing_more(reader, name)
        if restarts:
            await reader.gateway.stop()
            await reader.gateway.start()
            await expect_nothing_more(reader, name)
            await older.join(topic_id(name))
        await author.join(topic_id(name))
        resend(author, name, *map(earlier, (1, 2, 3, 4)))
        assert await heard(reader, 2, name) == [(author.twin, 3, ""), (author.twin, 4, "")]

        resend(older, name, earlier(1, age_s=300))
        await older.flush()
        await expect_nothing_more(reader, name)


async def test_an_earlier_payload_that_nobody_has_is_reported(net):
    (reader,) = net.sites
    async with topic_peer(net.relay.url, reader.twin) as author:
        await subscribe(reader, "large", "large", last=1)
        await author.join(topic_id("large"))
        await expect_nothing_more(reader, "large")
        resend(author, "large", earlier(1, reference=Reference(bytes(32), 20_000)))
        assert (await reader.pop("large"))["err"]["code"] == 410
        await expect_nothing_more(reader, "large")


@pytest.mark.release
async def test_the_history_comes_when_the_link_returns(tmp_path):
    async with network(tmp_path, (), ()) as net:
        hub, shop = net.sites
        await subscribe(hub, "news", "news")
        await publish(hub, "news", *"123")
        await heard(hub, 3, "news")
        await net.relay.stop()
        await subscribe(shop, "news", "news", last=2)
        await expect_nothing_more(shop, "news")
        await net.relay.start()
        assert await heard(shop, 2, "news") == [(hub.twin, 2, "2"), (hub.twin, 3, "3")]
