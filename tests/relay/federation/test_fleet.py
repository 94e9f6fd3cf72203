"""Two and three of our relays, each with its own store: nothing is lost and order is kept while they come and go."""

import asyncio
import time
from contextlib import AsyncExitStack
from pathlib import Path

import orjson
import pytest

from relay.commands.federation import main
from relay.mailboxes.retention import Retention
from tests.support.federation import nodes
from tests.support.ports import CLOSED, CLOSED_2, reserve
from tests.support.relay import receive, receive_error, request, response, send
from tests.support.rmb_rs_relay import Whim, rmb_rs_relay
from tests.support.waiting import until


@pytest.mark.slow
async def test_a_request_and_its_answer(tmp_path: Path) -> None:
    """Across two relays, both ways, also to a session; and a `fail-fast` to somebody who is away."""
    async with nodes(tmp_path, 2) as [a, b]:
        a.directory.add(7, relays=(a.name,))
        a.directory.add(9, relays=(b.name,))
        async with a.client(7) as asker:
            await send(asker, request(7, "9:js", "away", tags="fail-fast"))
            error = (await receive(asker)).error.message
            assert error == "remote relay rejected permanently: destination offline"
            async with b.client(9, "js") as answerer:
                await send(asker, request(7, "9:js", "q"))
                asked = await receive(answerer)
                assert (asked.uid, asked.source.twin) == ("q", 7)
                await send(answerer, response("9:js", 7, "q"))
                assert (await receive(asker)).WhichOneof("message") == "response"


@pytest.mark.slow
async def test_a_relay_down_and_back(tmp_path: Path) -> None:
    """What is sent meanwhile arrives in order; a third relay is not affected; the pause is kept over a restart."""
    async with nodes(tmp_path, 3) as [a, b, c]:
        a.directory.add(7, relays=(a.name,))
        a.directory.add(9, relays=(b.name,))
        a.directory.add(10, relays=(c.name,))
        async with a.client(7) as sender, c.client(10) as other:
            await b.down()
            for number in range(150):
                await send(sender, request(7, 9, str(number)))
            await send(sender, request(7, 10, "other"))
            assert (await receive(other)).uid == "other"
            await until(lambda: a.fails(b.name) >= 3)
        await a.down()
        await a.start()
        await until(lambda: a.waits_for(b.name) == 150)
        assert a.metric(f'relay_federation_open{{relay="{b.name}"}}') == 1
        await b.start()
        async with b.client(9) as receiver:
            assert [(await receive(receiver)).uid for _ in range(150)] == [str(number) for number in range(150)]
        await until(lambda: a.waiting_is(b.name, 0))


@pytest.mark.slow
async def test_killed_in_the_middle(tmp_path: Path) -> None:
    """Another process on the store goes on where one died: everything arrives in order, and what had no end in the
    store comes again."""
    async with nodes(tmp_path, 1, lease_ms=500) as [node], rmb_rs_relay() as far:
        node.directory.add(7, relays=(node.name,))
        node.directory.add(9, relays=(far.name,))
        await node.stop()
        expected = [str(number) for number in range(40)]
        async with node.dying() as first:
            assert first.door is not None
            far.gate.clear()
            async with first.client(7) as sender:
                for uid in expected:
                    await send(sender, request(7, 9, uid))
                await until(lambda: node.waiting_is(far.name, 40))
                await until(lambda: far.posts)
            first.door.cut()
            far.gate.set()
            await until(lambda: far.received)
            async with node.another_process():
                await until(lambda: node.waiting_is(far.name, 0))
        assert list(dict.fromkeys(far.uids)) == expected
        assert len(far.uids) <= 2 * 40


@pytest.mark.slow
async def test_two_processes_on_one_store(tmp_path: Path) -> None:
    """One empties the outbox, whichever puts something in; when it stops, the other does at once."""
    async with nodes(tmp_path, 1, lease_ms=60_000) as [node], rmb_rs_relay() as far:
        node.directory.add(7, relays=(node.name,))
        node.directory.add(9, relays=(far.name,))
        async with node.another_process() as second:
            async with second.client(7) as sender:
                await send(sender, request(7, 9, "first"))
                await until(lambda: far.uids == ["first"])
                owner = await node.lease(far.name)
            async with node.client(7) as sender:
                for number in range(30):
                    await send(sender, request(7, 9, str(number)))
                await until(lambda: len(far.received) == 31)
            assert await node.lease(far.name) == owner is not None
        async with node.client(7) as sender:
            await send(sender, request(7, 9, "last"))
            await until(lambda: far.uids[-1] == "last")
        assert far.uids == ["first", *map(str, range(30)), "last"]


@pytest.mark.slow
async def test_a_crowd_and_a_slow_relay(tmp_path: Path) -> None:
    """Each relay gets what is for it at its own pace."""
    async with nodes(tmp_path, 2) as [a, b], rmb_rs_relay() as slow:
        a.directory.add(7, relays=(a.name,))
        a.directory.add(9, relays=(b.name,))
        a.directory.add(10, relays=(slow.name,))
        slow.whim = Whim(hang=True)
        async with a.client(7) as sender, b.client(9) as receiver:
            for number in range(50):
                await send(sender, request(7, 10, f"slow{number}"))
                await send(sender, request(7, 9, str(number)))
            assert [(await receive(receiver)).uid for _ in range(50)] == [str(number) for number in range(50)]
            slow.whim = None
            slow.release()
            await until(lambda: slow.uids == [f"slow{number}" for number in range(50)])


@pytest.mark.slow
async def test_limits(tmp_path: Path) -> None:
    """At the limit and one over: of one relay by count, and of all that have never answered; the text names it and says
    when to try again."""
    async with nodes(tmp_path, 1, entries_max=5, all_entries_max=16, retry_s_first=60, retry_s_max=60) as [node]:
        await node.stop()
        await node.start(retention=Retention(sender_share=100))
        node.directory.add(7, relays=(node.name,))
        async with node.client(7) as sender:

            async def fill(twin: int, relay: str, count: int) -> None:
                node.directory.add(twin, relays=(relay,))
                for number in range(count):
                    await send(sender, request(7, twin, f"{twin}-{number}"))
                await until(lambda: node.waiting_is(relay, count))
                await until(lambda: node.waits_for(relay) == count)

            await fill(9, f"localhost:{CLOSED}", 5)
            await send(sender, request(7, 9, "over"))
            full = f"outbox for relay localhost:{CLOSED} is full: 5 messages wait; try again in 5 s"
            assert await receive_error(sender) == full
            await fill(10, f"localhost:{CLOSED_2}", 3)
            await send(sender, request(7, 10, "over all"))
            full = "too much waits for relays that have never answered; try again in 5 s"
            assert await receive_error(sender) == full


@pytest.mark.slow
async def test_strangers_cannot_name_any_number_of_relays(tmp_path: Path) -> None:
    """Nor make this relay remember them."""
    async with nodes(tmp_path, 1, remotes_max=2, retry_s_first=60, retry_s_max=60) as [node]:
        await node.stop()
        await node.start(retention=Retention(sender_share=100))
        node.directory.add(7, relays=(node.name,))
        async with node.client(7) as sender:
            for number, port in enumerate((CLOSED, CLOSED_2), 1):
                node.directory.add(8 + number, relays=(f"localhost:{port}",))
                await send(sender, request(7, 8 + number))
                await until(lambda count=number: len(node.statuses()) == count)  # type: ignore[misc]
            node.directory.add(20, relays=(f"localhost:{reserve()}",))
            await send(sender, request(7, 20))
            assert await receive_error(sender) == (
                "messages wait for 2 relays already that have never answered; try again in 5 s"
            )
            await send(sender, request(7, 9))
            await until(lambda: node.waiting_is(f"localhost:{CLOSED}", 2))


@pytest.mark.slow
async def test_a_stranger_cannot_stop_all_traffic(tmp_path: Path) -> None:
    """Records with made-up relays, and messages that live a week: a friend's message goes on to a real relay, and what
    is for nobody is given up within minutes."""
    limits = {"entries_max": 8, "all_entries_max": 200, "remotes_max": 8}
    async with nodes(tmp_path, 1, **limits, retry_s_first=60, retry_s_max=60) as [node], rmb_rs_relay() as far:
        for twin in (7, 8):
            node.directory.add(twin, relays=(node.name,))
        names = [f"localhost:{reserve()}" for _ in range(9)]
        for number, name in enumerate(names, 1):
            node.directory.add(100 + number, relays=(name,))
        node.directory.add(9, relays=(far.name,))
        async with node.client(7) as stranger, node.client(8) as friend:
            texts = set()
            for number in range(1, 10):
                for _ in range(8):
                    envelope = request(7, 100 + number)
                    envelope.expiration = 7 * 24 * 3600
                    await send(stranger, envelope)
            for _ in range(72 - 4):  # two relays, and two messages for each
                texts.add((await receive_error(stranger)).partition(";")[0].partition(", above")[0])
            assert texts == {
                "too much of yours waits for other relays",
                "your messages are for too many relays that have never answered",
            }
            # Order is kept per destination only, so any two of the relays may have come first.
            outboxes = [await node.store.xrange(f"relay.outbox:{{{name}}}") for name in names]
            assert [len(outbox) for outbox in outboxes if outbox] == [2, 2]
            assert max(int(fields[b"x"]) for outbox in outboxes for _, fields in outbox) <= time.time() + 15 * 60
            await send(friend, request(8, 9, "hello"))
            await until(lambda: far.uids == ["hello"])


@pytest.mark.slow
async def test_a_stranger_cannot_fill_the_outboxes_with_slow_relays_of_his_own(tmp_path: Path) -> None:
    """They have answered and never fail, so they look like any other."""
    async with AsyncExitStack() as stack:
        *his, other = [await stack.enter_async_context(rmb_rs_relay()) for _ in range(5)]
        [node] = await stack.enter_async_context(nodes(tmp_path, 1, entries_max=8, all_entries_max=32))
        for twin, relay in enumerate([node, node, other, *his], 7):
            node.directory.add(twin, relays=(relay.name,))
        async with node.client(7, max_queue=None) as stranger, node.client(8) as friend:
            for twin, far in enumerate(his, 10):
                await send(stranger, request(7, twin))
                await until(lambda far=far: node.app.federation.relays.takes(far.name))
                far.gate.clear()
                stack.callback(far.gate.set)
            for number in range(40):
                await send(stranger, request(7, 10 + number % 4, str(number)))
                await (await stranger.ping())
            assert (await receive_error(stranger)).startswith("too much of yours waits for other relays")
            await send(friend, request(8, 9, "hello"))
            await until(lambda: other.uids == ["hello"])


@pytest.mark.slow
async def test_pause_resume_retry_drain(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """What the operator says on the store is done by the relay that runs on it."""

    async def command(*words: str) -> int:
        return await asyncio.to_thread(main, [words[0], "--data", str(tmp_path / "store0"), *words[1:]])

    async with nodes(tmp_path, 1) as [node], rmb_rs_relay() as far, rmb_rs_relay() as other:
        node.directory.add(7, relays=(node.name,))
        node.directory.add(9, relays=(far.name,))
        node.directory.add(10, relays=(far.name,))
        async with node.client(7) as sender:
            assert await command("pause", far.name) == 0
            await until(lambda: far.name in node.statuses())
            for twin in (9, 10):
                await send(sender, request(7, twin, str(twin)))
            await until(lambda: node.waiting_is(far.name, 2))
            await until(lambda: node.waits_for(far.name) == 2)
            assert far.posts == 0
            assert await command("list", "--json") == 0
            [row] = orjson.loads(capsys.readouterr().out.splitlines()[-1])
            assert (row["relay"], row["waiting"], row["state"]) == (far.name, 2, "paused")
            node.directory.add(9, relays=(far.name, other.name))
            assert await command("drain", far.name) == 0
            error = await receive(sender)
            text = f"relay {far.name} was given up by the operator of the sender's relay"
            assert (error.uid, error.error.message) == ("10", text)
            await until(lambda: other.uids == ["9"])
            await send(sender, request(7, 10, "later"))
            await until(lambda: node.waiting_is(far.name, 1))
            far.whims.append(Whim(503, headers={"Retry-After": "200"}))
            assert await command("resume", "--all") == 0
            await until(lambda: node.fails(far.name))
            assert await command("retry", far.name) == 0
            await until(lambda: far.uids == ["later"])
