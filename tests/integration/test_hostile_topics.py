"""A real gateway against twins that abuse its topics."""

import asyncio
import os
from pathlib import Path

import blake3
import pytest
import pytest_asyncio

from rmb_peer.endpoint.answers import Answer
from rmb_peer.gossip.core import codec
from rmb_peer.gossip.core.messages import Join, Message
from rmb_peer.gossip.core.publication import Publication, Reference, encode_batch, topic_id
from rmb_peer.gossip.packed_batches import PACKED_BYTES_MAX
from rmb_peer.protocol.pb import gossip_pb2 as pb
from rmb_peer.queues import keys
from rmb_peer.queues.codec.topic_messages import Subscription, read_message, write_subscription
from tests.support import hostile
from tests.support.hostile_gossip import hostile_body
from tests.support.programs import network
from tests.support.topic_peer import topic_peer
from tests.support.topics import HTTP, counted, heard, publish, subscribe, until_counted
from tests.support.waiting import PATIENCE_S

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module"), pytest.mark.real_start]

MEMBER, DENIED = 2, 4
NOWHERE = Reference(bytes(32), 20_000)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory):
    """A gateway and three twins: a member of its closed topics, an outsider, and one that it denies."""
    lists = [word for name in ("payroll", "secrets", "staff") for word in ("--topic-members", f"{name}=1,{MEMBER}")]
    async with network(tmp_path_factory.mktemp("topics"), (*HTTP, *lists, "--deny", f"{DENIED}:*")) as net:
        (site,) = net.sites
        async with (
            topic_peer(net.relay.url, site.twin) as member,
            topic_peer(net.relay.url, site.twin) as outsider,
            topic_peer(net.relay.url, site.twin) as denied,
        ):
            assert (member.twin, denied.twin) == (MEMBER, DENIED)
            yield site, member, outsider, denied


async def enter(site, name, *peers):
    await subscribe(site, name, name)
    await publish(site, name, "hello")
    await heard(site, 1, name)
    for peer in peers:
        await peer.join(topic_id(name))
    return topic_id(name)


def text(number, data=b"text"):
    return Publication(1, number, 1, None, data)


def large(peer, number, data):
    key = blake3.blake3(data).digest()
    peer.data[key] = Answer(data)
    return Publication(1, number, 1, None, b"", Reference(key, len(data)))


async def test_deny_applies_to_forwarded_authors(world):
    site, member, _, denied = world
    topic = await enter(site, "forwarded", member)
    member.send(topic, denied.signed(topic, 1, 1, [text(1)]), member.signed(topic, 1, 1, [text(1)]))
    assert await heard(site, 1, "forwarded") == [(MEMBER, 1, "text")]
    await subscribe(site, "forwarded", "history", last=2)
    assert [author for author, _, _ in await heard(site, 2, "history")] == [site.twin, MEMBER]
    assert (await counted(site))["refused"] == 1


async def test_large_data_of_a_closed_topic_is_for_members_only(world):
    """Also not by way of an open topic in which an outsider refers to its hash."""
    site, member, outsider, _ = world
    await enter(site, "secrets", member)
    secret = "s" * 20_000
    key = blake3.blake3(secret.encode()).digest()
    await publish(site, "secrets", secret)
    await heard(site, 1, "secrets")
    while await member.request("rmb.topic.data", key) != secret.encode():
        pass  # the batch has not left yet
    assert await outsider.request("rmb.topic.data", key) == 404
    topic = await enter(site, "guesses", outsider)
    guess = Publication(1, 1, 1, None, b"", Reference(key, len(secret)))
    outsider.send(topic, outsider.signed(topic, 1, 1, [guess, text(2)]))
    assert (await site.pop("guesses"))["num"] == 2


async def test_a_flood_in_an_open_topic_costs_only_its_author(world):
    """References to data that never comes fill the author's quota. Others still get their large messages through."""
    site, member, outsider, _ = world
    flooded, closed = await enter(site, "flooded", outsider, member), await enter(site, "payroll", member)
    before = (await counted(site))["received"]
    outsider.responsive.clear()
    for batch in range(480):
        references = [Publication(1, 250 * batch + n, 1, None, b"", NOWHERE) for n in range(1, 251)]
        outsider.send(flooded, outsider.signed(flooded, 1, batch + 1, references))
    # The flood stays packed until that quota is full too. Each of these batches then pushes out about one of it.
    for batch in range(481, 481 + PACKED_BYTES_MAX // 12_000):
        outsider.send(flooded, outsider.signed(flooded, 1, batch, [text(120_000 + batch, bytes(12_000))]))
        if batch % 100 == 0:
            assert await outsider.request("rmb.topic.data", bytes(31) + b"x") == 404  # paces the sender
    await until_counted(lambda counts: counts["received"] >= before + 120_000, site)
    for name, topic in (("payroll", closed), ("flooded", flooded)):
        member.send(topic, member.signed(topic, 1, 1, [large(member, 1, b"x" * 20_000), text(2)]))
        assert [number for _, number, _ in await heard(site, 2, name)] == [1, 2]
    assert (await counted(site))["over quota"] > 0
    outsider.responsive.set()


def resident_bytes(site):
    return int(Path(f"/proc/{site.gateway.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def hostile_frames(rng, peer, topic, twins):
    def payload(life, number):
        data = hostile.blob(rng, 12_000)
        batch = [rng.choice((text(number, data), large(peer, number, data[:64]))), text(number % 1000 + 1)]
        wire = hostile.mutate_message(rng, pb.Publication.FromString(encode_batch(batch)), rng.choice((0, 0.3)))
        return peer.signed(topic, life, number, wire.SerializeToString())

    for _ in range(60):
        wire = pb.Message.FromString(codec.encode(Message(topic, hostile_body(rng, twins, payload))))
        if rng.random() < 0.1:
            hostile.mutate_message(rng, getattr(wire, wire.WhichOneof("body")))
        yield wire.SerializeToString()
    yield from [codec.encode(Message(topic, Join()))] * 8


async def test_hostile_values_in_every_message(world):
    """The gateway has no internal error, stays within its memory bounds, and keeps serving an honest twin."""
    site, member, outsider, _ = world
    closed, topic = await enter(site, "staff", member), await enter(site, "attacked", outsider)
    await site.redis.lpush(keys.SUBSCRIPTIONS, write_subscription(Subscription(None, "attacked", "kept", durable=True)))
    before = resident_bytes(site)
    for number, rng in enumerate(hostile.rounds(8), 1):
        outsider.data.clear()
        for frame in hostile.disordered(rng, list(hostile_frames(rng, outsider, topic, (site.twin, outsider.twin)))):
            outsider.send_frames([frame])
        for command in ("rmb.topic", "rmb.topic.data", "rmb.topic.direct", "rmb.topic.other"):
            request = outsider.request(command, b"\xff" + hostile.blob(rng))
            assert isinstance(await asyncio.wait_for(request, PATIENCE_S), int)
        member.send(closed, member.signed(closed, 1, number, [large(member, number, b"%20000d" % number)]))
        assert [each[:2] for each in await heard(site, 1, "staff")] == [(MEMBER, number)]
        member.data.clear()
        for name in ("attacked", "kept"):
            for entry in await site.redis.rpop(name, 10_000) or ():
                read_message(entry)
        assert resident_bytes(site) - before < 256 * 2**20
        assert outsider.largest_bytes <= 16 * 1024
    assert (await counted(site))["errors"] == 0
    assert not [line for line in site.gateway.events if line.get("level", "").lower() == "error"]
