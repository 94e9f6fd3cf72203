"""The promises of `test_mailboxes` on a real cluster whose slots move all the time, and that scripts declare keys."""

import asyncio
import inspect
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from itertools import islice
from typing import Any

import pytest
import pytest_asyncio

from relay.federation.outbound.outbox import Outboxes
from relay.federation.outbound.outbox_records import OutboxShare
from relay.mailboxes.base import Mailboxes
from relay.mailboxes.redis_mailboxes import RedisMailboxes
from relay.mailboxes.retention import Retention
from relay.store.client import connect
from rmb_peer.store.slots import slot_of
from tests.contracts import test_mailboxes as contracts
from tests.support.cluster import (
    ClusterNode,
    begin_move,
    cluster,
    finish_move,
    has_one_epoch,
    shard_of,
    tolerate_stalls,
)
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="module")

NEED_TOTALS = ("_the_store", "errors_that_pile_up")
"""No script on a cluster knows the total of all mailboxes; `test_cluster` covers what replaces it."""

Move = Callable[[int, ClusterNode, ClusterNode], Awaitable[None]]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def nodes(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[list[ClusterNode]]:
    async with cluster(tmp_path_factory.mktemp("contracts")) as (nodes, _):
        yield nodes


@pytest.fixture(autouse=True)
def _tolerate_stalls(monkeypatch: pytest.MonkeyPatch) -> None:
    tolerate_stalls(monkeypatch)


OWNERS = {slot_of(str(owner.twin)): shard_of(owner.twin) for owner in (contracts.A, contracts.B)}
"""The server that has each slot that the contracts use most."""


def cases() -> Iterator[tuple[Any, dict[str, Any]]]:
    """Each contract with each set of its parameters."""
    for name, test in inspect.getmembers(contracts, inspect.iscoroutinefunction):
        if not name.startswith("test_") or any(part in name for part in NEED_TOTALS):
            continue
        marks = [mark for mark in getattr(test, "pytestmark", ()) if mark.name == "parametrize"]
        if not marks:
            yield test, {}
        for names, rows in (mark.args for mark in marks):
            for row in rows:
                if isinstance(names, str):
                    yield test, {names: row}
                elif row.id != "store":
                    yield test, dict(zip(names, row.values, strict=True))


async def run_case(nodes: list[ClusterNode], test: Any, arguments: dict[str, Any]) -> None:
    async with AsyncExitStack() as stack:

        async def opened(retention: Retention) -> tuple[Mailboxes, list[bytes]]:
            dropped: list[bytes] = []
            store = connect([nodes[0].url], cluster=True, timeout_s=120.0, once=True)
            stack.push_async_callback(store.aclose)
            boxes = RedisMailboxes(store, process="test", retention=retention, on_dropped=dropped.append)
            stack.push_async_callback(asyncio.wait, [asyncio.create_task(boxes.run())])
            stack.push_async_callback(boxes.close)
            return boxes, dropped

        if "opened" in inspect.signature(test).parameters:
            await test(**arguments, opened=opened)
        else:
            await test((await opened(Retention()))[0])


async def flush(nodes: list[ClusterNode]) -> None:
    for node in nodes:
        await node.client.flushall()


async def agreed(nodes: list[ClusterNode], slot: int, owner: ClusterNode) -> bool:
    for node in nodes:
        ranges = await node.cluster("SLOTS")
        if not any(first <= slot <= last and primary[1] == owner.port for first, last, primary in ranges):
            return False
    return await has_one_epoch(nodes)


async def by_setslot(slot: int, source: ClusterNode, target: ClusterNode) -> None:
    await begin_move(slot, source, target)
    await finish_move(slot, source, target)


async def by_migrateslots(slot: int, source: ClusterNode, target: ClusterNode) -> None:
    await source.cluster("MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", await target.cluster("MYID"))


@pytest.mark.parametrize(
    "move",
    [
        pytest.param(by_setslot, marks=pytest.mark.slow),
        pytest.param(by_migrateslots, marks=pytest.mark.long_simulation),
    ],
)
async def test_the_contracts_hold_while_slots_move(nodes: list[ClusterNode], move: Move) -> None:
    """The slots go back and forth between two servers for as long as each contract runs."""

    async def move_on(slot: int) -> None:
        source, OWNERS[slot] = nodes[OWNERS[slot]], int(OWNERS[slot] == 0)
        await move(slot, source, nodes[OWNERS[slot]])
        await until(lambda: agreed(nodes, slot, nodes[OWNERS[slot]]))

    for test, arguments in cases():
        await flush(nodes)
        running = asyncio.create_task(run_case(nodes, test, arguments))
        while not running.done():
            for slot in OWNERS:
                await move_on(slot)
        await running


async def use_outbox(nodes: list[ClusterNode]) -> None:
    store = connect([nodes[0].url], cluster=True, timeout_s=120.0, once=True)
    outboxes = Outboxes(store, process="p", entries_max=2, bytes_max=10**6, share=OutboxShare(5, 500, 5, 500))
    running = asyncio.create_task(outboxes.run())
    await outboxes.put("far.test", b"x", 2**31, payers="t1")
    await outboxes.save("far.test", b"health")
    await outboxes.poll(["far.test"], 1000)
    await outboxes.remove("far.test", [await outboxes.newest("far.test")])
    await outboxes.release("far.test")
    await outboxes.close()
    await running
    await store.aclose()


async def touched_keys(monitor: asyncio.StreamReader) -> list[tuple[bytes, bool]]:
    """Each key that a script touched before the ECHO, and whether the script had declared it."""
    declared, touched = set[bytes](), []
    while b'"ECHO"' not in (line := await monitor.readline())[:80]:
        name, *words = (word[1] for word in islice(re.finditer(rb'"((?:[^"\\]|\\.)*)"', line[:20_000]), 200))
        if b" lua] " not in line[:40]:
            if name.startswith(b"EVAL"):
                declared = set(words[2 : 2 + int(words[1])])
        elif name not in (b"PUBLISH", b"TIME"):
            touched += [(key, key in declared) for key in (words if name in (b"DEL", b"EXISTS") else words[:1])]
    return touched


@pytest.mark.release
async def test_scripts_touch_only_declared_keys(nodes: list[ClusterNode]) -> None:
    """The server allows an undeclared key of the same slot, but the script then fails halfway if that slot moves."""
    async with AsyncExitStack() as stack:
        monitors = []
        for node in nodes:
            reader, writer = await asyncio.open_connection("127.0.0.1", node.port, limit=2**26)
            stack.callback(writer.close)
            writer.write(b"MONITOR\r\n")
            await reader.readline()
            monitors.append(asyncio.create_task(touched_keys(reader)))
        for test, arguments in cases():
            if "full_mailbox" not in test.__name__:  # long, and touches nothing else
                await flush(nodes)
                await run_case(nodes, test, arguments)
        await use_outbox(nodes)
        await nodes[shard_of("b")].client.eval("redis.call('GET', '{b}control')", 1, "{b}")
        for node in nodes:
            await node.client.echo("end")
        touched = [each for found in await asyncio.gather(*monitors) for each in found]
    assert len(touched) > 1000
    assert {key for key, is_declared in touched if not is_declared} == {b"{b}control"}
