"""Taking: every item once and in order, whatever happens to answers, connections and numbers."""

import asyncio
import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from rmb_peer.queues import keys
from rmb_peer.queues.base import TakenItem
from rmb_peer.queues.database.connection import connect
from rmb_peer.queues.database.redis_queues import RedisQueues
from rmb_peer.queues.lists import dequeue
from tests.support.queue_parts import new_queues
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow


@asynccontextmanager
async def setup(folder: Path) -> AsyncIterator[tuple[RedisQueues, Any]]:
    """Queues, and a client of a program."""
    async with valkey(folder) as (server, client), asyncio.timeout(PATIENCE_S):
        queues = new_queues(await connect(server.url, "taking"), random_bytes=os.urandom)
        try:
            yield queues, client
        finally:
            await queues.close()


async def armed(queues: RedisQueues, program: Any) -> asyncio.Task[list[TakenItem]]:
    """A take for which both moves wait in the store."""
    waiting = asyncio.create_task(queues.take(100))
    while (await program.info("clients"))["blocked_clients"] < 2:
        await asyncio.sleep(0.002)  # polls what another process does
    return waiting


async def test_a_lone_item_costs_one_take(tmp_path: Path) -> None:
    """The store is asked once behind the move that fetched the item, and not again before the next one comes."""
    async with setup(tmp_path) as (queues, program):
        waiting = await armed(queues, program)
        for number in range(3):
            await program.config_resetstat()
            await program.lpush(keys.LOCAL_REQUESTS, f"{number}")
            assert [item.raw for item in await waiting] == [b"%d" % number]
            calls = await program.info("commandstats")
            assert calls["cmdstat_evalsha"]["calls"] == 1
            waiting = await armed(queues, program)
            calls = await program.info("commandstats")
            assert calls["cmdstat_evalsha"]["calls"] == 1  # what waits again asks only to be woken
        waiting.cancel()


async def test_a_gateway_that_takes_no_more_leaves_the_lists_alone(tmp_path: Path) -> None:
    """The take behind a move that has waited since before another take does nothing."""
    async with setup(tmp_path) as (queues, program):
        waiting = await armed(queues, program)
        await program.lpush(keys.LOCAL_REQUESTS, "0")
        await waiting
        await program.lpush(keys.LOCAL_REPLIES, "1", "2")
        await queues._taker._watches[1].moving
        assert (await program.xlen(keys.OUTBOX), await program.llen(keys.LOCAL_REPLIES)) == (1, 1)
        assert [(item.raw, item.found_since_s) for item in await queues.take(100)] == [(b"1", None), (b"2", None)]


@pytest.mark.release
async def test_both_lists_at_once_never_wait_for_a_move_to_give_up(tmp_path: Path, monkeypatch) -> None:
    """However takes of three connections meet, each item comes at once, once, and in the order of the outbox."""
    monkeypatch.setattr(dequeue, "WAIT_S", 3600.0)
    chance = random.Random(1)
    async with setup(tmp_path) as (queues, program):
        items = []
        for _ in range(300):
            lists = chance.choices([keys.LOCAL_REQUESTS, keys.LOCAL_REPLIES], k=chance.randint(1, 5))
            pushing = asyncio.gather(*(program.lpush(name, "x") for name in lists))
            expected = len(items) + len(lists)
            while len(items) < expected:
                items += await queues.take(chance.choice([1, 2, 100]))
            await pushing
        assert [item.entry for item in items] == [entry.decode() for entry, _ in await program.xrange(keys.OUTBOX)]


async def push_and_lose_the_answer(queues: RedisQueues, program: Any, item: str) -> None:
    """Push an item that a take moves into the outbox without anybody hearing of it."""
    await program.lpush(keys.LOCAL_REQUESTS, item)
    await queues._store.run(queues._taker._script, (100, 10**6, 0, 0, 0))


async def test_a_missing_answer_is_noticed(tmp_path: Path) -> None:
    """Items of a take whose answer got lost are read from the outbox, in their place, and none comes twice."""
    async with setup(tmp_path) as (queues, program):
        await program.lpush(keys.LOCAL_REQUESTS, "0")
        items = await queues.take(100)
        await push_and_lose_the_answer(queues, program, "1")
        await push_and_lose_the_answer(queues, program, "2")
        await program.lpush(keys.LOCAL_REPLIES, "3")
        items += await queues.take(100)
        await program.lpush(keys.LOCAL_REQUESTS, "4")
        items += await queues.take(100)
        assert [item.raw for item in items] == [b"0", b"1", b"2", b"3", b"4"]


async def test_a_missing_answer_is_noticed_while_nothing_comes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A take that a dead connection ran late is found when the next move gives up waiting."""
    monkeypatch.setattr(dequeue, "WAIT_S", 0.1)
    async with setup(tmp_path) as (queues, program):
        waiting = await armed(queues, program)
        await program.lpush(keys.TAKING_REQUESTS, "1")
        await queues._store.run(queues._taker._script, (100, 10**6, 0, 0, 0))
        assert [item.raw for item in await waiting] == [b"1"]


async def test_an_outbox_that_somebody_deleted_holds_nothing_up(tmp_path: Path) -> None:
    """What is pushed after that is taken."""
    async with setup(tmp_path) as (queues, program):
        await program.lpush(keys.LOCAL_REQUESTS, "0")
        await queues.take(100)
        await push_and_lose_the_answer(queues, program, "1")
        await program.delete(keys.OUTBOX)
        for item in ("2", "3"):
            await program.lpush(keys.LOCAL_REQUESTS, item)
            assert [taken.raw for taken in await queues.take(100)] == [item.encode()]


@pytest.mark.parametrize(
    "damage",
    [
        lambda program: program.delete(keys.TAKES),
        lambda program: program.set(keys.TAKES, "no number"),
        lambda program: program.set(keys.TAKES, 2**63 - 1),
        lambda program: program.set(keys.TAKES, -5),
        lambda program: program.eval(f"redis.call('DEL','{keys.TAKES}') redis.call('LPUSH','{keys.TAKES}','x')", 0),
    ],
    ids=["gone", "text", "largest", "negative", "list"],
)
async def test_a_damaged_number_costs_no_item(tmp_path: Path, damage: Callable[[Any], Awaitable[Any]]) -> None:
    """Whatever stands where the takes are counted, items come once and in order."""
    async with setup(tmp_path) as (queues, program):
        waiting = await armed(queues, program)
        await program.lpush(keys.LOCAL_REQUESTS, "0")
        items = await waiting
        await damage(program)
        for number in range(1, 8):
            await program.lpush(keys.LOCAL_REQUESTS, f"{number}")
            items += await queues.take(100)
        assert [item.raw for item in items] == [b"%d" % number for number in range(8)]


@pytest.mark.parametrize("number", ["-5", "1.5", "1e3", " 7", "0x10", "no number", str(2**63 - 1)])
async def test_a_damaged_number_lets_an_idle_gateway_rest(tmp_path: Path, number: str) -> None:
    async with setup(tmp_path) as (queues, program):
        await program.set(keys.TAKES, number)
        waiting = await asyncio.wait_for(armed(queues, program), PATIENCE_S)
        await program.lpush(keys.LOCAL_REQUESTS, "0")
        assert [item.raw for item in await waiting] == [b"0"]


async def test_connections_that_break_again_and_again_lose_nothing(tmp_path: Path) -> None:
    """While all connections are closed time and again, each list's items come once and in their order."""
    async with setup(tmp_path) as (queues, program):
        count = 300

        async def push(name: str, mark: str) -> None:
            for number in range(count):
                await program.lpush(name, f"{mark}{number}")

        async def disturb() -> None:
            while True:
                for client in await program.client_list():
                    if client["name"] == "taking":
                        await program.client_kill_filter(_id=client["id"])
                await asyncio.sleep(0.01)

        disturbing = asyncio.create_task(disturb())
        pushing = asyncio.gather(push(keys.LOCAL_REQUESTS, "q"), push(keys.LOCAL_REPLIES, "r"))
        items: list[TakenItem] = []
        while len(items) < 2 * count:
            if len(items) >= count:
                disturbing.cancel()
            taken = await queues.take(7)
            assert 0 < len(taken) <= 7
            items += taken
        await pushing
        for kind, mark in (("request", "q"), ("response", "r")):
            assert [item.raw for item in items if item.kind == kind] == [f"{mark}{n}".encode() for n in range(count)]
        order = [tuple(map(int, item.entry.split("-"))) for item in items]
        assert order == sorted(set(order))
        assert await program.xlen(keys.OUTBOX) == 2 * count


async def test_a_take_that_is_given_up_loses_nothing(tmp_path: Path) -> None:
    """What moves fetch while nobody takes comes with the next take, as it would have come."""
    async with setup(tmp_path) as (queues, program):
        waiting = await armed(queues, program)
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
        await program.lpush(keys.LOCAL_REQUESTS, "1")
        while not await program.xlen(keys.OUTBOX):
            await asyncio.sleep(0.002)  # polls what another process does
        assert [(item.raw, item.found_since_s) for item in await queues.take(100)] == [(b"1", None)]


async def test_a_store_that_forgets_scripts_is_told_them(tmp_path: Path) -> None:
    """SCRIPT FLUSH while moves wait: the item that wakes them is taken all the same, without a word of trouble."""
    async with setup(tmp_path) as (queues, program):
        waiting = await armed(queues, program)
        await program.script_flush()
        await program.lpush(keys.LOCAL_REQUESTS, "1")
        assert [item.raw for item in await waiting] == [b"1"]
        assert queues.trouble is None


async def test_one_item_at_a_time_while_both_lists_bring_some(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """What a take of one item leaves behind is taken at once, not when the next move gives up waiting."""
    monkeypatch.setattr(dequeue, "WAIT_S", 3600.0)
    async with setup(tmp_path) as (queues, program):
        waiting = await armed(queues, program)
        waiting.cancel()
        for number in range(5):
            await program.lpush(keys.LOCAL_REQUESTS, f"q{number}")
            await program.lpush(keys.LOCAL_REPLIES, f"r{number}")
        items = [item.raw for _ in range(10) for item in await queues.take(1)]
        assert sorted(items) == sorted(f"{mark}{number}".encode() for mark in "qr" for number in range(5))


async def test_a_list_of_a_wrong_type_repeats_no_item_of_the_other(tmp_path: Path) -> None:
    async with setup(tmp_path) as (queues, program):
        await program.lpush(keys.LOCAL_REQUESTS, *"abc")
        await program.set(keys.LOCAL_REPLIES, "no list")
        assert [item.raw for _ in range(3) for item in await queues.take(100)] == [b"a", b"b", b"c"]
        waiting = asyncio.create_task(queues.take(100))
        await until(lambda: "WRONGTYPE" in (queues.trouble or ""))
        waiting.cancel()


async def test_a_failure_ends_although_no_program_sends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dequeue, "WAIT_S", 0.05)
    async with setup(tmp_path) as (queues, program):
        await program.set(keys.LOCAL_REPLIES, "no list")
        waiting = asyncio.create_task(queues.take(100))
        await until(lambda: queues.trouble)
        await program.delete(keys.LOCAL_REPLIES)
        await until(lambda: queues.trouble is None)
        await program.lpush(keys.LOCAL_REQUESTS, "1")
        assert [item.raw for item in await waiting] == [b"1"]


async def test_gathering_responses_come_together_and_delay_no_request(tmp_path: Path, monkeypatch) -> None:
    async with setup(tmp_path) as (queues, program):
        waiting = await armed(queues, program)
        await program.lpush(keys.LOCAL_REPLIES, "0")
        await waiting
        queues.gather_responses()
        await program.lpush(keys.LOCAL_REPLIES, "1")
        assert [item.raw for item in await queues.take(100)] == [b"1"]  # the wait ends by itself

        monkeypatch.setattr(dequeue, "GATHER_RESPONSES_S", 3600.0)
        await until(lambda: not queues._taker._is_gathering)
        queues.gather_responses()
        waiting = asyncio.create_task(queues.take(100))
        for response in "23":
            await program.lpush(keys.LOCAL_REPLIES, response)
        await program.lpush(keys.LOCAL_REQUESTS, "4")
        assert sorted(item.raw for item in await waiting) == [b"2", b"3", b"4"]
