"""Topics among real gateways: one message to everybody who listens, whatever is killed."""

import asyncio
import json
import os
import re
import signal
import sys
import time
from pathlib import Path

import pytest
from aiohttp import ClientSession

from rmb_peer.commands import status as status_command
from rmb_peer.commands import topic
from rmb_peer.queues import keys
from rmb_peer.queues.codec.topic_messages import NewPublication, Subscription, write_publication, write_subscription
from rmb_peer.sdk import Client, GatewayError
from tests.support.processes import background, run_here, start_peer
from tests.support.programs import Network, payload
from tests.support.shared_network import shared_network, tidy_network
from tests.support.topics import HTTP, LIST, counted, heard, joined, lists_for, publish, subscribe, until_counted
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network(
    ("--http", "127.0.0.1:0"), ("--key-type", "ed25519", *HTTP), (), protocols=("rmb.2", "rmb.2", "rmb.1")
)
net = tidy_network()


@pytest.mark.smoke
async def test_everybody_hears_everybody(net: Network) -> None:
    """Gateways of one relay find each other; each author's messages come in order, numbered from 1."""
    for place in net.sites:
        await subscribe(place, "news")
    await joined(*net.sites, topic="news")
    texts = [f"line {number}" for number in range(100)]
    for place in net.sites:
        await publish(place, "news", *texts)
    for place in net.sites:
        messages = await heard(place, 300)
        for author in net.sites:
            mine = [(number, text) for twin, number, text in messages if twin == author.twin]
            assert mine == list(enumerate(texts, 2))


async def test_the_sender_hears_how_it_ended(net: Network) -> None:
    """A number when it is on its way, or what was wrong."""
    a = net.sites[0]
    good = write_publication(NewPublication("my-ref", "talk", b"x", None, "my-ret"))
    await a.redis.lpush(keys.PUBLICATIONS, good)
    answer = await a.pop()
    assert (answer["ref"], answer["src"], answer["num"], answer["err"]) == ("my-ref", str(a.twin), 1, None)
    await a.redis.lpush(keys.PUBLICATIONS, b'{"ver":1,"ref":"my-ref","top":"talk","dat":"!","ret":"my-ret"}')
    answer = await a.pop()
    assert (answer["ref"], answer["err"]["code"]) == ("my-ref", 400)
    assert "`dat` is not standard base64" in answer["err"]["message"]


async def test_who_comes_late(net: Network) -> None:
    """Earlier messages come first if wanted, otherwise none; only those of chosen authors."""
    a, b, c = net.sites
    await subscribe(a, "late")
    await subscribe(b, "late")
    await joined(a, b, topic="late")
    await publish(a, "late", "1", "2", "3")
    await publish(b, "late", "4")
    for place in (a, b):  # a message that is still on its way would be new to c, not earlier
        assert len(await heard(place, 4)) == 4
    await subscribe(c, "late", "last", last=2, authors=frozenset((a.twin,)))
    await subscribe(c, "late", "none")
    assert [text for _, _, text in await heard(c, 2, "last")] == ["2", "3"]
    await publish(b, "late", "5")
    await publish(a, "late", "6")
    assert [text for _, _, text in await heard(c, 1, "last")] == ["6"]
    assert {text for _, _, text in await heard(c, 2, "none")} == {"5", "6"}


async def test_an_author_that_is_killed(net: Network) -> None:
    """What its programs pushed comes once to everybody, also what it had just taken."""
    a, b, c = net.sites
    for place in net.sites:
        await subscribe(place, "killed")
    await joined(*net.sites, topic="killed")
    texts = [str(number) for number in range(600)]
    for start in range(0, 600, 100):
        await publish(a, "killed", *texts[start : start + 100])
        if start == 200:
            await asyncio.sleep(0.02)
            await a.gateway.kill()
            await a.gateway.start()
    for place in (b, c, a):
        assert [(number, text) for _, number, text in await heard(place, 600)] == list(enumerate(texts, 2))


async def test_a_durable_subscription(net: Network) -> None:
    """What was said while its gateway did not run comes when it is back."""
    a, b, c = net.sites
    for place in net.sites:
        await subscribe(place, "durable", durable=True)
    await joined(*net.sites, topic="durable")
    await b.gateway.stop()
    await publish(a, "durable", *"123")
    assert len(await heard(c, 3)) == 3
    await b.gateway.start()
    await publish(c, "durable", "4")
    assert sorted(text for _, _, text in await heard(b, 4)) == list("1234")


async def test_who_does_not_read(net: Network) -> None:
    """A full list gets nothing more; its program is told which messages it has missed."""
    a, b, _ = net.sites
    await subscribe(a, "slow")
    await subscribe(b, "slow")
    await joined(a, b, topic="slow")
    await b.redis.lpush(LIST, *["{}"] * keys.LIST_ENTRIES_MAX)
    await b.redis.hdel(keys.TOPIC_READ_PREFIX + LIST, "reader")  # as if `joined` had read it long ago
    before = (await counted(b))["not delivered"]
    await publish(a, "slow", *"abc")
    assert len(await heard(a, 3)) == 3
    await until_counted(lambda counts: counts["not delivered"] == before + 3, b)
    await b.redis.delete(LIST)
    told = await b.pop(LIST)
    assert (told["src"], told["num"], told["dat"], told["missed"]) == (str(a.twin), 4, None, [2, 4])
    await publish(a, "slow", "d")
    message = await b.pop(LIST)
    assert (payload(message), message["missed"]) == (b"d", None)
    assert await heard(a, 1) == [(a.twin, 5, "d")]


async def test_the_end_of_a_subscription(net: Network) -> None:
    """`exp` 0 ends it."""
    a = net.sites[0]
    await subscribe(a, "end", "other")
    await a.redis.lpush(keys.SUBSCRIPTIONS, b'{"ver":1,"top":"end","ret":"other","exp":0}')
    await subscribe(a, "end")  # subscriptions are in order with each other, but not with publications
    await publish(a, "end", "x")
    assert len(await heard(a, 1)) == 1
    assert await a.redis.llen("other") == 0


async def test_a_named_subscription_outlasts_its_program(net: Network) -> None:
    """Messages wait for it, a failed one comes again, and a full list does not prevent the start."""
    a = net.sites[0]
    client, name = Client(a.store.url), "rmb-call.topic.till:prices"
    async with client.topic("prices", subscription="till") as first:
        await first.say_all([1, 2])
        assert (await anext(aiter(first))).number == 1
    await publish(a, "prices", "three")
    await until(lambda: a.redis.lindex(name, 1))
    await a.redis.lpush(name, *[await a.redis.lindex(name, 0)] * keys.LIST_ENTRIES_MAX)
    with pytest.raises(RuntimeError):
        async with client.topic("prices", subscription="till") as second:
            raise RuntimeError(await anext(aiter(second)))
    async with client.topic("prices", subscription="till", last=5) as third:
        assert [(await anext(aiter(third))).number for _ in range(2)] == [2, 3]
        await third.unsubscribe()

    async def has_ended() -> bool:
        return not await lists_for(a, "prices")

    await until(has_ended)
    assert not await a.redis.exists(name)
    await client.topic("x" * 255, subscription="y" * 64).close()
    with pytest.raises(ValueError, match="name"):
        client.topic("prices", subscription="a:b")


async def test_the_sdk(net: Network) -> None:
    """Who listens hears others and itself; afterwards nothing is left behind."""
    a, b, _ = net.sites
    async for name in a.redis.scan_iter("rmb-call.*"):  # of earlier tests
        await a.redis.delete(name)
    async with Client(a.store.url) as one, Client(b.store.url) as two:
        async with one.topic("sdk") as here, two.topic("sdk", authors=[a.twin]) as there:
            await two.topic("other").close()
            assert await there.say({"not": "for itself"}) == 1
            assert [await here.say(text) for text in ("x", b"y")] == [1, 2]
            heard = [await anext(messages) for messages in [aiter(there)] for _ in range(2)]
            assert [(each.twin, each.number, each.payload) for each in heard] == [
                (a.twin, 1, b'"x"'),
                (a.twin, 2, b"y"),
            ]
            assert (heard[0].json(), heard[1].text(), len(heard[1].missed)) == ("x", "y", 0)
            with pytest.raises(GatewayError, match="at most") as refused:
                await here.say(bytes(2**21))
            assert refused.value.code == 413
        with pytest.raises(ValueError, match="name"):
            one.topic("")
    async with asyncio.timeout(PATIENCE_S):
        while await lists_for(a, "sdk") or [name async for name in a.redis.scan_iter("rmb-call.*")]:
            await asyncio.sleep(0.05)


async def test_ctrl_c_ends_a_listener_whose_pipe_is_full(net: Network) -> None:
    a = net.sites[0]
    ours, theirs = os.pipe()
    with os.fdopen(ours, "rb"), os.fdopen(theirs, "wb"):
        os.set_blocking(theirs, False)
        os.write(theirs, bytes(2**21))
        os.set_blocking(theirs, True)
        process = await start_peer("topic", "listen", "paused", "--redis", a.store.url, stdout=theirs)
        async with background(process), asyncio.timeout(PATIENCE_S):
            await until(lambda: lists_for(a, "paused"))
            await publish(a, "paused", "line")
            threads = Path(f"/proc/{process.pid}/task")
            await until(lambda: any("pipe_write" in path.read_text() for path in threads.glob("*/wchan")))
            process.send_signal(signal.SIGINT)
            assert await process.wait() == 130


async def test_the_command(net: Network) -> None:
    """Type a line on one machine and see it on another."""
    a, b, _ = net.sites
    command = (sys.executable, "-m", "rmb_peer", "topic", "listen", "lines", "--count", "2", "--redis", b.store.url)
    listening = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    async with background(listening):
        await until(lambda: lists_for(b, "lines"))
        for text in ("first", '{"second": 2}'):
            said = await run_here(topic.main, "say", "lines", text, "--redis", a.store.url)
            assert (said.code, said.err) == (0, "")
        async with asyncio.timeout(PATIENCE_S):
            out, _ = await listening.communicate()
    assert out.decode() == f'{a.twin}\tfirst\n{a.twin}\t{{"second":2}}\n'
    late = await run_here(
        topic.main, "listen", "lines", "--last", "1", "--count", "1", "--json", "--redis", a.store.url
    )
    assert json.loads(late.out)["payload"] == {"second": 2}
    await subscribe(b, "lines")
    async with asyncio.timeout(PATIENCE_S):  # the status is written every few seconds
        while (peers := await run_here(topic.main, "peers", "lines", "--redis", a.store.url)).code:
            await asyncio.sleep(0.2)
    assert peers.out.decode().splitlines()[1].split()[:2] == ["lines", str(b.twin)]
    status = await run_here(status_command.main, "--redis", a.store.url)
    assert re.search(r"topics: .*\d+ published", status.out.decode())


async def test_large_data(net: Network) -> None:
    """Up to 1 MiB; the next message of the author waits for it."""
    for place in net.sites:
        await subscribe(place, "large")
    await joined(*net.sites, topic="large")
    texts = ["x" * 2**20, "small", "y" * 13_000]
    await publish(net.sites[0], "large", *texts)
    for place in net.sites:
        assert [text for _, _, text in await heard(place, 3)] == texts
    await subscribe(net.sites[1], "large", "late", last=3)
    assert [text for _, _, text in await heard(net.sites[1], 3, "late")] == texts


async def test_many_topics_at_once(net: Network) -> None:
    """They share links and nothing else."""
    names = [f"many {number}" for number in range(20)]
    for place in net.sites:
        await asyncio.gather(*(subscribe(place, name, name) for name in names))
    for name in names:
        await publish(net.sites[0], name, name, "second")
    for place in net.sites:
        for name in names:
            assert [text for _, _, text in await heard(place, 2, name)] == [name, "second"]


async def test_metrics(net: Network) -> None:
    """What an operator watches: topics, neighbors, what was said, what was missed."""
    a = net.sites[0]
    await subscribe(a, "metrics")
    await publish(a, "metrics", "x")
    await heard(a, 1)
    address = next(each["address"] for each in a.gateway.events if each["event"] == "http listening")
    async with ClientSession() as session, session.get(f"http://{address}/metrics") as answer:
        lines = dict(line.rsplit(" ", 1) for line in (await answer.text()).splitlines() if line.startswith("rmb_"))
    assert float(lines['rmb_gateway_topics{what="all"}']) >= 1
    assert float(lines['rmb_gateway_topic_messages_total{event="published"}']) >= 1
    journaled = float(lines['rmb_gateway_messages_total{event="sealed"}'])
    assert journaled < 20, "only large data is noted in the journal"
    assert {f'rmb_gateway_topic_messages_total{{event="{name}"}}' for name in ("duplicates", "missed")} <= set(lines)


async def test_a_flush_under_a_running_gateway(net: Network) -> None:
    """Subscriptions and numbers are written again, and the list learns what it has lost."""
    a = net.sites[2]
    await subscribe(a, "flush")
    await publish(a, "flush", "1", "2")
    assert len(await heard(a, 1)) == 1
    assert await a.redis.blmove(LIST, LIST, 30, "RIGHT", "RIGHT"), "the second message is in the list, to be lost"
    await a.redis.flushall()
    notice, gap = await a.pop_all(2, LIST)
    while gap["top"] != "flush" or not gap["num"]:  # the list has subscriptions of other tests
        gap = await a.pop(LIST)
    assert (notice["err"]["code"], gap["missed"][0]) == (410, 1)
    assert await lists_for(a, "flush") == [LIST]
    assert (await a.redis.hget(keys.TOPIC_NUMBERS, "flush")).split()[1] == b"2"


async def test_an_expired_subscription(net: Network) -> None:
    """Its list is told, and learns what it missed when it subscribes again."""
    a = net.sites[0]
    await subscribe(a, "expired", "short")
    await publish(a, "expired", "1")
    assert len(await heard(a, 1, "short")) == 1
    last_renewal = Subscription(None, "expired", "short", lives_s=1)
    await a.redis.lpush(keys.SUBSCRIPTIONS, write_subscription(last_renewal))
    assert (await a.pop("short"))["err"]["code"] == 410
    await subscribe(a, "expired", "witness")
    await publish(a, "expired", "2")
    await heard(a, 1, "witness")
    await subscribe(a, "expired", "short")
    await publish(a, "expired", "3")
    assert (await a.pop("short"))["missed"] == [2, 2]


@pytest.mark.release
async def test_an_author_whose_store_went_back(net: Network) -> None:
    """It reuses numbers, which are delivered and marked; a neighbor's digest restores its incarnation."""
    a, b, _ = net.sites
    await subscribe(b, "back", "back")
    await a.gateway.stop()
    await a.redis.set(keys.TOPIC_INCARNATION, future := int(time.time() + 365 * 86400) * 1000)
    await a.gateway.start()
    await publish(a, "back", "1", "2", "3")
    assert len(await heard(b, 3, "back")) == 3
    await a.gateway.stop()
    epoch = (await a.redis.hget(keys.TOPIC_NUMBERS, "back")).split()[0]
    await a.redis.hset(keys.TOPIC_NUMBERS, "back", epoch + b" 1")
    await a.redis.delete(keys.TOPIC_OUTBOX, keys.TOPIC_INCARNATION)
    await a.gateway.start()
    await publish(a, "back", "new")
    entry = await b.pop("back")
    assert (entry["num"], payload(entry), entry["restarted"]) == (2, b"new", True)
    await a.gateway.event("a neighbor has seen later messages of this gateway; its clock or Redis may have gone back")
    await publish(a, "back", "next")
    assert (await b.pop("back")).get("restarted") is None
    assert int(await a.redis.get(keys.TOPIC_INCARNATION)) > future


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("restarts_after_copy", [False, True])
async def test_own_subscriber_is_told_of_a_rollback_during_a_restart(net: Network, restarts_after_copy: bool) -> None:
    """The gateway's unread messages vanish with the rollback. A crash alone reports nothing."""
    a, b, _ = net.sites
    name = f"own {restarts_after_copy}"
    for place in (a, b):
        await subscribe(place, name, name)
    await publish(a, name, "1")
    await heard(b, 1, name)
    await a.gateway.kill()
    await a.gateway.start()
    await publish(b, name, "neighbors again")
    await heard(b, 1, name)
    await heard(a, 2, name)

    async def has_resent() -> bool:
        run, _ = max(json.loads(await a.redis.hget(keys.TOPIC_BATCHES, name)))
        return b"%d" % run in (await b.redis.hget(keys.TOPIC_GAPS, name) or b"")

    await until(has_resent)  # or "2" may share a batch with the resent "1", and its loss is then a known limit
    copy = {key: await a.redis.dump(key) for key in await a.redis.keys("rmb:topics:*")}
    if restarts_after_copy:
        await a.gateway.stop()
        await a.gateway.start()
    await publish(a, name, "2")
    await heard(b, 1, name)
    assert await heard(a, 1, name) == [(a.twin, 2, "2")]

    await a.gateway.kill()
    await a.redis.delete(*await a.redis.keys("rmb:topics:*"))
    for key, value in copy.items():
        await a.redis.restore(key, 0, value)
    await a.gateway.start()
    assert (await a.pop(name))["err"]["code"] == 410


async def test_own_outbox_is_not_delivered_again_after_many_restarts(net: Network) -> None:
    """The list no longer remembers the run of a stored publication, and the clock of that run was ahead."""
    a = net.sites[0]
    await subscribe(a, "replay", "replay")
    await publish(a, "replay", "1")
    entry = await a.pop("replay")
    await a.gateway.kill()
    given, author = keys.TOPIC_READ_PREFIX + "replay", f"{a.twin} replay"
    await a.redis.hset(given, f"runs {author}", b"%s %d 1" % (await a.redis.hget(given, author), entry["run"] + 1))
    await a.gateway.start()
    await publish(a, "replay", "2")
    assert await heard(a, 1, "replay") == [(a.twin, 2, "2")]


async def test_an_overlong_line_is_skipped(net: Network, tmp_path: Path) -> None:
    """It is reported, and later lines are published."""
    a = net.sites[0]
    await subscribe(a, "long", "long")
    (tmp_path / "in").write_bytes(b"before\n" + b"x" * 3_000_000 + b"\nafter\n")
    command = (sys.executable, "-m", "rmb_peer", "topic", "say", "long", "-", "--redis", a.store.url)
    with (tmp_path / "in").open() as lines:
        saying = await asyncio.create_subprocess_exec(*command, stdin=lines, stderr=asyncio.subprocess.PIPE)
    _, errors = await saying.communicate()
    assert (saying.returncode, b"line 2 is skipped" in errors) == (1, True)
    assert [text for _, _, text in await heard(a, 2, "long")] == ["before", "after"]


@pytest.mark.release
async def test_a_long_outage_is_reported(net: Network) -> None:
    """The stored times are moved back by an hour. The subscription continues after the notice."""
    a = net.sites[0]
    await subscribe(a, "outage", "outage")
    await until(lambda: a.redis.hexists(keys.TOPIC_GAPS, "outage"))
    await a.gateway.kill()
    for key, name, index in (
        (keys.TOPIC_GAPS, "outage", 1),
        (keys.TOPIC_SUBSCRIBERS, '["outage","outage"]', "since_s"),
    ):
        stored = json.loads(await a.redis.hget(key, name))
        stored[index] -= 3600
        await a.redis.hset(key, name, json.dumps(stored))
    await a.gateway.start()
    assert (await a.pop("outage"))["err"]["code"] == 410
    await publish(a, "outage", "1")
    assert await heard(a, 1, "outage") == [(a.twin, 1, "1")]
