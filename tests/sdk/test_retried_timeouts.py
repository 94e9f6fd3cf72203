"""With `retry_timeouts`, a timeout is retried, but never while its first run continues."""

import asyncio
import contextlib
import threading

import pytest

from rmb_peer.queues import keys
from rmb_peer.sdk import Service, late_handlers, leasing
from tests.sdk.test_service import serving
from tests.support.requests import answered, entry, value
from tests.support.waiting import NEVER_S, PATIENCE_S, until


class Job:
    """Handlers that outlast their timeout, and end with `outcome` once they are released."""

    def __init__(self, outcome):
        self.outcome = outcome
        self.requests = []
        self.released = threading.Event()

    def plain(self, request):
        self.requests.append(request)
        self.released.wait(PATIENCE_S)
        return self.outcome()

    async def in_a_thread(self, request):
        return await asyncio.to_thread(self.plain, request)

    async def stubborn(self, request):
        work = asyncio.create_task(self.in_a_thread(request))
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.shield(work)
        return await work


@pytest.fixture
def timed_out(redis_url, redis, monkeypatch):
    """Start a job, end its timeout, and check that its worker keeps the request."""
    monkeypatch.setattr(late_handlers, "CLEANUP_S", 0)
    monkeypatch.setattr(leasing, "WATCH_S", 0.01)
    monkeypatch.setattr(keys, "LATE_S", 0.05)

    @contextlib.asynccontextmanager
    async def start(kind, outcome, **options):
        job = Job(outcome)
        service = Service(redis_url, stop_grace_s=0)
        service.add("x", getattr(job, kind), timeout_s=NEVER_S, retry_timeouts=True, **options)
        await redis.lpush("msgbus.x", entry())
        try:
            async with serving(service):
                await until(lambda: job.requests)
                (slot,) = service._slots
                slot.watch._running[1].reschedule(0)
                await until(slot.watch.is_late)
                assert await redis.llen(slot.lease.list_name) == 1
                assert not await redis.exists(keys.LATER, keys.LOCAL_REPLIES)
                yield job, service
        finally:
            job.released.set()

    return start


@pytest.mark.parametrize("kind", ["plain", "stubborn"])
async def test_a_late_success_is_the_result(timed_out, redis, kind):
    async with timed_out(kind, lambda: 7) as (job, _):
        job.released.set()
        assert value(await answered(redis)) == 7
    assert len(job.requests) == 1
    assert not await redis.exists(keys.LATER)


@pytest.mark.parametrize("kind", ["plain", "in_a_thread", "stubborn"])
async def test_a_late_failure_is_retried_once_its_run_has_ended(timed_out, redis, kind):
    async with timed_out(kind, lambda: 1 / 0) as (job, _):
        job.released.set()
        (retry,) = await until(lambda: redis.zrange(keys.LATER, 0, -1))
    assert b'"attempt":2' in retry
    assert b"the service took too long" in retry


async def test_the_last_attempt_ends_as_a_timeout(timed_out, redis):
    async with timed_out("plain", lambda: 1 / 0, max_attempts=1) as (job, _):
        assert job.requests[0].should_stop
        job.released.set()
        assert (await answered(redis))["err"]["code"] == 504


@pytest.mark.parametrize("kind", ["plain", "in_a_thread"])
@pytest.mark.parametrize("end", [Service.stop, Service.abort])
async def test_an_abandoned_run_is_not_retried(timed_out, redis, kind, end):
    async with timed_out(kind, lambda: 7) as (_, service):
        end(service)
        assert (await answered(redis))["err"]["code"] in (503, 504)
    assert not await redis.exists(keys.LATER, "msgbus.x")
