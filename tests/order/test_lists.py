"""Ordered lists on a real store and a real member, as programs, the SDK and the command meet them."""

import asyncio
import base64
import json
import os
import shutil
from collections import Counter
from contextlib import asynccontextmanager
from functools import partial

import pytest

from rmb_peer.commands.order import main
from rmb_peer.gateway.configuration.config import config_of
from rmb_peer.order import delivery, lists, store, submitter
from rmb_peer.order.lists import OrderedLists
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.px import admin
from rmb_peer.px.cli import main as px
from rmb_peer.px.core import clients
from rmb_peer.px.settings import read_settings
from rmb_peer.px.storage import history, sync
from rmb_peer.queues import keys
from rmb_peer.queues.codec.ordered_messages import OrderedEntry, write_entry
from rmb_peer.queues.database.connection import connect
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.sdk import Client, GatewayError, NoAnswer, NotTaken, OrderGap
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.capacity import DiskRoom
from rmb_peer.store.client import StoreClient
from tests.support.processes import run_here
from tests.support.px_members import cluster_files, history_is_cut, member
from tests.support.queue_parts import new_capacity, new_queues
from tests.support.schemas import faults
from tests.support.services import emptied
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

LIST = "msgbus.system.order.g"


class Place:
    """A store, the files of a member, and what runs on them."""

    def __init__(self, url, redis, config) -> None:
        self.url, self.redis, self.config = url, redis, config

    @asynccontextmanager
    async def gateway(self, *groups: str, cluster: bool = True):
        redis = await connect(self.url)
        queues = new_queues(redis, random_bytes=os.urandom)
        socket = read_settings(self.config).socket if cluster else None
        ordered = OrderedLists(socket, groups or ("g",), 7, StoreAddress.of(redis), queues)
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(ordered.run())
            try:
                yield ordered
            finally:
                await end_tasks([running])
                await queues.close()

    def order(self):
        return Client(self.url).order("g")

    async def push(self, *data: bytes, **changes) -> None:
        fields = {"ver": 1, "grp": "g", "ret": "mine"}
        values = (json.dumps(fields | {"dat": base64.b64encode(one).decode()} | changes) for one in data)
        await self.redis.lpush("msgbus.system.ordered", *values)

    async def pop(self, name: str = "mine") -> dict:
        entry = json.loads((await self.redis.brpop(name, PATIENCE_S))[1])
        assert faults("ordered_message", entry) == []
        return entry

    async def data(self, count: int, name: str = LIST) -> list[bytes]:
        return [base64.b64decode((await self.pop(name))["dat"]) for _ in range(count)]

    async def killed_before_the_receipts(self) -> None:
        """Run a gateway until what was pushed is agreed."""
        agreed = asyncio.Event()

        async def hang(*_):
            agreed.set()
            await asyncio.Future()

        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(store.OrderStore, "finish", hang)
            async with self.gateway():
                await agreed.wait()


@pytest.fixture
async def place(store_of_worker, monkeypatch):
    for module, name in [(delivery, "QUIET_S"), (delivery, "RETRY_S"), (submitter, "RETRY_S")]:
        monkeypatch.setattr(module, name, 0.03)
    monkeypatch.setattr(lists, "LOOK_S", 0.03)
    with cluster_files(message_bytes_max=1000) as [config]:
        async with emptied(store_of_worker) as redis:
            yield Place(store_of_worker, redis, config)


async def test_each_sender_hears_how_it_ended(place: Place) -> None:
    """Mistakes get an error and a dead letter, and take no place in the order; near misses are understood."""
    await place.push(b"x", grp="a b", ref="group")
    await place.push(b"x", dat="?", ref="data")
    await place.push(bytes(300_000), ref="large")
    await place.redis.lpush(keys.ORDERED, "{'ret': 'mine', 'ref': 'python'}", b"\xff")
    await place.push(b"x", ret=LIST)
    await place.redis.lpush(keys.ORDERED, '{"grp":"g","ref":5,"dat":"_w==\\n","ret":"mine"}'.encode("utf-16"))
    async with member(place.config), place.gateway():
        for reference, code in [("group", 400), ("data", 400), ("large", 413), ("python", 400)]:
            receipt = await place.pop()
            assert (receipt["ref"], receipt["num"], receipt["err"]["code"]) == (reference, None, code)
        receipt, entry = await place.pop(), await place.pop(LIST)
    assert (receipt["ref"], receipt["num"], receipt["err"]) == ("5", 1, None)
    assert (entry["ref"], entry["src"], entry["num"], entry["dat"]) == ("5", "7", 1, "/w==")
    assert await place.redis.xlen(keys.DEAD) == 6


async def test_a_receipt_without_a_place_is_a_dead_letter(place: Place) -> None:
    """The message is ordered all the same."""
    await place.redis.set("mine", "no list")
    await place.push(b"x")
    async with member(place.config), place.gateway():
        [(_, letter)] = await until(lambda: place.redis.xrange(keys.DEAD))
        assert await place.data(1) == [b"x"]
    assert (letter[b"list"], json.loads(letter[b"raw"])["num"]) == (b"mine", 1)


async def test_a_batch_that_is_found_again_is_ordered_once(place: Place) -> None:
    """Also with large data, after the member's limit was raised, and after a run without the cluster."""
    data = [b"first", os.urandom(2000), b""]
    await place.push(*data)
    async with member(place.config):
        await place.killed_before_the_receipts()
    async with place.gateway(cluster=False) as ordered:
        await ordered._submitter.refuse_all()
    place.config.write_text(place.config.read_text().replace('max": 1000', 'max": 9000'))
    await place.push(b"last")
    async with member(place.config), place.gateway():
        assert [(await place.pop())["num"] for _ in range(4)] == [4, 5, 6, 7]
        assert await place.data(4) == [*data, b"last"]


@pytest.mark.parametrize("was_committed", [False, True])
async def test_a_batch_outlives_a_lowered_limit(place: Place, was_committed: bool) -> None:
    """What no longer fits keeps its number if it has one, and otherwise fails alone."""
    data = [b"first", bytes(800), bytes(2000), b"last"]
    await place.push(*data)
    if was_committed:
        async with member(place.config):
            await place.killed_before_the_receipts()
    else:
        await place.redis.rename(keys.ORDERED, keys.ORDER_OUTBOX)
        await place.redis.set(keys.ORDER_STAMP, '["of-an-earlier-run",1,7,1000]')
    place.config.write_text(place.config.read_text().replace('max": 1000', 'max": 500'))
    async with member(place.config), place.gateway():
        receipts = [await place.pop() for _ in data]
        outcomes = [receipt["num"] or receipt["err"]["code"] for receipt in receipts]
        assert outcomes == ([4, 5, 6, 7] if was_committed else [4, 413, 413, 7])
        expected = data if was_committed else [b"first", b"last"]
        assert await place.data(len(expected)) == expected
    assert await place.redis.xlen(keys.DEAD) == len(data) - len(expected)


async def test_the_status_has_the_critical_problems_of_the_member(place: Place, monkeypatch) -> None:
    """A member with a full disk still reaches a majority."""
    problems = admin.cluster_problems
    async with member(place.config), place.gateway() as ordered:
        await until(lambda: not ordered.status()["trouble"])
        monkeypatch.setattr(admin, "cluster_problems", lambda status: problems(status | {"disk_full": True}))
        await until(lambda: "is full" in (ordered.status()["trouble"] or ""))


async def test_every_script_may_run_twice(place: Place, monkeypatch) -> None:
    """As when the store's answer is lost."""
    run = StoreClient.run

    async def twice(*arguments):
        await run(*arguments)
        return await run(*arguments)

    monkeypatch.setattr(StoreClient, "run", twice)
    async with member(place.config), place.gateway():
        for number in (1, 2, 3):
            await place.push(b"%d" % number)
            assert ((await place.pop())["num"], await place.data(1)) == (number, [b"%d" % number])


async def test_a_store_that_goes_back_swallows_nothing(place: Place) -> None:
    """Its list says so and is filled again, and the next message is not taken for a repeat."""
    async with member(place.config), place.gateway():
        await place.push(b"one")
        assert ((await place.pop())["num"], await place.data(1)) == (1, [b"one"])
        await place.redis.flushall()
        mark = await place.pop(LIST)
        assert (mark["num"], mark["err"]["code"]) == (0, 410)
        assert await place.data(1) == [b"one"]
        await place.push(b"two")
        assert ((await place.pop())["num"], await place.data(1)) == (2, [b"two"])


@pytest.mark.parametrize(("module", "limit", "value"), [(keys, "LIST_ENTRIES_MAX", 2), (store, "LIST_BYTES_MAX", 1200)])
async def test_a_full_list_holds_up_no_other(place: Place, monkeypatch, module, limit, value) -> None:
    """Nor does a key that is no list; status and metrics tell, and both go on when they can."""
    monkeypatch.setattr(module, limit, value)
    data = [b"%d" % number * 500 for number in range(5)]
    await place.redis.set(keys.ORDER_PREFIX + "taken", "no list")
    for group, messages in [("g", data), ("taken", [b"t"]), ("other", [b"o"])]:
        await place.push(*messages, grp=group, ret=None)
    async with member(place.config), place.gateway("g", "taken", "other") as ordered:
        assert await place.data(1, keys.ORDER_PREFIX + "other") == [b"o"]
        full = {"name": "g", "number": 2, "behind": 5, "entries": 2, "obstacle": "full"}
        await until(lambda: ordered.status()["groups"][0] == full)
        assert 'rmb_gateway_order_behind{group="g"} 5' in ordered.metrics()
        await until(lambda: "WRONGTYPE" in (ordered.status()["groups"][1]["obstacle"] or ""))
        await place.redis.delete(keys.ORDER_PREFIX + "taken")
        assert await place.data(5) + await place.data(1, keys.ORDER_PREFIX + "taken") == [*data, b"t"]


@pytest.mark.parametrize("earlier", [0, 3])
@pytest.mark.parametrize("batch", [1, 20])
async def test_the_field_json_does_not_fill_a_list(place: Place, monkeypatch, batch: int, earlier: int) -> None:
    """Ten entries fit, also if the `earlier` ones have no `json`, and again after some have been read."""

    async def fill() -> int:
        while True:
            (before,) = await kept.positions(["g"])
            values = [(before.number + 1 + n, with_json) for n in range(batch)]
            if (await kept.hand_over("g", before, store.Position("c", values[-1][0]), values)).obstacle:
                return await place.redis.llen(LIST)

    entry = OrderedEntry(None, "g", "7", 1, b'"%b"' % (b"x" * 12_000), "application/json")
    with_json, without = write_entry(entry), write_entry(entry._replace(schema="application/text"))
    monkeypatch.setattr(store, "LIST_BYTES_MAX", 10 * len(without))
    for _ in range(earlier):
        await place.redis.lpush(LIST, without)
    kept = store.OrderStore(StoreAddress.of(place.redis))
    try:
        for read in (4, 10, 1):
            assert await fill() == 10
            await place.redis.rpop(LIST, read)
    finally:
        await kept.close()


async def test_an_unread_list_stops_when_the_disk_has_no_room_left(place: Place, monkeypatch) -> None:
    monkeypatch.setattr("rmb_peer.queues.lists.list_room.SHORT_BYTES_MIN", 0)
    monkeypatch.setattr("rmb_peer.queues.lists.list_room.SHORT_FRACTION", 0)
    capacity = new_capacity(None)
    capacity.disk = lambda: DiskRoom(2**30, 0)
    values = [(n, write_entry(OrderedEntry(None, "g", "7", n, b"x", None))) for n in (1, 2, 3)]
    kept = store.OrderStore(StoreAddress.of(place.redis), capacity=capacity)
    try:
        (before,) = await kept.positions(["g"])
        handed = await kept.hand_over("g", before, store.Position("c", 3), values)
    finally:
        await kept.close()
    assert (handed.pushed, bool(handed.obstacle)) == (1, True)


async def test_a_gateway_that_the_cluster_forgot_goes_on(place: Place, monkeypatch) -> None:
    """Other programs have pushed it out of the table of clients; their lines are in no list."""
    monkeypatch.setattr(clients, "CLIENTS_MAX", 1)
    async with member(place.config) as node, place.gateway(), place.order() as order:
        assert [await order.send(b"one"), await node.submit(b"a line"), await order.send(b"two")] == [1, 2, 3]
        assert await place.data(2) == [b"one", b"two"]


async def test_what_nobody_knows_any_more_is_said(place: Place) -> None:
    """A batch that was under way to a cluster which has forgotten its client is not ordered a second time."""
    await place.push(b"x")
    await place.redis.rename(keys.ORDERED, keys.ORDER_OUTBOX)
    await place.redis.set(keys.ORDER_STAMP, '["of-an-earlier-run",5,7,1000]')
    async with member(place.config), place.gateway(), place.order() as order:
        assert (await place.pop())["err"]["code"] == 504
        assert await order.send(b"next") == 1


async def test_a_list_says_that_the_cluster_is_another(place: Place) -> None:
    """Readers stop there until they decide to go on."""
    async with place.gateway(), place.order() as order:
        async with member(place.config):
            await order.send(b"old")
            assert await place.data(1) == [b"old"]
        shutil.rmtree(read_settings(place.config).data)
        async with member(place.config):
            assert await order.send(b"new") == 1
            with pytest.raises(OrderGap, match="was replaced"):
                async with place.order() as reader:
                    await anext(aiter(reader))
            listen = ("listen", "g", "--count", "1", "-r", place.url)
            stopped, skipped = await run_here(main, *listen), await run_here(main, *listen, "--skip-gaps")
    assert (stopped.code, stopped.out, skipped.code, skipped.out) == (1, b"", 0, b"1\t7\tnew\n")


async def test_sends_that_overlap_keep_their_sequence(place: Place) -> None:
    """And a reader that fails gets its last message again; one that leaves in order does not."""
    async with member(place.config), place.gateway():
        async with place.order() as order:
            assert await asyncio.gather(*map(order.send, range(100))) == list(range(1, 101))
        with pytest.raises(ZeroDivisionError):
            async with place.order() as order:
                async for message in order:
                    1 / (message.json() - 50)
        for value in (50, 51):
            async with place.order() as order:
                message = await anext(aiter(order))
                assert (message.number, message.twin, message.json()) == (value + 1, 7, value)
    assert await place.redis.keys("rmb-call.*") == []


async def test_a_sender_that_gives_up_knows_whether_to_send_again(place: Place) -> None:
    """Without a member the message is taken back; one that the gateway has is not."""
    async with place.order() as order:
        async with place.gateway() as ordered:
            await until(lambda: "cannot connect to a px member" in ordered.status()["trouble"])
            with pytest.raises(NotTaken):
                await order.send(b"x", timeout_s=0.05)
        assert not await place.redis.exists(keys.ORDERED, keys.ORDER_OUTBOX)
        async with place.gateway(cluster=False):
            with pytest.raises(GatewayError, match="start it with --order"):
                await order.send(b"x")
        taking = asyncio.create_task(place.redis.brpop(keys.ORDERED, PATIENCE_S))
        await until(lambda: _blocked_by(place.redis, "brpop"))
        with pytest.raises(NoAnswer, match="not committed yet"):
            await order.send(b"x", timeout_s=0.05)
        await taking


async def _blocked_by(redis, command: str) -> bool:
    return any(client["cmd"] == command for client in await redis.client_list())


async def test_a_list_says_what_is_no_longer_kept(place: Place, monkeypatch) -> None:
    """It names the numbers, and goes on with the next one."""
    monkeypatch.setattr(sync, "TRUNCATE_S", 0.02)
    monkeypatch.setattr(history, "RECENT_BYTES", 1)
    place.config.write_text(place.config.read_text().replace('"log": {', '"log": {"keep_bytes": 65536,'))
    async with member(place.config), place.order() as order:
        async with place.gateway("other"):
            while not await history_is_cut(place.config):
                await asyncio.gather(*(order.send(bytes(800)) for _ in range(30)))
        async with place.gateway():
            with pytest.raises(OrderGap) as gap:
                await anext(aiter(order))
            await until(lambda: place.redis.lindex(LIST, -2))
            following = json.loads(await place.redis.lindex(LIST, -2))
    assert gap.value.missed == range(1, (following["missed"] or [following["num"]])[0])


@pytest.mark.parametrize("lost", [0, 1])
async def test_a_cluster_that_is_restored(place: Place, lost: int) -> None:
    """Nothing comes twice; the list is told only if it has had numbers that are given anew."""
    files = (str(place.config), str(place.config.with_name("backup")))
    async with place.gateway(), place.order() as order:
        async with member(place.config):
            await order.send(b"kept")
            assert (await run_here(px, "backup", *files)).code == 0
            for _ in range(lost):
                await order.send(b"lost")
            await place.data(1 + lost)
        shutil.rmtree(read_settings(place.config).data)
        assert (await run_here(px, "restore", *files)).code == 0
        async with member(place.config):
            assert await order.send(b"new") == 2
            for _ in range(lost):
                mark = await place.pop(LIST)
                assert (mark["num"], mark["err"]["code"], mark["missed"]) == (1, 410, None)
            assert await place.data(1) == [b"new"]


@pytest.mark.parametrize("lost", [0, 1])
async def test_a_backup_that_is_restored_twice(place: Place, lost: int) -> None:
    """The second cluster does not descend from the first, but begins with the same messages."""
    files = (str(place.config), str(place.config.with_name("backup")))
    async with place.gateway(), place.order() as order:
        async with member(place.config):
            await order.send(b"kept")
            assert (await run_here(px, "backup", *files)).code == 0
            await place.data(1)
        for messages, notices in [([b"lost"] * lost, 0), ([b"new"], lost)]:
            before = await place.redis.hget(keys.ORDER_POSITIONS, "g")
            shutil.rmtree(read_settings(place.config).data)
            assert (await run_here(px, "restore", *files)).code == 0
            async with member(place.config):
                await until(partial(_has_moved, place.redis, before))
                for message in messages:
                    await order.send(message)
                assert [(await place.pop(LIST))["num"] for _ in range(notices)] == [1] * notices
                assert await place.data(len(messages)) == messages


async def _has_moved(redis, position: bytes) -> bool:
    return await redis.hget(keys.ORDER_POSITIONS, "g") != position


@pytest.mark.ci_rows("3")
@pytest.mark.parametrize("unseen", [0, 1, 3])
async def test_a_cluster_that_goes_back_to_a_copy(place: Place, unseen: int) -> None:
    """The list continues where the logs part, also if the cluster has passed its position meanwhile."""
    data = read_settings(place.config).data
    async with place.order() as order:
        for messages in ([b"kept"], [b"lost", b"lost too"]):
            async with member(place.config), place.gateway("other"):
                for message in messages:
                    await order.send(message)
            if messages == [b"kept"]:
                shutil.copytree(data, data.with_name("copy"))
        async with member(place.config), place.gateway():  # in one batch, which spans the point of the copy
            assert await place.data(3) == [b"kept", b"lost", b"lost too"]
        shutil.rmtree(data)
        data.with_name("copy").rename(data)
        async with member(place.config):
            async with place.gateway("other"):
                for _ in range(unseen):
                    await order.send(b"unseen")
            async with place.gateway():
                await order.send(b"new")
                mark = await place.pop(LIST)
                assert (mark["num"], mark["err"]["code"]) == (1, 410)
                assert await place.data(unseen + 1) == [b"unseen"] * unseen + [b"new"]


async def test_a_reader_skips_repeats_and_reports_numbers_that_go_back(place: Place) -> None:
    """As after a store went back while no gateway ran."""
    entries = [(1, b"a"), (2, b"b"), (1, b"a"), (2, b"b"), (3, b"c"), (2, b"other")]
    await place.redis.lpush(LIST, *(write_entry(OrderedEntry(None, "g", "7", *entry)) for entry in entries))
    async with place.order() as order:
        messages = aiter(order)
        assert [(await anext(messages)).payload for _ in range(3)] == [b"a", b"b", b"c"]
        with pytest.raises(OrderGap, match="2 follows 3"):
            await anext(messages)
        assert (await anext(aiter(order))).payload == b"other"


async def test_the_command_says_what_is_wrong(place: Place) -> None:
    """A member that is away, a group that is not filled, a name that is none."""
    async with place.gateway() as ordered:
        await until(lambda: "cannot connect to a px member" in ordered.status()["trouble"])
        await place.redis.set(keys.STATUS_LIVE, json.dumps({"state": "running", "order": ordered.status()}))
    await place.redis.client_setname(keys.GATEWAY_CLIENT_PREFIX + "test")
    for words, code, text in [
        (["status"], 1, "cannot connect to a px member"),
        (["listen", "h"], 1, "--order-groups g,h"),
        (["send", "a b", "x"], 2, "not a valid group name"),
    ]:
        ended = await run_here(main, *words, "-r", place.url)
        assert (ended.code, text in ended.out.decode() + ended.err) == (code, True), ended


async def test_the_settings(place: Place) -> None:
    """Names as people list them; mistakes are named before the gateway starts."""
    config = config_of([("file", {"order": str(place.config), "order-groups": "a, b;a,"})])
    assert (config.order_socket(), config.order_groups) == (read_settings(place.config).socket, ("a", "b"))
    for settings, text in [
        ({"order": "absent.json"}, "absent.json: No such file"),
        ({"order-groups": "a"}, "give --order"),
        ({"order": "px.sock", "order-groups": "a/b"}, "not a valid group name"),
        ({"order": "px.sock", "order-groups": list(map(str, range(65)))}, "may name 64"),
    ]:
        with pytest.raises(BadRequest, match=text):
            config_of([("file", settings)])


async def test_a_line_that_is_too_long_hides_no_number(place: Place, monkeypatch) -> None:
    """Those that were sent with it are in the order, and the command says so."""

    async def lines():
        yield [bytes(17 << 20), b"two"]
        yield [b"three"]

    monkeypatch.setattr("rmb_peer.commands.order._lines", lines)
    async with member(place.config), place.gateway():
        ended = await run_here(main, "send", "g", "-", "-r", place.url)
    assert (ended.code, ended.out) == (1, b"1\n")
    assert "line 1: a payload of" in ended.err
    assert "nothing after line 2 was sent" in ended.err


@pytest.mark.parametrize("turns", range(4))
async def test_a_stop_is_not_lost_when_the_member_fails_at_the_same_time(turns: int, tmp_path) -> None:
    """A task group raises its child's error in place of the cancellation."""
    reading = asyncio.Event()

    class Store:
        async def positions(self, groups):
            return [store.Position()]

    async def read(*_):
        reading.set()
        for _ in range(turns):
            await asyncio.sleep(0)
        raise delivery.MemberUnavailable

    hand_over = delivery.ListDelivery(tmp_path, Store(), ["g"], Counter())
    hand_over._read = read
    running = asyncio.create_task(hand_over.run())
    await reading.wait()
    running.cancel()
    await asyncio.wait([running], timeout=PATIENCE_S)
    assert running.cancelled()


@pytest.mark.parametrize("name", ["px.sock", "px.socket", "socket"])
def test_the_settings_are_valid_before_the_member_has_made_its_socket(tmp_path, name):
    assert config_of([("file", {"order": str(tmp_path / name)})]).order_socket() == tmp_path / name
