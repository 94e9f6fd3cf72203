"""A sender goes back to a backup that lacks the later versions of its keys, which wait at their receiver."""

import asyncio
import json
from datetime import UTC, datetime, timedelta
from logging.handlers import BufferingHandler

import pytest

from rmb_peer.commands import backup, cancel, restore
from rmb_peer.durable.keys import LOST, LOST_ENDED
from rmb_peer.durable.sending import fetching
from rmb_peer.queues import keys
from rmb_peer.queues.keys import FAILED_PREFIX
from rmb_peer.runtime.logs import get_logger
from tests.gateway.stories.steps import WEEK_S, pop, run
from tests.support.processes import run_here
from tests.support.stepped.stories import eventually, story

pytestmark = pytest.mark.slow

LIST = "msgbus.remind"


async def push(office, text, **options):
    """Push a version of the key that is the first letter of its text."""
    fields = {"json": text, "ret": "receipts", "key": text[0], "keep": WEEK_S, "receipt": "delivered"}
    await office.send("clinic", "remind", one_way={"supersede": True, **options}, **fields)


async def deliver(office, *texts, **options):
    for text in texts:
        await office.redis.delete("receipts")
        await push(office, text, **options)
        while (await pop(office, "receipts")).get("receipt") != "delivered":
            pass


async def cancel_in_order(office, key):
    words = "--site", "clinic", "--key", key, "--in-order", "--json", "--redis", office.config.redis
    return json.loads((await run_here(cancel.main, *words)).out)


async def waiting(clinic):
    entries = [*await clinic.redis.lrange(LIST, 0, -1), *await clinic.redis.zrange(keys.LATER, 0, -1)]
    return sorted(json.loads(entry[entry.index(b"{") :])["json"] for entry in entries)


async def settles(office, clinic, *texts):
    await eventually(lambda: office.redis.exists(LOST_ENDED), equals=0)
    await eventually(lambda: waiting(clinic), equals=list(texts))


async def go_back(office, file):
    await office.stop()
    await office.redis.flushall()
    await run(office, restore, file)


async def sites(network):
    await network.relay("relay")
    return await network.site("office"), await network.site("clinic"), str(network.folder / "backup")


@story
async def test_a_new_request_for_a_key_removes_the_versions_that_the_backup_lacks(network):
    office, clinic, file = await sites(network)
    await deliver(office, "a1", "b1", "c1", "d1", "e1")
    await run(office, backup, file)
    await deliver(office, "a2", "c2", "d2", "d3", "e2", "f2", "g2", "h2")
    await deliver(office, "b2", not_before=(datetime.now(UTC) + timedelta(days=1)).isoformat())
    await deliver(office, "i2", supersede=False)
    await go_back(office, file)
    await office.start()

    await deliver(office, "a3", "c1", "d2", "e2", "g3")  # a new version, the backup's, a lost one, and the last one
    results = [await cancel_in_order(office, key) for key in "bgi"]
    await settles(office, clinic, "a3", "c1", "d2", "e2", "f2", "h2")
    assert [one["may_have_run"] for one in results] == [True] * 3

    # The program goes on to repeat what was lost. An offline site and a restart only delay the removal.
    await deliver(office, "d3")
    await clinic.stop()
    await push(office, "e3")
    await cancel_in_order(office, "f")
    await office.stop()
    await office.start()
    await asyncio.sleep(60)
    await clinic.start()
    await settles(office, clinic, "a3", "c1", "d3", "e3", "h2")

    # A running gateway notices that its Redis was emptied.
    await office.redis.flushall()
    await eventually(lambda: office.redis.exists(LOST))
    await deliver(office, "a4")
    await settles(office, clinic, "a4", "c1", "d3", "e3", "h2")


@story
async def test_a_lost_version_that_was_repeated_leaves_its_dead_letter_at_the_receiver(network):
    office, clinic, file = await sites(network)
    await run(office, backup, file)
    await deliver(office, "a1")
    await go_back(office, file)
    await office.start()
    await deliver(office, "a1")
    await settles(office, clinic, "a1")
    entry = await clinic.redis.rpop(LIST)
    request = json.loads(entry)
    failure = {"ref": request["ref"], "dst": request["src"], "err": {"code": 500, "message": "no table"}}
    copy = f"{FAILED_PREFIX}{request['src']} {request['ref']}"
    await clinic.redis.set(copy, entry)  # as a worker with a lease does
    await clinic.redis.lpush(request["ret"], json.dumps(failure))
    await eventually(lambda: clinic.redis.xlen(keys.DEAD), equals=1)
    assert await office.redis.xlen(keys.DEAD) == 0


@story
async def test_a_request_in_the_backup_removes_no_later_version(network):
    office, clinic, file = await sites(network)
    await office.stop()
    await push(office, "a1")
    await run(office, backup, file)
    await office.start()
    await deliver(office, "a2", "b1")
    await go_back(office, file)
    await office.start()
    await eventually(lambda: waiting(clinic), equals=["a1", "a2", "b1"])
    await asyncio.sleep(5)
    await deliver(office, "b2")
    await settles(office, clinic, "a1", "a2", "b2")
    await deliver(office, "a3")
    await settles(office, clinic, "a3", "b2")


@story
async def test_the_log_names_the_remedy_for_what_cannot_be_removed(network):
    office, clinic, file = await sites(network)
    await run(office, backup, file)
    await deliver(office, "a1", "b1")
    get_logger("durable").addHandler(log := BufferingHandler(10_000))

    def warnings():
        return [record.getMessage() for record in log.buffer if record.levelname == "WARNING"]

    await go_back(office, file)
    await office.start()
    await deliver(office, "b2")
    await settles(office, clinic, "a1", "b2")
    assert warnings() == []
    await pop(clinic, LIST)
    await deliver(office, "a2")
    await settles(office, clinic, "a2", "b2")
    assert ["may have run" in text for text in warnings()] == [True]

    async def ignore_question(*_):
        return fetching.Batch(version=1)

    fetching.held_requests = ignore_question  # a faulty site; a story has its own process
    await go_back(office, file)
    await office.start()
    await deliver(office, "a3")
    await settles(office, clinic, "a2", "a3", "b2")
    assert ["cannot list" in text for text in warnings()] == [False, True]
