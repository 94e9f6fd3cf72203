"""A burst waits at its sender: real relays with small queues, and the relay pool of a gateway."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from relay.federation.outbound.batches import Batches
from relay.federation.settings import FederationSettings
from relay.mailboxes.appender import Appender
from relay.mailboxes.base import LIMITS
from relay.mailboxes.redis_mailboxes import RedisMailboxes
from relay.mailboxes.retention import Retention
from relay.routing import queue_load, queue_loads
from relay.routing.queue_load import STALLED_S, QueueLoad
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.link.outcomes import LinkOutcome, Window
from rmb_peer.protocol.token import make_token
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.transport.inbox import Inbox
from rmb_peer.transport.relay_pool import RelayPool
from tests.support.federation import nodes
from tests.support.gateways import new_identity, running_node
from tests.support.link_client import LinkClient, link_client
from tests.support.many_relays import Place, many_relays
from tests.support.parcels import Endings
from tests.support.partners import partner_networks, share
from tests.support.relay import DOMAIN, Directory, relay, request, signer, token
from tests.support.scripted_partner import session
from tests.support.waiting import until

OFFICE, OTHER = 9, 10
NARROW = Window(4, 10**6)
SMALL = Retention(count=40, sender_share=100)


class Shop:
    """A sender that can wait."""

    def __init__(self, url: str, twin: int, key: Any = None) -> None:
        self.twin, self.endings = twin, Endings()
        login = make_token(key, Address(twin), int(time.time())) if key else token(Address(twin))
        self.pool = RelayPool(
            [url], Inbox(), make_token=lambda: login, clock=time.monotonic, wall_clock=time.time,
            random=lambda: 0.5, message_bytes_max=10**6, twin=twin,
        )  # fmt: skip

    def send(self, to: int, count: int, **options: Any) -> list[str]:
        uids = [f"{self.twin}-{number}" for number in range(count)]
        for number, uid in enumerate(uids):
            parcel, envelope = self.endings.parcel(uid, twin=to), request(self.twin, to, uid, **options)
            envelope.plain = bytes(2000 if number % 5 == 0 else 1)  # a small one fits where a large one does not
            parcel.data, parcel.is_fail_fast = envelope.SerializeToString(), "tags" in options
            self.pool.send(parcel)
        return uids

    async def errors(self) -> list[str]:
        await until(lambda: self.pool.idle)
        return [how.reason for _, how in self.endings.all if isinstance(how, LinkOutcome)]


@asynccontextmanager
async def shop(url: str, twin: int, key: Any = None) -> AsyncIterator[Shop]:
    made = Shop(url, twin, key)
    task = asyncio.create_task(made.pool.run())
    try:
        yield made
    finally:
        await end_tasks([task])


async def work_off(office: LinkClient, count: int) -> None:
    for _ in range(count):
        await office.settle((await office.receive())[0])


@pytest.mark.ci_rows("1-limits1")
@pytest.mark.slow
@pytest.mark.parametrize(("processes", "limits"), [(1, SMALL), (1, Retention(bytes=20_000)), (2, SMALL)])
async def test_bursts_arrive_in_order_and_delay_nobody_else(tmp_path: Path, processes: int, limits: Retention) -> None:
    async with (
        many_relays(tmp_path, processes, 1, 2, OFFICE, OTHER, retention=limits, direct_s_max=0.01) as relays,
        link_client(Place(relays, 0), OFFICE, window=NARROW, auto=False) as office,
        link_client(Place(relays, 0), OTHER) as other,
        shop(relays.apps[0].url, 1) as first,
        shop(relays.apps[-1].url, 2) as second,
    ):
        await office.warm()
        sent = {one: one.send(OFFICE, 100) for one in (first, second)}
        assert first.send(OTHER, 3) == await other.receive_uids(3)
        await until(lambda: all(one.pool.deferred.counts().get("9", 0) > 50 for one in sent))
        await work_off(office, 200)
        for one, uids in sent.items():
            assert await one.errors() == []
            assert [uid for uid in office.got if uid in uids] == uids
            assert one.pool.deferred.counts() == {}


class Gate:
    """Holds the calls of a method while `open` is clear, as a slow Redis does, and counts them in `held`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, owner: type, name: str) -> None:
        self.open, self.held, self.running = asyncio.Event(), 0, 0
        self.open.set()
        method = getattr(owner, name)

        async def call(*arguments: Any, **options: Any) -> Any:
            self.held += not self.open.is_set()
            await self.open.wait()
            self.running += 1
            try:
                return await method(*arguments, **options)
            finally:
                self.running -= 1

        monkeypatch.setattr(owner, name, call)


@pytest.mark.slow
async def test_a_burst_waits_for_the_copies_of_delivered_envelopes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    appends, deletes = Gate(monkeypatch, Appender, "append"), Gate(monkeypatch, RedisMailboxes, "_delete_batch")
    async with (
        relay(tmp_path, Directory(1, 2, OFFICE), retention=SMALL, direct_s_max=0.01) as bed,
        link_client(bed, OFFICE, auto=False) as office,
        shop(bed.app.url, 1) as first,
        shop(bed.app.url, 2) as second,
    ):
        await office.warm()
        metrics, before = bed.app.metrics, bed.app.metrics.backed_up
        appends.open.clear()
        deletes.open.clear()
        uids = first.send(OFFICE, 25)
        await until(lambda: metrics.backed_up == before + 25)
        await work_off(office, 25)
        assert await first.errors() == []
        uids += second.send(OFFICE, 25)
        await until(lambda: metrics.backed_up == before + 50 or second.pool.deferred.counts())
        appends.open.set()
        await until(lambda: second.endings.all)
        deletes.open.set()
        await work_off(office, 25)
        assert await second.errors() == []
        assert office.got == uids


@pytest.mark.slow
async def test_a_burst_keeps_waiting_when_a_measurement_times_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queue_loads, "MEASURE_S_MAX", 0.01)
    sizes = Gate(monkeypatch, RedisMailboxes, "size")
    async with (
        relay(tmp_path, Directory(1, OFFICE), retention=SMALL, direct_s_max=0.01) as bed,
        link_client(bed, OFFICE, window=NARROW, auto=False) as office,
        shop(bed.app.url, 1) as one,
    ):
        sizes.open.clear()
        uids = one.send(OFFICE, 60)
        await until(lambda: sizes.held > 2 or one.pool.idle)
        assert not bed.app.metrics.append_failures
        monkeypatch.undo()
        sizes.open.set()
        await work_off(office, 60)
        assert await one.errors() == []
        assert office.got == uids


@pytest.mark.release
async def test_a_burst_waits_for_the_outbox_to_another_relay(tmp_path: Path) -> None:
    async with nodes(tmp_path, 2, entries_max=40) as [a, b]:
        a.directory.add(1, relays=(a.name,))
        a.directory.add(OFFICE, relays=(b.name,))
        async with link_client(b, OFFICE) as office, shop(a.app.url, 1) as one:
            assert one.send(OFFICE, 1) == await office.receive_uids(1)
            await until(lambda: a.waiting_is(b.name, 0))
            uids = one.send(OFFICE, 150)
            assert await one.errors() == []
            assert await office.receive_uids(150) == uids


@pytest.mark.ci_rows("1000")
@pytest.mark.slow
@pytest.mark.parametrize("entries_max", [40, 1000])  # the burst fills the outbox, or only its first page
async def test_a_burst_waits_for_a_mailbox_at_another_relay_and_delays_nobody_else(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, entries_max: int
) -> None:
    """The office reads between two batches, because room that appears during one can reorder it (a known limit).

    Batches must not overlap, or the gate could hold one that was chosen before the rejection of another.
    """
    monkeypatch.setattr("relay.federation.outbound.batches.OVERLAP_AFTER_S", 3600)
    monkeypatch.setattr(queue_load, "STALLED_S", 3600)
    monkeypatch.setitem(LIMITS, "count", (LIMITS["count"][0], 1))
    batches = Gate(monkeypatch, Batches, "_deliver")

    async def stored():
        return (await b.app.mailboxes.size(Address(OFFICE)))[0]

    async with nodes(tmp_path, 2, entries_max=entries_max) as [a, b]:
        await b.stop()
        await b.start(retention=SMALL, direct_s_max=0.01)
        a.directory.add(1, relays=(a.name,))
        a.directory.add(OFFICE, relays=(b.name,))
        a.directory.add(OTHER, relays=(b.name,))
        async with (
            link_client(b, OFFICE, window=NARROW, auto=False) as office,
            link_client(b, OTHER) as other,
            shop(a.app.url, 1) as one,
        ):
            one.send(OFFICE, 1)
            await work_off(office, 1)
            await until(lambda: a.waiting_is(b.name, 0))
            await until(stored, equals=0)
            uids = one.send(OFFICE, 120)
            await until(lambda: a.fails(b.name) > 0)
            assert one.send(OTHER, 20) == await other.receive_uids(20)
            while office.got[-1] != uids[-1]:
                await until(stored)
                batches.open.clear()
                await until(lambda: not batches.running)
                await work_off(office, await stored())
                await until(stored, equals=0)
                batches.open.set()
            assert await one.errors() == []
            assert list(dict.fromkeys(office.got)) == uids  # the receiving gateway drops copies


@pytest.mark.release
async def test_a_first_burst_waits_for_the_room_of_a_partner(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "relay.federation.settings.FederationSettings", partial(FederationSettings, entries_max=200, look_s=2)
    )
    async with partner_networks(tmp_path) as (acme, globex):
        here, there = await acme.join("shop"), await globex.join("office")
        await share(acme, globex, here)
        await share(globex, acme, there)
        async with session(globex, there) as office, shop(acme.url, here.id, here.signer) as one:
            uids = one.send(there.id, 300)
            assert await one.errors() == []
            assert await office.receive_uids(300) == uids


@pytest.mark.ci_rows("fail-fast")
@pytest.mark.slow
@pytest.mark.parametrize("why", ["offline", "stalled", "fail-fast"])
async def test_what_does_not_wait_gets_errors(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, why: str) -> None:
    monkeypatch.setattr(queue_load, "STALLED_S", 0.1 if why == "stalled" else 3600)
    async with (
        relay(tmp_path, Directory(1, OFFICE, OTHER), retention=SMALL, direct_s_max=0.01) as bed,
        link_client(bed, OFFICE, window=NARROW, auto=False),
        shop(bed.app.url, 1) as one,
    ):
        one.send(OTHER if why == "offline" else OFFICE, 60, **({"tags": why} if why == "fail-fast" else {}))
        errors = await one.errors()
        assert len(errors) == 20
        assert all("mailbox is full" in error for error in errors)


@pytest.mark.slow
async def test_waiting_copies_stay_in_the_outbox_and_leave_the_limit_in_flight(tmp_path: Path) -> None:
    registry, directory = MemoryRegistry(), Directory()
    for twin in (1, 2):
        directory.twins[twin] = await registry.put(signer(str(twin)), frozenset({DOMAIN}), None)
    identity = new_identity()
    directory.twins[3] = await registry.put(identity.signer, frozenset({DOMAIN}), identity.public_key)
    async with (
        relay(tmp_path, directory, retention=SMALL, direct_s_max=0.01, domains=(DOMAIN, "127.0.0.1")) as bed,
        link_client(bed, 1, window=NARROW, auto=False) as slow,
        link_client(bed, 2) as quick,
        running_node(registry, [bed.app.url], identity=identity, most_format=1) as node,
    ):
        for _ in range(80):
            node.request(1, 2)
        uids = await quick.receive_uids(80)
        await until(lambda: node.outbound.in_flight == 0)
        assert len(node.database.outbox) >= 40
        assert node.journal.counts["postponed"] >= 40
        assert node.journal.last_error is None
        await work_off(slow, 80)
        await node.until_idle()
        assert slow.got == uids
        assert not node.database.outbox


def test_a_light_sender_passes_a_burst_and_progress_extends_the_wait() -> None:
    load = QueueLoad(100, 10**6)
    load.measured(80, 80, True, (0, 0))
    assert [load.admit(flow, 1, 1, 1.0) for flow in "aab"] == [True, False, True]
    load.measured(95, 95, True, (0, 0))
    assert load.admit("a", 1, 1, 1 + STALLED_S)
    load.measured(94, 94, True, (0, 0))
    assert not load.admit("a", 1, 1, 2 + STALLED_S)


@pytest.mark.release
async def test_an_offline_receiver_at_a_working_relay_gives_errors_to_its_senders_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queue_load, "STALLED_S", 0.5)
    monkeypatch.setattr("relay.federation.outbound.known_relays.BUSY_FAILURES_MAX", 10**6)  # as with steady traffic
    monkeypatch.setitem(LIMITS, "count", (LIMITS["count"][0], 1))
    async with nodes(tmp_path, 2, entries_max=200) as [a, b]:
        await b.stop()
        await b.start(retention=SMALL)
        for twin, home in ((1, a), (OFFICE, b), (OTHER, b)):
            a.directory.add(twin, relays=(home.name,))
        async with link_client(b, OTHER) as other, shop(a.app.url, 1) as one:
            assert one.send(OTHER, 1) == await other.receive_uids(1)
            await until(lambda: a.waiting_is(b.name, 0))
            one.send(OFFICE, 300)
            errors = await one.errors()
            assert errors
            assert all("too much of yours waits" in error for error in errors)
            monkeypatch.setattr(queue_load, "STALLED_S", STALLED_S)  # the next burst must outlast a busy machine
            assert one.send(OTHER, 20) == await other.receive_uids(20)


@pytest.mark.ci_rows("True")
@pytest.mark.slow
@pytest.mark.parametrize("comes_back", [True, False])
async def test_a_burst_waits_while_its_receiver_restarts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, comes_back: bool
) -> None:
    async with (
        relay(tmp_path, Directory(1, OFFICE), retention=Retention(count=800)) as bed,
        shop(bed.app.url, 1) as one,
    ):
        async with link_client(bed, OFFICE) as office:
            await office.warm()
            await until(lambda: one.pool.status()[0].let_in)
            sessions = bed.app.metrics.sessions()
        await until(lambda: bed.app.metrics.sessions() < sessions)
        uids = one.send(OFFICE, 300)
        await until(lambda: one.pool.deferred.counts() or one.pool.idle)
        assert not one.pool.idle
        if comes_back:
            async with link_client(bed, OFFICE) as office:
                assert await one.errors() == []
                assert await office.receive_uids(300) == uids
        else:
            monkeypatch.setattr(queue_load, "RESTART_S", 0)
            assert ["sender quota exceeded" in error for error in await one.errors()] == [True] * 100


@pytest.mark.ci_rows("0")
@pytest.mark.slow
@pytest.mark.parametrize("stored", [0, 170])
async def test_a_burst_waits_for_its_receiver_after_the_relays_restart(tmp_path: Path, stored: int) -> None:
    start = partial(relay, tmp_path, Directory(1, OFFICE), retention=Retention(count=800))
    async with start() as bed, shop(bed.app.url, 1) as one:
        one.send(OFFICE, stored)
        assert await one.errors() == []
    async with start() as bed, shop(bed.app.url, 1) as one:
        assert (await bed.app.mailboxes.size(Address(OFFICE)))[0] == stored
        one.send(OFFICE, 300)
        await until(lambda: one.pool.deferred.counts() or one.pool.idle)
        async with link_client(bed, OFFICE):
            assert await one.errors() == []


def test_a_restart_is_no_stall_and_lets_light_senders_pass() -> None:
    load = QueueLoad(100, 10**6, sender_share=25)
    load.connected_s = 0.0
    load.measured(30, 30, False, (0, 0))
    for now_s in (1.0, 2 + STALLED_S):
        assert [load.admit(flow, 1, 2, now_s) for flow in "aab"] == [True, False, True]
        assert not load.admit("large", 10**4, 2, now_s)
    assert load.admit("large", 10**4, 2, queue_load.RESTART_S)
