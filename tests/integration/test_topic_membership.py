"""Who takes part in a topic, among real gateways: coming, going, coming back, and topics that are closed."""

import asyncio
import json
import os
import signal
from functools import partial

import pytest
import pytest_asyncio

from rmb_peer.commands import topic as topic_command
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gossip.membership import TOPICS_MAX
from rmb_peer.gossip.publisher import Publisher
from rmb_peer.queues import keys
from rmb_peer.queues.codec.topic_messages import Subscription, read_publication, write_subscription
from rmb_peer.sdk import Client
from tests.support.gateways import new_identity
from tests.support.processes import run_here
from tests.support.programs import network
from tests.support.services import valkey
from tests.support.topics import HTTP, LIST, counted, heard, joined, publish, subscribe, until_counted
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """The configuration of each gateway."""
    folder = tmp_path_factory.mktemp("members")
    for name in "abc":
        (folder / name).touch()
    return [folder / name for name in "abc"]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def sites(files):
    async with network(files[0].parent, *[(*HTTP, "--config", str(file)) for file in files]) as net:
        yield net.sites


async def configure(place, file, text):
    file.write_text(text)
    place.gateway.events[:] = [each for each in place.gateway.events if each["event"] != "configuration reloaded"]
    os.kill(place.gateway.pid, signal.SIGHUP)
    await place.gateway.event("configuration reloaded")


async def unsubscribe(place, topic, list_name=LIST):
    await place.redis.lpush(keys.SUBSCRIPTIONS, write_subscription(Subscription(None, topic, list_name, lives_s=0)))


async def neighbors(place, count):
    await until_counted(lambda counts: counts["neighbors"] == count, place)


async def texts(place, count, list_name=LIST):
    return [text for _, _, text in await heard(place, count, list_name)]


async def test_a_topic_is_left_with_its_last_subscription(sites):
    """The other side sees its neighbor go only then, and come back with the next subscription."""
    a, b, _ = sites
    before = (await counted(a))["neighbors"]
    await subscribe(a, "handles")
    for name in ("first", "second"):
        await subscribe(b, "handles", name)
    await unsubscribe(b, "handles", "first")
    await publish(a, "handles", "still there")
    assert await texts(b, 1, "second") == await texts(a, 1) == ["still there"]
    await neighbors(a, before + 1)
    await unsubscribe(b, "handles", "second")
    await neighbors(a, before)
    await subscribe(b, "handles", "third")
    await neighbors(a, before + 1)


async def test_a_chain_of_three(sites):
    """Each names the one before it. The ends meet through the swarm, and what the first says reaches both others."""
    a, b, c = sites
    before = (await counted(c))["neighbors"]
    await subscribe(a, "chain")
    await subscribe(b, "chain", via=(a.twin,))
    await publish(a, "chain", "0")
    assert await texts(a, 1) == await texts(b, 1) == ["0"]
    await subscribe(c, "chain", via=(b.twin,))
    await neighbors(c, before + 2)
    await publish(a, "chain", "1", "2")
    for place in sites:
        assert await texts(place, 2) == ["1", "2"]


async def test_a_speaker_that_ends_leaves_the_listener(sites):
    """Both use one gateway."""
    a, b, _ = sites
    async with Client(a.store.url) as client, client.topic("halves") as listener:
        speaker = client.topic("halves")
        assert await speaker.say_all([b"mine"] * 300) == list(range(1, 301))
        await speaker.close()
        await publish(b, "halves", "theirs")
        messages = aiter(listener)
        assert [(await anext(messages)).payload for _ in range(301)] == [b"mine"] * 300 + [b"theirs"]


async def test_who_was_killed_comes_back_and_catches_up(sites):
    """It is heard again, and a subscription gets more batches than a newcomer would."""
    a, b, c = sites
    for place in sites:
        await subscribe(place, "back")
    await joined(*sites, topic="back")
    await b.gateway.kill()
    said = [str(number).ljust(8000) for number in range(300)]
    await publish(a, "back", *said)
    assert await texts(a, 300) == await texts(c, 300) == said
    await b.gateway.start()
    assert await texts(b, 300) == said
    await joined(*sites, topic="back")


async def test_a_ticket(sites, files, tmp_path):
    """Its holders hear each other, large data too; a new ticket shuts out who does not get it."""
    a, b, c = sites
    tickets = tmp_path / "tickets"
    for members in (sites, (a, b)):
        assert (await run_here(topic_command.main, "ticket", "payroll", "--out", str(tickets))).code == 0
        for place, file in zip(members, files, strict=False):
            await configure(place, file, f'topic-ticket-file = "{tickets}"')
            await (subscribe(place, "payroll") if members is sites else assert_warned(place, "ticket"))
            await until(partial(place.redis.hexists, keys.TOPIC_GAPS, "payroll"))
        await joined(*members, topic="payroll")
    await assert_outside(c, a, b, "payroll")
    await configure(c, files[2], "")
    await assert_warned(c, "ticket")
    await assert_outside(c, a, b, "payroll")
    assert tickets.stat().st_mode & 0o777 == 0o600


@pytest.mark.ci_rows("reload")
@pytest.mark.parametrize("how", ["reload", "restart"])
async def test_a_ticket_that_is_given_up_reveals_nothing(sites, files, tmp_path, how):
    """What waits for the ticket's holders becomes a dead letter, and subscribers learn of the change."""
    a, _, c = sites
    tickets = tmp_path / "tickets"
    assert (await run_here(topic_command.main, "ticket", how, "--out", str(tickets))).code == 0
    await configure(c, files[2], f'topic-ticket-file = "{tickets}"')
    for place in (a, c):
        await subscribe(place, how, how)
    await publish(c, how, "secret")
    assert await texts(c, 1, how) == ["secret"]
    await until(lambda: c.redis.hexists(keys.TOPIC_GAPS, how))
    await c.redis.delete(keys.DEAD)
    if how == "reload":
        await configure(c, files[2], "")
    else:
        await c.gateway.kill()
        files[2].write_text("")
        await c.gateway.start()
    await publish(c, how, "open", via=(a.twin,))
    while not (first := await a.pop(how))["dat"]:
        pass
    assert first["num"] == 2
    assert any(entry["err"] for entry in await c.pop_all(2, how))
    letters = await until(lambda: c.redis.xrange(keys.DEAD))
    requests = [read_publication(letter[b"raw"]) for _, letter in letters]
    assert [request.data for request in requests if request.topic == how] == [b"secret"]


@pytest.mark.release
async def test_a_durable_subscription_that_waited_for_the_gateway_is_warned(sites):
    """One with a reference learns from its confirmation when it began, and a renewal has missed nothing."""
    _, b, _ = sites
    await subscribe(b, "early", "renewed", durable=True)
    await b.gateway.kill()
    for reference, name in [(None, "renewed"), ("begun", "confirmed"), (None, "waited")]:
        wants = Subscription(reference, "early", name, durable=True)
        await b.redis.lpush(keys.SUBSCRIPTIONS, write_subscription(wants))
    await publish(b, "early", "own")
    await b.gateway.start()
    await assert_warned(b, "was stopped", "waited")
    assert (await b.pop("confirmed"))["err"] is None
    for name in ("renewed", "confirmed", "waited"):
        assert await texts(b, 1, name) == ["own"]
    await b.redis.lpush(keys.SUBSCRIPTIONS, write_subscription(wants._replace(list_name="later")))
    await subscribe(b, "early", "last")
    assert not await b.redis.exists("renewed", "confirmed", "later")


async def test_a_subscription_is_not_warned_while_a_ready_gateway_loads_its_topics(sites, tmp_path, monkeypatch):
    async def subscribe_meanwhile(publisher):
        for reference, name in [(None, "meanwhile"), ("begun", "last")]:
            await redis.lpush(keys.SUBSCRIPTIONS, write_subscription(Subscription(reference, "t", name, durable=True)))

    monkeypatch.setattr(Publisher, "recall", subscribe_meanwhile)
    async with valkey(tmp_path, port=0) as (store, redis), asyncio.TaskGroup() as tasks:
        relay = (await sites[0].redis.hget(keys.STATUS, "relays")).decode()
        gateway = Gateway(GatewayConfig(key_type="ed25519", redis=store.url, relay=(relay,)), new_identity())
        tasks.create_task(gateway.run())
        await until(lambda: redis.exists("last"))
        gateway.stop()
        assert not await redis.exists("meanwhile")


@pytest.mark.release
async def test_publishing_to_many_topics_leaves_room_for_subscriptions(tmp_path):
    async with network(tmp_path, ()) as net:
        (place,) = net.sites
        names = (json.dumps({"top": str(number), "json": 1, "ret": "receipts"}) for number in range(TOPICS_MAX))
        await place.redis.lpush(keys.PUBLICATIONS, *names)
        await place.pop_all(TOPICS_MAX, "receipts")
        await subscribe(place, "alarm")


async def assert_warned(place, text, list_name=LIST):
    error = (await place.pop(list_name))["err"]
    assert (error["code"], text in error["message"]) == (410, True)


async def test_a_list(sites, files):
    """It also holds for somebody who is a neighbor already."""
    a, b, c = sites
    for place in sites:
        await subscribe(place, "the board")
    await joined(*sites, topic="the board")
    for place, file in zip((a, b), files, strict=False):
        await configure(place, file, f'{file.read_text()}\n[topic-members]\n"the board" = [{a.twin}, {b.twin}]')
    await assert_outside(c, a, b, "the board")
    await until_counted(lambda counts: counts["refused"], a, b)


async def assert_outside(outsider, a, b, topic):
    """Nothing crosses, in the time in which all three join an open topic and hear each other there."""
    await publish(outsider, topic, "let me in", via=(a.twin, b.twin))
    await publish(a, topic, "secret", "s" * 2**20)
    assert await texts(a, 2) == await texts(b, 2) == ["secret", "s" * 2**20]
    assert await texts(outsider, 1) == ["let me in"]
    another = os.urandom(8).hex()
    for place in (a, b, outsider):
        await subscribe(place, another)
    await joined(a, b, outsider, topic=another)


@pytest.mark.release
async def test_say_warns_if_the_site_is_shut_out(sites, files):
    a = sites[0]
    await configure(a, files[0], 'deny = ["*:rmb.topic"]')
    try:
        said = await run_here(topic_command.main, "say", "unheard", "hello", "--redis", a.store.url)
    finally:
        await configure(a, files[0], "")
    assert said.code == 0
    assert "narrow the `deny` rule" in said.err
