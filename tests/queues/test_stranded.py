"""Requests that a repeated BLMOVE leaves in a live worker's lease list, on a real Valkey with a simulated clock."""

import asyncio
import itertools
import time
from types import SimpleNamespace

import pytest

from rmb_peer.commands import queues
from rmb_peer.inspection.health import gateway_problems
from rmb_peer.queues import keys
from rmb_peer.queues.leasing import lease_upkeep
from rmb_peer.queues.leasing.lease_upkeep import GatewayJanitor
from rmb_peer.queues.leasing.stranded import StrandedRequests
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.requests import entry
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

LEASE = "rmb:lease:w:1:x"


class Site:
    def __init__(self, redis):
        self.redis, self.stranded, self.waits = redis, StrandedRequests(), []
        self.janitor = GatewayJanitor(redis, self.stranded)

    async def reported(self, looks=1):
        for _ in range(looks):
            assert await self.janitor.sweep() == 0
            await self.janitor.look_for_stranded()
        return [lease.list_name for lease in self.stranded.doubtful]

    async def hold(self, request, beat="1"):
        await self.redis.set("rmb:alive:w", beat)
        await self.redis.sadd(keys.LEASES, LEASE)
        await self.redis.lpush(LEASE, request)

    async def wait(self, source, target):
        async def is_blocked():
            return (await self.redis.info("clients"))["blocked_clients"] == len(self.waits)

        self.waits.append(asyncio.create_task(self.redis.blmove(source, target, 99, "RIGHT", "LEFT")))
        await until(is_blocked)


@pytest.fixture
async def site(tmp_path, monkeypatch):
    monkeypatch.setattr(
        lease_upkeep, "time", SimpleNamespace(monotonic=itertools.count(step=200).__next__, time=time.time)
    )
    async with valkey(tmp_path, port=0) as (server, redis):
        made = Site(redis)
        made.url = server.url
        yield made
        await end_tasks(made.waits)


@pytest.mark.parametrize(("beat", "reported"), [("1", [LEASE]), ("script", []), ("checks", []), ("host 12", [])])
async def test_a_request_that_a_newer_one_overtook_is_reported_and_stays(site, beat, reported):
    await site.hold(entry(), beat)
    await site.hold(entry(ref="second"), beat)
    assert await site.reported() == []
    await site.redis.lpop(LEASE)
    assert await site.reported() == reported
    await site.wait("msgbus.x", LEASE)  # this may be a second worker with the same name and slot
    assert await site.reported(3) == reported
    await site.redis.lset(LEASE, 0, entry(ref="next"))
    assert await site.reported() == []


async def test_a_long_job_is_no_problem_and_is_logged_once(site, caplog):
    await site.hold(entry())
    await site.wait("another.", "p" * len(LEASE))
    assert await site.reported(10) == []
    (record,) = caplog.records
    assert await site.janitor.requeue(record.fields["id"])


async def test_a_running_janitor_reports_an_id_that_requeues_one_attempt(site, monkeypatch):
    monkeypatch.setattr(lease_upkeep, "LOOK_EVERY_S", 0.01)
    await site.hold(request := entry())
    await site.hold(entry(ref="second"))
    await site.reported()
    await site.redis.lpop(LEASE)
    await site.wait("msgbus.x", LEASE)
    site.waits.append(asyncio.create_task(site.janitor.watch_stranded()))
    await until(lambda: site.stranded.doubtful)
    (held,) = site.stranded.doubtful.values()
    for wanted, code in (("other", 1), (held, 0)):
        assert await asyncio.to_thread(queues.main, ["--redis", site.url, "--requeue", wanted]) == code
    assert await asyncio.wait_for(site.waits[0], PATIENCE_S) == request
    assert await asyncio.to_thread(queues.main, ["--redis", site.url, "--requeue", held]) == 1
    await until(lambda: not site.stranded.doubtful)


def test_the_status_names_a_doubtful_lease():
    assert any(LEASE in problem.cause for problem in gateway_problems({"doubtful_leases": {LEASE: "5f0c"}}, None))
