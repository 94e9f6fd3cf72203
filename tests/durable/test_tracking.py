"""The rows of `where`, on the real scripts."""

import asyncio
import time
from random import Random
from types import SimpleNamespace

import pytest

from rmb_peer.commands.serving.conversions import error_of
from rmb_peer.commands.serving.program import ProgramEnding
from rmb_peer.durable import keys
from rmb_peer.durable.endings import reported_ending
from rmb_peer.durable.tracking import places, tracker
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.pb.durable_pb2 import Message
from rmb_peer.queues.codec.tracking import STATES, Query, read_query
from rmb_peer.queues.keys import DEAD, JOURNAL
from rmb_peer.queues.records.journal_chunks import pack
from tests.support.stepped_sites import HUB, KEEP_S, SHOP, in_seconds, job_of, settle, stepped_sites


@pytest.fixture
async def sites(store_of_worker):
    async with stepped_sites(store_of_worker) as made:
        yield made


async def rows(site, key="", between_pages=None, **filters):
    found, after = [], ""
    while after is not None:
        page, after = await site.durable.tracker.page(Query(key, after=after, **filters), {HUB: "hub"})
        found += page
        if between_pages:
            await between_pages()
    return found


async def state(site, key):
    return [(row.state, row.work) for row in await rows(site, key)]


async def run_one(shop, hub, code=None):
    await settle(shop, hub)
    await hub.respond(await hub.start_job(), code)
    await settle(shop, hub)


@pytest.mark.smoke
async def test_a_message_has_one_row_at_each_step(sites):
    shop, hub = sites
    began_s = int(time.time())

    async def check(expected, work="", is_open=True):
        [row] = await rows(shop, "order-1")
        assert (row.site, row.state, row.work, row.key, row.command) == ("hub", expected, work, "order-1", "work")
        assert began_s <= row.since <= time.time()
        assert await rows(shop) == await rows(shop, sites=["hub"]) == await rows(shop, sites=[HUB]) == [row] * is_open
        for other in ({"sites": ["porto"]}, {"command": "pay"}, {"older_than_s": 3600}, {"states": ["cancelled"]}):
            assert await rows(shop, **other) == await rows(shop, "order-1", **other) == []
        return row

    uid = await shop.send("job", "order-1")
    assert (await check("waiting")).uid == uid
    await settle(shop, hub)
    await check("delivered")
    await run_one(shop, hub, 500)
    assert (await check("failed", "failed")).why == "failed at hub with error 500: the handler's error"
    await shop.dead("retry", "--all")
    assert (await check("waiting")).uid != uid
    await run_one(shop, hub)
    await check("handled", is_open=False)
    await shop.send("job", "order-1")
    assert await state(shop, "order-1") == [("handled", "")], "its site drops a repeat"


async def test_the_row_of_a_key_is_that_of_its_latest_version(sites):
    shop, hub = sites
    await shop.send("monday", "visit", supersede=True)
    await run_one(shop, hub)
    uid = await shop.send("tuesday", "visit", supersede=True, not_before=in_seconds(600))
    await settle(shop, hub)
    [row] = await rows(shop, "visit")
    assert (row.state, row.uid, row.key, row.due > time.time() + 500) == ("scheduled", uid, "visit", True)
    assert await rows(shop) == [row]
    await shop.cancel(key="visit", dst=[HUB])
    assert await state(shop, "visit") == [("cancelled", "may be done")]


async def test_a_message_that_never_left_has_not_run_and_a_later_success_counts(sites):
    shop, hub = sites
    await shop.send("job", "k")
    await shop.fail_queue(102)
    assert await state(shop, "k") == [("failed", "not run")]
    [(entry, fields)] = await shop.redis.xrange(DEAD)
    await shop.redis.delete(DEAD)
    await shop.redis.xadd(DEAD, fields, id=f"{int(entry[:-2]) - 5000}-0")
    shop.restart()
    await shop.send("job", "k")
    await run_one(shop, hub)
    assert await state(shop, "k") == [("handled", "")]


async def test_a_late_response_gives_the_row_its_command_and_time(sites):
    shop, hub = sites
    await shop.send("job", "k")
    await settle(shop, hub)
    request = await hub.start_job()
    await hub.local.reports.sweep(time.time() + KEEP_S + 60)
    await settle(shop, hub)
    assert await state(shop, "k") == [("failed", "may be done")]
    await hub.respond(request)
    await settle(shop, hub)
    [row] = await rows(shop, "k", command="work", states=["handled"])
    assert row.since > time.time() - 600


@pytest.mark.parametrize("seed", range(3))
async def test_pages_miss_no_open_message_while_messages_move(sites, monkeypatch, seed):
    shop, hub = sites
    chance = Random(seed)
    monkeypatch.setattr(places, "COUNT", 3)
    monkeypatch.setattr(tracker, "PAGE_S_MAX", chance.choice((0, 60)))
    uids = {await shop.send(number, f"k{number}") for number in range(12)}

    async def move():
        if chance.random() < 0.5:
            await shop.transfer(hub, count=chance.randint(1, 3))
        elif request := await hub.start_job():
            await hub.respond(request, 500)
            await hub.transfer(shop)

    assert {row.uid for row in await rows(shop, between_pages=move, limit=chance.randint(1, 3))} == uids


async def test_finished_messages_come_from_the_journal_once_each(sites, monkeypatch):
    shop, _ = sites
    monkeypatch.setattr(places, "JOURNAL_COUNT", 2)
    for batch in range(5):
        ending = {"source": str(HUB), "ending": "finished", "command": "work"}
        events = [(1000, f"{batch}-{number}", "finished", ending) for number in range(batch)]
        await shop.redis.xadd(JOURNAL, {"c": pack([*events, (1000, "of 0.11.0", "finished", {"source": "2"})])})
    newest_first = [f"{batch}-{number}" for batch in range(5) for number in range(batch)][::-1]
    for limit in (1, 3, 100):
        assert [row.uid for row in await rows(shop, states=STATES, limit=limit)] == newest_first


@pytest.mark.parametrize("after", ["2 zz", "1 nan x", "3 1-1", "3 1-1 x", "0 1 x", "2 ١-١"])
async def test_an_invented_position_is_rejected(sites, after):
    with pytest.raises(BadRequest, match="previous page"):
        await sites[0].durable.tracker.page(Query(states=STATES, after=after), {})


@pytest.mark.parametrize(
    "ending", [ProgramEnding.KILLED_BY_SIGNAL, ProgramEnding.OUTPUT_TOO_LARGE, ProgramEnding.TIMED_OUT]
)
def test_the_work_of_a_program_that_did_not_end_by_itself_may_be_done(ending):
    code, text = error_of(SimpleNamespace(ending=ending, code=9, complaint="paid"))
    assert reported_ending(Message(error_code=code, error_text=text)).value.work == "may be done"


async def test_lookups_beside_cancellations_share_the_indexes(sites):
    shop, hub = sites
    for number in range(6):
        await shop.send(number, f"k{number}")
    await shop.fail_queue(102)
    for number in range(6, 12):
        await shop.send(number, f"k{number}")
    lookups = [rows(shop, f"k{number}") for number in range(12)]
    cancellations = [shop.cancel(key=f"k{number}", dst=[HUB]) for number in range(0, 12, 2)]
    results = await asyncio.gather(*lookups, *cancellations)
    assert all(len(results[number]) == 1 for number in range(1, 12, 2))
    assert [result["outcome"] for [result] in results[12:]] == ["removed"] * 6
    await shop.dead("retry", "--all")
    await settle(shop, hub)
    assert sorted(map(job_of, await hub.waiting())) == list(range(1, 12, 2))


@pytest.mark.parametrize("how", ["supersede", "cancel"])
async def test_an_amended_or_cancelled_order_leaves_no_failure_at_its_receiver(sites, how):
    shop, hub = sites
    await shop.send("wrong", "k", supersede=True)
    await run_one(shop, hub, 500)
    assert await hub.redis.zcard(keys.failures(SHOP, "work")) == 1
    await (shop.send("right", "k", supersede=True) if how == "supersede" else shop.cancel(key="k", dst=[HUB]))
    await shop.cancel()
    assert not shop.durable.open_cancellations.sites[str(HUB)].holds_back(["k"]), "the new version must not wait"
    await settle(shop, hub)
    assert await hub.redis.zcard(keys.failures(SHOP, "work")) == 0
    assert list(map(job_of, await hub.waiting())) == ["right"] * (how == "supersede")


@pytest.mark.parametrize(
    "fields",
    [
        None,
        [],
        {"state": "open"},
        {"states": "waiting"},
        {"states": [["waiting"]]},
        {"sites": "hub"},
        {"sites": ["@shops"]},
        {"sites": [True]},
        {"key": 17},
        {"key": "k" * 257},
        {"older_than_s": -1},
        {"older_than_s": "15min"},
        {"limit": 0},
        {"limit": 1001},
        {"after": 3},
    ],
)
def test_an_invalid_query_is_rejected(fields):
    with pytest.raises(BadRequest, match="must be"):
        read_query(fields)
