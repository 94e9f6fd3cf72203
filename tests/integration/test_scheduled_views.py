"""What `where`, `queues` and the health checks show of a scheduled message."""

import asyncio
import json
import time

import pytest

from rmb_peer.commands import queues, status, where
from rmb_peer.durable import keys as durable_keys
from rmb_peer.inspection import retries
from rmb_peer.inspection.store_reader import StoreReader, clock_text
from rmb_peer.inspection.waiting_work import stuck_queues
from rmb_peer.queues import keys
from rmb_peer.store.library import open_synchronous_redis
from tests.integration.test_durable_scheduled import send
from tests.queues.test_retry import request
from tests.support.programs import network
from tests.support.services import valkey
from tests.support.waiting import until

pytestmark = pytest.mark.slow
DAY_S = 86400


@pytest.mark.release
async def test_both_sites_show_the_time_and_no_problem(tmp_path, capsys):
    async def run(command, site, *words):
        code = await asyncio.to_thread(command.main, ["--redis", site.store.url, *words])
        return code, capsys.readouterr().out

    async def rows(command, site, *words):
        return [json.loads(line) for line in (await run(command, site, "--json", *words))[1].splitlines()]

    async def summaries(site, *uid):
        return [(one["verdict"], one["summary"].partition(";")[0]) for one in await rows(where, site, *uid)]

    at_s = int(time.time()) + 5 * DAY_S
    expected = [("under way", f"scheduled for {clock_text(at_s)}")]
    async with network(tmp_path, (), ()) as net:
        a, b = net.sites
        await b.gateway.kill()
        await send(a, at_s, dst=b.twin, keep=6 * DAY_S, receipt="delivered")
        uid = (await a.pop())["uid"]
        assert await summaries(a, uid) == expected
        await b.gateway.start()
        assert (await a.pop())["receipt"] == "delivered"
        for site, what in ((a, "scheduled at site"), (b, "scheduled")):
            await until(lambda site=site: summaries(site), equals=expected)
            await site.redis.delete(keys.JOURNAL)
            assert await summaries(site, uid) == expected
            found = [one for one in await rows(queues, site) if one["entries"]]
            assert [(one["what"], one["entries"], one["next_at_s"]) for one in found] == [(what, 1, at_s)]
            code, table = await run(queues, site, "--limit", "0")
            assert (code, clock_text(at_s) in table, "retries" in table) == (0, True, False)
            assert (await run(status, site, "--check"))[0] == 0
        assert await a.redis.zscore(durable_keys.AWAITED_DEADLINES, f"{b.twin} {uid}") > at_s


async def test_the_age_counts_from_the_due_time(tmp_path):
    async with network(tmp_path, (), ()) as net:
        a, b = net.sites
        await send(a, at_s := int(time.time()) + 3, dst=b.twin)
        await until(lambda: b.redis.llen("msgbus.prices"))
        with open_synchronous_redis(b.store.url, answer_s_max=60) as redis:
            store = StoreReader(redis)
            due_s = json.loads(redis.lindex("msgbus.prices", 0))["now"]  # the arrival, on a slow machine
            assert due_s >= at_s
            for late_s, codes in ((20, []), (30, ["service_waiting"])):
                store.now_s = lambda late_s=late_s: due_s + late_s
                assert [problem.code for problem in stuck_queues(store.waiting_queues())] == codes


async def test_scheduled_messages_raise_no_alarm_and_hide_no_retry(tmp_path, monkeypatch):
    monkeypatch.setattr(retries, "SAMPLE_MAX", 5)
    now_s = int(time.time())
    scheduled = [request(f"u-{n}")[:-1] + b',"not_before":%d}' % (now_s + DAY_S) for n in range(300)]
    async with valkey(tmp_path, port=0) as (server, client):
        await client.zadd(keys.LATER, {b"01:1:x" + entry: now_s + DAY_S for entry in scheduled})
        with open_synchronous_redis(f"{server.url}?protocol=2", answer_s_max=60) as redis:
            store = StoreReader(redis)
            store.now_s = lambda: now_s + DAY_S - 60
            assert stuck_queues(store.waiting_queues()) == []
            await client.zadd(keys.LATER, {b"02:1:x" + scheduled[0][:-1] + b',"attempt":2}': now_s + 600})
            assert [problem.code for problem in stuck_queues(store.waiting_queues())] == ["retries_ending"]
            shown = [(one.what, one.entries) for one in retries.with_later(store.queues(), store) if one.entries]
            assert shown == [("unfinished work that waits for its next try", 1), ("retries", 1), ("scheduled", 300)]
