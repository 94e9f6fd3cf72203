"""Waiting retries in a real network."""

import asyncio
import json
import time

import pytest

from rmb_peer.cli import main
from rmb_peer.queues import keys
from rmb_peer.queues.keys import OWED_DEADLINES
from rmb_peer.sdk import Service
from tests.integration.test_cancellation import cancel
from tests.queues.test_retry import skip_pause
from tests.queues.test_worker_script import step
from tests.support.processes import run_here
from tests.support.requests import entry
from tests.support.shared_network import shared_network, tidy_network
from tests.support.waiting import NEVER_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), ())
net = tidy_network()


async def give_back(place, reason, delay_s):
    await until(lambda: place.redis.llen("msgbus.x"))
    request = json.loads(raw := await step(place.redis, "w", "next", 600))
    response = {"ref": request["ref"], "dst": request["src"], "err": {"code": 503, "message": reason}}
    assert await step(place.redis, "w", "retry", raw, json.dumps(response), delay_s)
    return request


async def shown(place, *arguments):
    ended = await run_here(main, *arguments, "--redis", place.store.url)
    return ended.out.decode()


async def test_a_retry_is_shown_survives_a_kill_and_ends_with_its_last_error(net):
    a, b = net.sites
    await a.push(b.twin, cmd="x", keep=86400, one_way=True)
    uid = (await give_back(b, "no database", 3600))["ref"]
    await b.gateway.kill()
    await b.redis.delete(keys.JOURNAL)
    assert "for attempt 2: no database" in await shown(b, "where", uid)
    assert "no database" in await shown(b, "queues")
    row = json.loads((await shown(b, "queues", "--json")).splitlines()[-1])
    assert (row["name"], row["what"], row["entries"]) == ("msgbus.x", "retries", 1)
    await b.gateway.start()
    assert await skip_pause(b.redis) == 3600
    assert (await give_back(b, "still none", 86400))["attempt"] == 2
    assert (await a.pop())["err"] == {"code": 503, "message": "still none"}
    ((_, letter),) = await a.redis.xrange(keys.DEAD)
    assert letter[b"reason"].endswith(b"still none; the work may be done, and a retry runs it again despite any key")
    assert not await b.redis.exists(keys.LATER, "msgbus.x", OWED_DEADLINES)


@pytest.mark.parametrize("fields", [{"exp": 3000}, {"keep": 86400, "one_way": True}])
async def test_a_waiting_retry_can_be_cancelled(net, fields):
    a, b = net.sites
    await a.push(b.twin, cmd="x", **fields)
    request = await give_back(b, "no database", 1000)
    assert await cancel(a, request["ref"]) == (0, ["removed"])
    assert (await a.pop())["err"]["code"] == 499
    assert not await b.redis.exists(keys.LATER)

    async def confirmed_timeline():
        return "outcome=removed" in (text := await shown(a, "where", request["ref"])) and text

    assert "may have run" not in await until(confirmed_timeline)


@pytest.mark.parametrize("fields", [{"exp": 3000}, {"keep": 86400, "one_way": True}])
async def test_a_cancellation_is_final_although_the_cleanup_fails(net, fields):
    a, b = net.sites
    begun = []
    service = Service(b.store.url)

    @service.command("x", retry_on=OSError)
    async def work(request):
        try:
            begun.append(request.uid)
            await asyncio.sleep(NEVER_S)
        finally:
            raise OSError

    async def says_may_have_run():
        return "it may have run" in await shown(a, "where", begun[0])

    async with service:
        await a.push(b.twin, cmd="x", **fields)
        await until(lambda: begun)
        assert (await cancel(a, begun[0]))[1] == ["stopped"]
    assert (await a.pop())["err"]["code"] == 499
    assert (len(begun), await b.redis.exists(keys.LATER, "msgbus.x")) == (1, 0)
    await until(says_may_have_run)


@pytest.mark.parametrize(("due_in_s", "is_stuck"), [(600, False), (-600, True)])
async def test_only_the_wait_after_the_pause_counts_as_stuck(net, due_in_s, is_stuck):
    place = net.sites[1]
    now_s = int(time.time())
    await place.redis.lpush("msgbus.x", entry(now=now_s - 3600, retry_at=now_s + due_in_s))
    assert ("service_waiting" in await shown(place, "status", "--json")) == is_stuck
    await place.redis.delete("msgbus.x")


@pytest.mark.ci_rows("fields1")
@pytest.mark.parametrize("fields", [{"exp": 3000}, {"keep": 86400, "exp": 3000}, {"keep": 86400, "one_way": True}])
async def test_the_receiver_cancels_the_retries_of_one_sender(net, fields):
    a, b = net.sites
    for sender in (a, b):
        await sender.push(b.twin, cmd="x", **fields)
        await give_back(b, "no account", 1000)
    words = "cancel", "--retries", "--site", str(a.twin)
    assert "1 would be cancelled" in await shown(b, *words, "--dry-run")
    assert await shown(b, *words, "--command", "y") == ""
    assert json.loads(await shown(b, *words, "--json")) == {"cancelled": 1, "sites": {str(a.twin): 1}, "dry_run": False}
    error = (await a.pop())["err"]
    assert (error["code"], error["message"].endswith("no account")) == (499, True)
    assert await b.redis.zcard(keys.LATER) == 1
    await shown(b, "cancel", "--retries", "--site", str(b.twin))
    assert (await b.pop())["err"]["code"] == 499
