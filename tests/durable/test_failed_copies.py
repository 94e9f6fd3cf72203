"""The receiver's copy of a failed one-way message, on a real Redis."""

import asyncio
import json
import time
from collections import Counter
from typing import Any

import pytest

from rmb_peer.durable import keys, wire
from rmb_peer.durable.base import Outcome
from rmb_peer.durable.endings import Ending, ending_after_delivery
from rmb_peer.durable.failed_copies import lacking
from rmb_peer.durable.lanes import report_queue
from rmb_peer.durable.receiving.receiver import Rules
from rmb_peer.durable.receiving.stuck_services import StuckServices
from rmb_peer.durable.sending.fetching import waiting_reports
from rmb_peer.durable.sending.transfer import Shared, Timing
from rmb_peer.gateway.monitoring.held_back import sender_problems
from rmb_peer.protocol.pb.durable_pb2 import Batch, Message, Position, Record
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.keys import EXPIRY_CLOCK, FAILED_PREFIX, lease_list
from rmb_peer.queues.leasing.lease_upkeep import _SCRIPT as WORKER_SCRIPT
from rmb_peer.queues.lists import held_senders
from rmb_peer.queues.lists.quotas import WaitingLimits
from rmb_peer.queues.lists.service_lists import ServiceLists
from tests.durable.test_local_programs import DAY_S, Site
from tests.durable.test_local_programs import site as site
from tests.support.durable_parts import new_receiver

pytestmark = pytest.mark.asyncio(loop_scope="session")

UID = "00000000-0000-8000-8000-000000000000"


async def expire(site: Site, **fields: Any) -> None:
    await site.receive(UID, **{"one_way": True, "wants_copy": True, "payload": b"17"} | fields)
    await site.local.reports.sweep(time.time() + DAY_S + 60)


async def take_report(site: Site, *lacks: str) -> Message:
    shared = Shared(site.local.queue, site.local, None, Timing())
    batch = Batch.FromString(await waiting_reports(shared, StuckServices(lambda *_: True), 7, Batch()))
    (report,) = batch.messages
    await waiting_reports(
        shared,
        StuckServices(lambda *_: True),
        7,
        Batch(after=Position(series=batch.series, number=report.number), lacking=lacks),
    )
    assert not await site.redis.keys(FAILED_PREFIX + "*")
    return report


async def work(site: Site, *words: Any) -> Any:
    return await site.redis.eval(WORKER_SCRIPT, 1, lease_list("w", "1", "x"), *words)


@pytest.mark.parametrize(("wants", "lacks", "kept"), [(True, [UID], [17]), (True, [], []), (False, [UID], [])])
async def test_an_expired_message_becomes_a_dead_letter_if_its_sender_lacks_it(site: Site, wants, lacks, kept) -> None:
    await expire(site, wants_copy=wants)
    assert not await site.letters()
    assert (await take_report(site, *lacks)).has_copy == wants
    assert [letter["json"] for letter in await site.letters()] == kept


async def test_it_is_also_kept_if_the_report_fails(site: Site) -> None:
    await expire(site)
    ids = await site.local.queue.first(report_queue(7))
    await site.local.conclude([Outcome(*ids, *await site.local.queue.records(ids), 7, (102, "expired"))])
    assert [letter["json"] for letter in await site.letters()] == [17]


async def test_a_sender_waits_while_its_failed_messages_fill_their_room(site: Site) -> None:
    another = [Message(uid="next", command="x", one_way=True, wants_copy=True)]
    await expire(site, payload=bytes(15_000))
    assert (await site.local.pushes(7, another, True))[0].waits
    assert not (await site.local.pushes(8, another, True))[0].waits
    await take_report(site)
    assert not (await site.local.pushes(7, another, True))[0].waits


async def test_that_room_follows_the_disk_and_is_shared_by_a_partners_sites(site: Site, monkeypatch) -> None:
    async def held(twin):
        message = Message(uid="next", number=1, command="x", expiration_s=60, one_way=True, wants_copy=True)
        batch = Batch(version=wire.VERSION, series=1, messages=[message])
        await receiver.receive(twin, batch.SerializeToString(), True)
        return [one.cause for one in sender_problems(lists.held.lasting(time.monotonic()), ["x"], str)]

    monkeypatch.setattr(held_senders, "HELD_S", 0)
    site.start_on_small_disk(sharing=lambda twin: [7, 8] if twin < 9 else [twin])
    lists = ServiceLists(site.client, WaitingLimits())
    rules = Rules(lambda *_: True, lambda _: asyncio.sleep(0, []))
    receiver = new_receiver(RetryingStore(site.client), lists, site.local, rules, site.journal, Counter())
    await expire(site, payload=bytes(150_000))
    assert await held(9) == []
    (cause,) = await held(8)
    assert "site 8 for 'x' are held back: the copies of its failed messages" in cause
    assert await site.redis.llen("msgbus.x") == 1


@pytest.mark.parametrize("error", [None, {"code": 7, "message": "no stock"}])
@pytest.mark.parametrize("one_way", [False, True])
async def test_the_worker_script_keeps_only_a_failed_one_way_message(site: Site, one_way: bool, error: Any) -> None:
    await site.receive(UID, one_way=one_way, wants_copy=True, payload=b'{"n":1,"one_way":true}')
    entry = await work(site, "take", 60)
    await work(site, "finish", entry, json.dumps({"ref": UID, "dst": "7", "err": error}))
    assert await site.redis.get(f"{FAILED_PREFIX}7 {UID}") == (entry if one_way and error else None)
    assert not await site.letters()


@pytest.mark.parametrize("step", ["finish", "retry"])
async def test_a_timeout_that_overtakes_the_workers_error_is_still_a_failure(site: Site, step: str) -> None:
    """After an outage of Redis, the sweep can run before the gateway has read the response."""
    await site.receive(UID, one_way=True, wants_copy=True)
    entry = await work(site, "take", 60)
    await site.redis.set(EXPIRY_CLOCK, DAY_S + 60)
    await work(site, step, entry, json.dumps({"ref": UID, "dst": "7", "err": {"code": 7, "message": "no stock"}}))
    await site.local.reports.sweep(time.time() + DAY_S + 60)
    ending = ending_after_delivery(Record(message=Message(one_way=True)), await take_report(site), is_received=True)
    assert ending is Ending.INTERRUPTED


@pytest.mark.parametrize("allowed_as", [(), ("@shops",)])
async def test_a_retried_message_does_not_expire_again(site: Site, allowed_as: Any) -> None:
    site.local.reports.allowed_as = lambda *_: allowed_as
    push = site.local.reports.push_of(7, Message(uid=UID, command="x", one_way=True, keep_s=60), True)
    await site.redis.lpush(push.list_name, push.value)
    await site.redis.set(EXPIRY_CLOCK, DAY_S)
    assert await work(site, "take", 60) == push.value


@pytest.mark.parametrize("is_late", [False, True])
async def test_a_sender_remembers_what_it_lacks(site: Site, is_late: bool) -> None:
    uids = []
    for _ in range(2):
        uids.append(await site.send(one_way=True))
        await site.conclude()
    await site.redis.delete(f"{keys.SPARE_PREFIX}7 {uids[0]}")  # as releases up to 0.10.0 did for their quota
    if is_late:
        await site.local.outcomes.sweep(time.time() + 3 * DAY_S)
    reports = [Message(kind=Message.FINISHED, uid=uid, error_code=7, has_copy=True) for uid in uids]
    await site.local.pushes(7, reports, True)
    site.start({})
    assert await lacking(site.local.queue.store, 7, reports) == uids[:1]
