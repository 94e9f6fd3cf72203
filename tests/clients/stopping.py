"""Behaviours of a handler that should stop, and of a worker's lease and stop."""

import json
import time

import pytest

from rmb_peer.protocol.address import Address
from rmb_peer.queues import keys
from rmb_peer.queues.codec.messages import incoming_request
from rmb_peer.queues.leasing.worker_reports import LATE_HANDLERS
from tests.clients.calling import TIMEOUTS_S, failure
from tests.clients.own_redis import give_job, own_redis, succeeded
from tests.clients.serving import expect_results, push_jobs
from tests.support.waiting import until
from tests.workers.site import kill


async def _heartbeats(redis):
    """The heartbeat keys of the workers that hold a request."""
    return {b"rmb:alive:" + lease.split(b":")[2] for lease in await redis.keys("rmb:lease:*")}


async def cancellation_signals_the_handler(bench):
    await bench.serve()
    trigger = bench.new_path()
    bench.begin("call", command="work", json={"id": "cancelled", "do": "signal"}, cancel_when=str(trigger))
    await until(lambda: bench.runs("cancelled"))
    trigger.touch()
    assert failure(await bench.outcome()) == (499, True)
    await bench.worker.until("stopped cancelled")


async def deadline_signals_the_handler(bench):
    await bench.serve()
    for timeout_s in TIMEOUTS_S:
        name = f"overdue{timeout_s}"
        await bench.ask("call", command="work", json={"id": name, "do": "signal"}, timeout=timeout_s)
        if bench.runs(name):
            break
    await bench.worker.until(f"stopped {name}")


async def _deliver(bench, name, age_s, life_s, one_way=False):
    """Give a ready worker a job that waits for its signal. Return when it expires."""
    await bench.work("empty")
    sent_s = int(time.time()) - age_s
    payload = json.dumps({"id": name, "do": "signal", "one_way": one_way}).encode()
    fields = {"uid": name, "source": Address(7), "command": "work", "tags": None, "schema": "application/json"}
    entry = incoming_request(**fields, payload=payload, expiration_s=life_s, timestamp_s=sent_s, one_way=one_way)
    if age_s:
        entry = json.dumps(json.loads(entry))  # the script expires only what is in a gateway's spelling
    await bench.porto.redis.lpush("msgbus.work", entry)
    may_expire = not (one_way or age_s)
    await until(lambda: bench.runs(name) or (may_expire and time.time() > sent_s + life_s))
    return sent_s + life_s


async def _cancel(bench, name):
    await bench.porto.redis.zadd(keys.CANCELLED, {f"7 {name}": time.time() + 600})
    for lease in await bench.porto.redis.keys("rmb:lease:*"):
        await bench.porto.redis.delete(lease)
    await bench.worker.until(f"stopped {name}")


async def signal_does_not_precede_the_callers_timeout(bench):
    """A request's `now` is rounded down, so its caller may wait for up to a second after it has expired."""
    for life_s in TIMEOUTS_S:
        name = f"punctual{life_s}"
        ends_s = await _deliver(bench, name, 0, life_s)
        if time.time() < ends_s:
            break
    await bench.worker.until(f"stopped {name}")
    assert time.time() > ends_s + 0.9


async def request_that_starts_late_gets_its_lifetime_again(bench):
    if bench.language.name in ("python", "serve"):
        pytest.skip("the SDK starts no call that has expired")
    await bench.work("empty")
    began_s = time.time()
    await _deliver(bench, "revived", 600, 2)
    await bench.worker.until("stopped revived")
    assert time.time() > began_s + 2


async def one_way_message_is_signalled_by_a_cancellation_but_not_by_its_keep(bench):
    await _deliver(bench, "kept", 0, 1, one_way=True)
    overdue_s = time.time() + 4  # its life, the rounding, and two of the worker's checks
    await until(lambda: time.time() > overdue_s)
    assert "stopped kept" not in bench.worker.output
    await _cancel(bench, "kept")


async def timeout_fails_the_call_and_a_hung_handler_is_reported_and_abandoned(bench):
    worker = await bench.replace_worker(TIMEOUT_SECONDS="1", GRACE_SECONDS="1")
    outcome = await bench.ask("call", command="work", json={"do": "hang"})
    assert failure(outcome) == (504, True)
    assert "took too long" in outcome["error"]["message"]
    if not bench.language.ends_handlers:
        await until(lambda: LATE_HANDLERS.recent(bench.porto.redis.execute_command), equals=["work"])
    worker.process.terminate()
    assert await worker.end() == 0, str(worker)
    assert bench.language.ends_handlers or "abandon" in worker.output


async def _send_version(bench, key, name, **job):
    job = {"id": name, "do": "empty"} | job
    message = {"cmd": "work", "dst": "porto", "json": job, "keep": 7200, "key": key, "one_way": {"supersede": True}}
    await bench.lisbon.redis.lpush(keys.LOCAL_REQUESTS, json.dumps(message))


async def _expect_new_version_only_after(bench, release, key):
    await _send_version(bench, key, f"{key}-new")
    await _send_version(bench, f"{key}-other", f"{key}-other")
    await until(lambda: bench.runs(f"{key}-other"))
    held_s = time.time() + 2  # in which a worker watches its lease, and the gateway looks at it
    await until(lambda: time.time() > held_s or bench.runs(f"{key}-new"))
    assert not bench.runs(f"{key}-new")
    release.touch()
    await until(lambda: bench.runs(key), equals=[f"{key}-new", f"{key}-old", f"{key}-other"])


async def new_version_waits_for_a_handler_that_is_cancelled_or_has_timed_out(bench):
    if bench.language.ends_handlers:
        pytest.skip("every handler ends at its signal")
    await bench.stop_worker()
    for key, settings in (("amended", {}), ("overran", {"TIMEOUT_SECONDS": "1"})):
        count = 1 if bench.language.concurrent else 2
        workers = [await bench.start_worker(bench.porto.direct_url, **settings) for _ in range(count)]
        release = bench.new_path()
        job = {"do": "overrun", "release": str(release)} if settings else {"do": "signal", "until": str(release)}
        await _send_version(bench, key, f"{key}-old", **job)
        await until(lambda key=key: f"late {key}-old" in bench.logs() or bench.runs("amended") == [f"{key}-old"])
        await _expect_new_version_only_after(bench, release, key)
        await until(lambda: "stopped amended-old" in bench.logs())
        for worker in workers:
            worker.process.terminate()
            assert await worker.end() == 0, str(worker)


async def timeout_is_retried_only_after_its_run_has_failed(bench):
    worker = await bench.replace_worker(TIMEOUT_SECONDS="1", RETRY_TIMEOUTS="1", GRACE_SECONDS="1")
    release = bench.new_path()
    job = {"do": "overrun", "release": str(release)}
    if not bench.language.ends_handlers:
        ids, _ = await push_jobs(bench, "overrun", 1, until=".", **job)
        await worker.until("late overrun")
        await bench.round_trip()
        assert await _heartbeats(bench.porto.redis)
        release.touch()
        await expect_results(bench, "overrun", ids)
        assert bench.runs("overrun") == ids
    outcome = await bench.ask("call", command="work", json=job | {"id": "failing"})
    assert failure(outcome) == (504, True)
    assert "(not retried: 2 attempts)" in outcome["error"]["message"]
    if not bench.language.ends_handlers:  # an abandoned handler may still run, so it is not retried
        bench.begin("call", command="work", json={"id": "endless", "do": "hang"})
        await until(lambda: bench.runs("endless"))
        worker.process.terminate()
        assert failure(await bench.outcome()) == (504, True)
    await kill(worker)


async def stop_abandons_a_handler_only_after_its_own_timeout(bench):
    """Neither worker has set a grace. The end of the one that is stopped later shows that 25 s have passed."""
    if bench.language.ends_handlers:
        pytest.skip("every handler ends at its timeout")
    release = bench.new_path()
    async with own_redis(bench) as servers:
        redis = servers.primary.client
        healthy = await bench.start_worker(servers.url, CONCURRENCY="1", TIMEOUT_SECONDS="600")
        await until(lambda: redis.exists(keys.LEASES))
        await give_job(redis, "import", life_s=4, do="empty", until=release, polls=True)
        await until(lambda: bench.runs("import"))
        healthy.process.terminate()
        await give_job(redis, "hung", do="hang")
        hung = await bench.start_worker(servers.url, TIMEOUT_SECONDS="7")
        await until(lambda: bench.runs("hung"))
        hung.process.terminate()
        await healthy.until("the stop waits for")
        assert "import" in healthy.output.partition("the stop waits for")[2]
        await until(lambda: redis.llen(keys.LOCAL_REPLIES))
        assert await hung.end() == 0, str(hung)
        assert "abandon" in hung.output
        assert "abandon" not in healthy.output
        release.touch()
        assert await healthy.end() == 0, str(healthy)
        assert await succeeded(redis) == ["import"]


async def stopping_worker_holds_no_request_that_it_has_not_started(bench):
    if not bench.language.concurrent:
        pytest.skip("this library has one slot")
    await bench.serve()
    stopping = bench.worker
    long_job, release = await push_jobs(bench, "long", 1)
    await until(lambda: bench.runs("long"))
    stopping.process.terminate()
    quick, release_quick = await push_jobs(bench, "quick", 2 * bench.handlers)
    release_quick.touch()
    bench.worker = await bench.start_worker(bench.porto.direct_url)
    await expect_results(bench, "quick", quick)
    assert stopping.runs
    release.touch()
    await expect_results(bench, "long", long_job)
    assert await stopping.end() == 0


async def long_lease_outlives_an_outage(bench):
    """After an outage, a janitor leaves each heartbeat 20 s, which is less than a third of this lease."""
    redis, line = bench.porto.redis, bench.porto.line
    worker = await bench.replace_worker(bench.porto.url, LEASE_SECONDS="900")
    ids, release = await push_jobs(bench, "outage", 1)
    await until(lambda: bench.runs("outage"))
    [heartbeat] = await _heartbeats(redis)
    line.cut()
    await redis.expire(heartbeat, 20)

    async def is_renewed():
        left_s = await redis.ttl(heartbeat)
        assert left_s >= 0, "the lease has ended"
        return left_s > 20

    await until(is_renewed)
    release.touch()
    await expect_results(bench, "outage", ids)
    assert bench.runs("outage") == ids
    await kill(worker)


async def lease_outlives_a_batch_of_short_blocking_jobs(bench):
    if not bench.language.concurrent:
        pytest.skip("this library has one slot")
    redis = bench.porto.redis
    await bench.stop_worker()
    ids, release = await push_jobs(bench, "batch", 20, block=0.4)
    release.touch()
    await until(lambda: redis.llen("msgbus.work"), equals=len(ids))
    worker = await bench.replace_worker(LEASE_SECONDS="6", CONCURRENCY=str(len(ids)))

    async def is_done():
        for heartbeat in await _heartbeats(redis):
            assert await redis.exists(heartbeat), "the lease has ended"
        return await bench.lisbon.redis.llen("batch") == len(ids)

    await until(is_done)
    assert {json.loads(one).get("json") for one in await bench.lisbon.redis.rpop("batch", len(ids))} == set(ids)
    await until(lambda: bench.runs("batch"), equals=sorted(ids))
    await kill(worker)
