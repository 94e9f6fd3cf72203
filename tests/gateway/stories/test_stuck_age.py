"""A service without a worker is stuck long before its requests' deadlines."""

import asyncio
import time
from datetime import UTC, datetime

import pytest

from rmb_peer.gateway.receiving import waiting_requests
from rmb_peer.queues import keys
from rmb_peer.sdk import RetryLater, Service
from tests.gateway.stories.steps import WEEK_S, comes, comes_in_gauge, healthy, pop, restart, sites
from tests.support.stepped.stories import eventually, story

pytestmark = pytest.mark.slow

STUCK_S = 60


async def schedule(site, delay_s, count=1):
    one_way = {"not_before": datetime.fromtimestamp(time.time() + delay_s, UTC).isoformat()}
    for _ in range(count):
        await site.send("hq", "remind", keep=WEEK_S, one_way=one_way)


@pytest.mark.release
@story
async def test_a_service_is_stuck_only_after_the_stuck_age_and_without_progress(network):
    [hq] = await sites(network, "hq")
    await schedule(hq, 5, count=4)
    await hq.send("hq", "print", keep=WEEK_S, one_way=True)
    await eventually(lambda: hq.redis.llen("msgbus.print"))
    await hq.send("hq", "print", exp=900)  # it is urgent, but not the oldest
    await asyncio.sleep(2 * STUCK_S)
    assert hq.codes() == {"service_waiting"}

    await restart(hq, stuck_age=STUCK_S)
    await schedule(hq, 86400)
    assert "`stuck-age`" in (await comes(hq, "service_stuck", everywhere=False)).cause
    await comes_in_gauge(hq, "service_stuck")
    assert {(one.code, one.subject) for one in hq.listed()} == {("service_stuck", "print"), ("service_stuck", "remind")}

    await hq.redis.rpop("msgbus.print", 2)
    for _ in range(3):  # a slow worker without a lease, which never responds
        await pop(hq, "msgbus.remind")
        await asyncio.sleep(STUCK_S - 15)
        assert hq.codes() == {"service_waiting"}

    async def fail(request):
        attempts.append(request.attempt)
        raise RetryLater("no database", delay_s=3600 if request.attempt == 3 else 20)

    attempts = []
    service = Service(hq.config.redis)
    service.command("remind")(fail)
    serving = asyncio.create_task(service.serve())
    for attempt in (1, 2):
        await eventually(lambda: attempts[-1:], equals=[attempt])
        await asyncio.sleep(5)
        assert hq.listed() == []
    assert "no database" in (await comes(hq, "service_stuck", everywhere=False)).cause
    serving.cancel()
    await hq.redis.delete(keys.LATER)
    await healthy(hq)


@story
async def test_a_failing_request_is_stuck_also_while_it_is_due_or_attempted(network):
    [hq] = await sites(network, "hq")
    await restart(hq, stuck_age=1)
    may_end = asyncio.Event()
    attempts = []

    async def handle(request):
        attempts.append(request.attempt)
        if request.attempt <= 3:
            raise RetryLater("no database", delay_s=40 if request.attempt == 3 else 1)
        await may_end.wait()

    def stuck():
        return [(one.code, one.subject, "no database" in one.cause) for one in hq.listed()]

    service = Service(hq.config.redis)
    service.command("remind")(handle)
    serving = asyncio.create_task(service.serve())
    await hq.send("hq", "remind", keep=WEEK_S, one_way=True)
    await comes(hq, "service_stuck", everywhere=False)
    serving.cancel()
    await eventually(lambda: hq.redis.llen("msgbus.remind"))
    assert stuck() == [("service_stuck", "remind", True)]

    service = Service(hq.config.redis)
    service.command("remind")(handle)
    serving = asyncio.create_task(service.serve())
    await eventually(lambda: attempts, equals=[1, 2, 3, 4])
    assert stuck() == [("service_stuck", "remind", True)]
    await comes(hq, "service_stuck")

    may_end.set()
    await healthy(hq)
    serving.cancel()


@pytest.mark.release
@story
async def test_a_handler_is_reported_only_once_it_has_itself_taken_that_long(network):
    [hq] = await sites(network, "hq")
    await restart(hq, stuck_age=STUCK_S)
    may_end = asyncio.Event()
    taken = []

    async def handle(request):
        taken.append(request.uid)
        await (asyncio.sleep(STUCK_S - 15) if len(taken) < 3 else may_end.wait())

    service = Service(hq.config.redis)
    service.command("remind")(handle)
    serving = asyncio.create_task(service.serve())
    await schedule(hq, 5, count=3)
    await eventually(lambda: len(taken), equals=3, timeout_s=3 * STUCK_S)
    await asyncio.sleep(STUCK_S - 15)
    assert hq.listed() == []
    assert "handler" in (await comes(hq, "service_waiting")).cause
    await schedule(hq, 5)  # a long job with a backlog wakes nobody
    await asyncio.sleep(2 * STUCK_S)
    assert [one.code for one in hq.listed()] == ["service_waiting"]
    may_end.set()
    await healthy(hq)
    serving.cancel()


@pytest.mark.release
@story
async def test_a_busy_worker_without_a_lease_is_stuck_only_once_it_may_be_dead(network):
    waiting_requests.OVERRUN_S = 3 * STUCK_S  # a story has its own process
    [hq] = await sites(network, "hq")
    await restart(hq, stuck_age=STUCK_S)
    for _ in range(2):
        await hq.send("hq", "print", keep=WEEK_S, one_way=True)
    await pop(hq, "msgbus.print")
    await asyncio.sleep(3 * STUCK_S)
    assert hq.codes() == {"service_waiting"}
    await asyncio.sleep(STUCK_S)
    await comes(hq, "service_stuck", everywhere=False)


@pytest.mark.release
@pytest.mark.parametrize("restarts", [False, True])
@story
async def test_scheduled_messages_are_stuck_only_if_their_worker_stops(network, restarts):
    [hq] = await sites(network, "hq")
    one_way = {"not_before": datetime.fromtimestamp(time.time() + 5, UTC).isoformat()}
    for _ in range(12):
        await hq.send("hq", "remind", keep=1500, one_way=one_way)
    await eventually(lambda: hq.redis.llen("msgbus.remind"), equals=12)
    if restarts:
        await restart(hq)
    for _ in range(8):
        await pop(hq, "msgbus.remind")
        await asyncio.sleep(10)
        assert hq.listed() == []
    await comes(hq, "service_stuck", everywhere=False)
