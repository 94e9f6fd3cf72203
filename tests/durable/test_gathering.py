"""Which reports gather, and the calls to Redis that a message no longer needs."""

import asyncio

import pytest

from rmb_peer.durable import keys, queues
from rmb_peer.durable.receiving.reports import Reply
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.pb.durable_pb2 import Message
from rmb_peer.queues.codec.messages import OutgoingResponse
from tests.durable.test_local_programs import Site
from tests.durable.test_local_programs import site as site
from tests.support.durable_pair import durable_pair
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="session")

REPORTS = "7/reports"


def watch_wakes(site: Site) -> list[str]:
    site.local.queue.on_added = (woken := []).append
    return woken


@pytest.mark.parametrize(
    ("fields", "error", "gathers"),
    [
        ({"one_way": True}, None, True),
        ({"one_way": True}, (500, "failed"), False),
        ({"one_way": True, "wants_finished": True}, None, False),
        ({}, None, False),
    ],
)
async def test_only_an_unwatched_success_gathers_and_it_is_stored_at_once(site: Site, fields, error, gathers) -> None:
    woken = watch_wakes(site)
    await site.receive("u", **fields)
    response = OutgoingResponse("u", b"1", Address(7), None, 0, None)._replace(error=error)
    await site.local.reports.take([Reply(await site.take(b"1"), response)])
    assert woken == ([] if gathers else [REPORTS])
    assert [report.uid for report in await site.queued(REPORTS)] == ["u"]
    await until(lambda: woken)


async def test_reports_share_one_wait_and_a_stop_ends_it(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queues, "GATHER_S", 3600)
    monkeypatch.setattr(queues, "HURRY_S_MAX", 0.001)
    woken = watch_wakes(site)
    for uid in "abc":
        await site.receive(uid, one_way=True)
        await site.respond(uid, b"1")
    await site.local.queue.hurry()  # returns although nothing is sent
    assert (woken, len(await site.queued(REPORTS))) == ([REPORTS], 3)


async def test_a_stop_waits_until_the_gathered_reports_have_arrived(store_of_worker, monkeypatch) -> None:
    monkeypatch.setattr(queues, "GATHER_S", 3600)
    monkeypatch.setattr(queues, "HURRY_S_MAX", 3600)
    monkeypatch.setattr("rmb_peer.durable.sending.sender.RESCAN_EVERY", 10**9)
    async with durable_pair(store_of_worker) as pair:
        await pair.add("first")
        await pair.start_sender()
        await pair.drained()
        await pair.add("gathered", may_wait=True)
        await pair.queue.hurry()
        assert await pair.delivered() == ["first", "gathered"]


async def test_a_selection_is_last_only_at_the_end_of_its_queue(site: Site) -> None:
    for destination in (7, 7, 8, 7):
        await site.send(dst=destination)

    async def select(count_max=9, bytes_max=9999, **options):
        selection = await site.local.queue.select("7", None, count_max, bytes_max, 0, **options)
        return len(selection.ids), selection.is_last

    assert await select() == (3, True)
    assert await select(count_max=2) == (2, False)
    assert await select(bytes_max=1) == (1, False)
    assert await select(aliases=["8"]) == (2, False)


async def test_overtaken_requests_are_read_in_limited_pages(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queues, "STOP_BYTES_MAX", 1500)
    uids = [await site.send(json="x" * 1000) for _ in range(5)]
    ids = await site.local.queue.first("7")
    await site.redis.set(keys.MESSAGE_PREFIX + str(ids[0]), "damaged")
    page, rest = await site.local.queue.first_records(ids)
    assert ([one for one, _ in page], rest) == (ids[1:3], ids[3:])
    reports = [Message(kind=Message.RESPONSE, uid=uid, payload=b"%d" % at) for at, uid in enumerate(uids)]
    await asyncio.gather(*(site.local.pushes(7, reports, True) for _ in range(2)))
    assert (await site.told(), await site.local.queue.first("7")) == ([1, 2, 3, 4], ids[:1])
