"""A new version of a key waits until the handler of the old one has ended."""

import asyncio
import json
import sys
import threading
import time

import pytest

from rmb_peer.inspection.search import trace_of
from rmb_peer.inspection.timeline import timeline
from rmb_peer.queues import keys
from rmb_peer.queues.leasing import leases
from rmb_peer.queues.leasing.lease_upkeep import GatewayJanitor, publish_script
from rmb_peer.queues.leasing.stranded import StrandedRequests
from rmb_peer.queues.leasing.worker_reports import LATE_HANDLERS
from rmb_peer.sdk import Service
from tests.durable.test_generations import cancel_in_order
from tests.support.processes import background, environment
from tests.support.stepped_sites import EVERY_ENDING, KEEP_S, LIST, job_of, settle, stepped_sites
from tests.support.waiting import until


class Lab:
    """A sender, and a receiver whose workers `a` and `b` use the worker script."""

    def __init__(self, shop, hub):
        self.shop, self.hub, self.redis = shop, hub, hub.redis
        self.janitor = GatewayJanitor(hub.redis, StrandedRequests())

    async def step(self, worker, *words):
        script = await self.redis.get(keys.WORKER_SCRIPT)
        return await self.redis.eval(script, 1, keys.lease_list(worker, "0", "work"), *words)

    async def send(self, job, key="order", **one_way):
        uid = await self.shop.send(job, key, **(one_way or {"supersede": True}))
        await settle(self.shop, self.hub)
        return uid

    async def respond(self, step="finish", code=None):
        request = json.loads(self.old)
        error = code and {"code": code, "message": "no"}
        await self.step("a", step, self.old, json.dumps({"ref": request["ref"], "dst": request["src"], "err": error}))

    async def queued(self, after_s=0):
        await self.janitor.release_waiting(time.time() + after_s)
        return [job_of(json.loads(raw)) for raw in reversed(await self.redis.lrange(LIST, 0, -1))]


@pytest.fixture
async def idle_lab(store_of_worker):
    async with stepped_sites(store_of_worker) as sites:
        lab = Lab(*sites)
        await publish_script(lab.redis)
        await lab.step("b", "take", 300)
        yield lab


@pytest.fixture
async def lab(idle_lab):
    await idle_lab.send("old")
    idle_lab.old = await idle_lab.step("a", "take", 30)
    return idle_lab


async def die(lab):
    await lab.redis.delete(keys.ALIVE_PREFIX + "a")
    await lab.janitor.sweep()


ENDS = {
    "succeeds": lambda lab: lab.respond(),
    "fails": lambda lab: lab.respond(code=500),
    "asks for a retry": lambda lab: lab.respond("retry", 503),
    "leaves": lambda lab: lab.step("a", "leave"),
    "restarts under its name": lambda lab: lab.step("a", "take", 30),
    "dies": die,
}


@pytest.mark.parametrize("end", ENDS)
async def test_only_the_last_version_runs_when_the_old_handler_has_ended(lab, end):
    await lab.send("second")
    await lab.send("third")
    await lab.send("other", "another key")
    lab.hub.restart()
    assert await lab.queued() == ["other"]
    await lab.redis.delete(LIST)
    old = json.loads(lab.old)
    assert await lab.step("a", "watch", 30, old["src"], old["ref"], 0) == [1]
    assert await ENDS[end](lab) != lab.old
    assert await lab.queued() == ["third"]
    assert not await lab.redis.exists(keys.DEAD, keys.LATER, keys.PARKED, keys.UNENDED)
    assert not await lab.redis.keys(keys.TRIES_PREFIX + "?" * 40)


async def test_a_send_after_a_cancellation_in_order_waits_and_can_be_replaced(lab):
    await cancel_in_order(lab.shop, "order")
    await lab.send("second", supersede=False)
    await lab.send("third", replace=True)
    assert await lab.queued() == []
    await lab.respond()
    assert await lab.queued() == ["third"]


@pytest.mark.parametrize("is_amended_first", [False, True])
@pytest.mark.parametrize("end", ["leaves", "restarts under its name", "dies"])
async def test_a_handler_that_outlasts_its_timeout_is_waited_for(lab, end, is_amended_first):
    if is_amended_first:
        await lab.send("new")
    await lab.respond(code=504)
    if not is_amended_first:
        await lab.hub.take_input()
        await lab.send("new")
    assert await lab.queued() == []
    await ENDS[end](lab)
    assert await lab.queued() == ["new"]


async def test_the_only_slot_keeps_the_order_of_its_list(lab):
    await lab.redis.srem(keys.LEASES, keys.lease_list("b", "0", "work"))
    await lab.send("new")
    await lab.send("other", "another key")
    assert await lab.queued() == ["new", "other"]
    await lab.respond()
    assert await lab.queued() == ["new", "other"]
    assert not await lab.redis.exists(keys.PARKED)


@pytest.mark.parametrize("worker", ["script", "python"])
async def test_a_worker_that_joins_the_only_slot_leaves_the_new_version(lab, worker):
    await lab.redis.srem(keys.LEASES, keys.lease_list("b", "0", "work"))
    await lab.send("new")
    await lab.send("other", "another key")
    if worker == "script":
        jobs = [job_of(json.loads(await lab.step("b", "take", 30)))]
    else:
        service, jobs = Service(lab.hub.url), []
        service.add("work", lambda request: jobs.append(request.json()))
        async with service:
            await until(lambda: "other" in jobs)
    assert (jobs, await lab.queued()) == (["other"], [])
    await lab.respond()
    assert await lab.queued() == ["new"]


async def test_the_handler_of_a_retried_dead_letter_is_waited_for(lab):
    await lab.respond(code=500)
    await lab.hub.take_input()
    await settle(lab.shop, lab.hub)
    assert await lab.shop.dead("retry", *EVERY_ENDING)
    await settle(lab.shop, lab.hub)
    lab.old = await lab.step("a", "take", 30)
    await lab.send("new")
    assert await lab.queued() == []
    await lab.respond()
    assert await lab.queued() == ["new"]


async def test_the_policy_of_an_older_janitor_does_not_retry_the_cancelled_version(lab):
    await lab.send("new")
    (counter,) = await lab.redis.keys(keys.TRIES_PREFIX + "?" * 40)
    assert isinstance(leases.fate(lab.old, int(await lab.redis.get(counter)) + 1, 1000, 0), leases.GiveUp)


async def test_behind_a_hung_handler_it_is_shown_and_expires(lab):
    uid = await lab.send("new")
    trace = lab.hub._inspect(lambda store: trace_of(store, uid))
    assert "the handler of an earlier version" in timeline(trace, time.time()).summary
    for after_s, late in ((keys.PARKED_LATE_S - 10, []), (keys.PARKED_LATE_S, ["work"])):
        assert await lab.queued(after_s) == []
        assert await LATE_HANDLERS.recent(lab.redis.execute_command) == late
    assert await lab.queued(KEEP_S) == []
    await lab.hub.local.reports.sweep(time.time() + KEEP_S + 5)
    await settle(lab.shop, lab.hub)
    (letter,) = (await lab.shop.letters()).values()
    assert letter["job"] == "new"
    assert b"the handler of an earlier version" in letter[b"reason"]
    assert not await lab.redis.exists(keys.LATER, keys.PARKED, keys.OVERDUE)


@pytest.mark.slow
@pytest.mark.parametrize("timeout_s", [None, 0.1])
@pytest.mark.parametrize("kind", ["plain", "in_a_thread", "stubborn"])
async def test_a_python_handler_is_signalled_and_waited_for(idle_lab, kind, timeout_s):
    lab, requests, may_end = idle_lab, [], threading.Event()

    def plain(request):
        requests.append(request)
        may_end.wait()

    async def in_a_thread(request):
        await asyncio.to_thread(plain, request)

    async def stubborn(request):
        try:
            await in_a_thread(request)
        except asyncio.CancelledError:
            await asyncio.to_thread(may_end.wait)
            raise

    service = Service(lab.hub.url)
    service.add("work", locals()[kind], timeout_s=timeout_s)
    async with service:
        try:
            await lab.send("old")
            await until(lambda: requests)
            if timeout_s:
                await until(lambda: lab.redis.exists(keys.LOCAL_REPLIES))
                await lab.hub.take_input()
            await lab.send("new")
            await until(lambda: service._slots[0].watch.has_thread or kind == "stubborn")
            await until(
                lambda: requests[0].should_stop or (kind == "stubborn" and (timeout_s or service._slots[0].is_lost))
            )
            assert await lab.queued() == []
            assert await lab.redis.exists(keys.PARKED)
        finally:
            may_end.set()

        async def has_run():
            await lab.queued()
            return len(requests) == 2

        await until(has_run)
    assert [request.json() for request in requests] == ["old", "new"]
    assert not await lab.redis.exists(keys.DEAD)
    assert not await lab.redis.keys(keys.TRIES_PREFIX + "?" * 40)


@pytest.mark.slow
async def test_serve_ends_its_program_before_the_new_version_starts(idle_lab, tmp_path):
    lab = idle_lab
    (notes := tmp_path / "notes").touch()
    program = "cat >>notes; echo >>notes; if [ -e pid ]; then kill -0 $(cat pid) || echo alone >>notes; exit; fi; "
    program += "echo $$ >pid; exec sleep 600"
    words = ["-m", "rmb_peer", "serve", "work", "--redis", lab.hub.url, "--workers", "2", "--", "sh", "-c", program]

    async def noted():
        await lab.queued()
        return notes.read_text().split()

    async with background(
        await asyncio.create_subprocess_exec(sys.executable, *words, env=environment(), cwd=tmp_path)
    ):
        await lab.send("old")
        await until((tmp_path / "pid").exists)
        await lab.send("new")
        await until(noted, equals=['"old"', '"new"', "alone"])
