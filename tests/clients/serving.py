"""Behaviours of `serve`. tests/workers has the faults of a worker's connection."""

import json
import re
import time

from tests.clients.calling import BINARY, NOT_RUN, TRACEPARENT, VALUES, failure
from tests.support.waiting import NEVER_S, until
from tests.workers.site import LEASE_S, kill


async def push_jobs(bench, name, count, **fields):
    """Return the jobs' ids, and the file for which their handlers wait."""
    release = bench.new_path()
    ids = [f"{name}-{number}" for number in range(count)]
    for one in ids:
        job = {"id": one, "until": str(release), "do": "json", "value": one} | fields
        request = {"cmd": "work", "dst": "porto", "json": job, "ret": name, "exp": NEVER_S}
        await bench.lisbon.redis.lpush("msgbus.system.local", json.dumps(request))
    return ids, release


async def expect_results(bench, name, ids):
    await until(lambda: bench.lisbon.redis.llen(name), equals=len(ids))
    responses = await bench.lisbon.redis.rpop(name, len(ids))
    assert {json.loads(response).get("json") for response in responses} == set(ids)


async def handler_returns_json_bytes_or_nothing(bench):
    for value in VALUES:
        assert await bench.work("json", value) == {"result": value}
    assert await bench.work("bytes", BINARY, **{"as": "bytes"}) == {"result": BINARY}
    assert await bench.work("empty") == {"result": None}


async def one_way_error(bench, do):
    request = {"cmd": "work", "dst": "porto", "json": {"do": do}, "ret": do, "exp": 0, "keep": NEVER_S}
    durability = {"one_way": True, "receipt": "finished"}
    await bench.lisbon.redis.lpush("msgbus.system.local", json.dumps(request | durability))
    await until(lambda: bench.lisbon.redis.llen(do), equals=3)
    return json.loads(await bench.lisbon.redis.lpop(do)).get("err")


async def one_way_handler_can_return_anything_but_unfinished_work(bench):
    """The driver of a language without futures or generators crashes instead."""
    assert failure(await bench.work("unencodable")) == (500, True)
    assert await one_way_error(bench, "unencodable") is None
    assert await one_way_error(bench, "unfinished") is not None


async def handler_knows_the_caller(bench):
    assert await bench.work("caller") == {"result": "lisbon"}
    twin = int(await until(lambda: bench.lisbon.redis.hget("rmb:status", "twin")))
    assert await bench.work("source") == {"result": str(twin)}


async def handler_knows_the_deadline_and_the_trace(bench):
    before_s = time.time()
    deadline_s = (await bench.work("deadline", timeout=600))["result"]
    assert before_s + 590 < deadline_s < time.time() + 610
    assert await bench.work("trace", traceparent=TRACEPARENT) == {"result": TRACEPARENT}
    assert await bench.work("trace") == {"result": None}


async def passed_on_error_may_have_run(bench):
    await bench.serve()
    for code, text in NOT_RUN:
        outcome = await bench.ask("call", command="work", json={"do": "fail", "code": code, "value": text})
        assert failure(outcome) == (code, True)


async def named_error_is_retried_up_to_the_limit(bench):
    assert await bench.work("flaky", 2) == {"result": 2}
    outcome = await bench.work("flaky", 3)
    assert failure(outcome) == (503, True)
    assert "(not retried: 2 attempts)" in outcome["error"]["message"]


async def errors_of_a_handler_reach_the_caller(bench):
    assert failure(await bench.work("crash", "bad\x1b[2J\u202e\rinput\nforged line")) == (500, True)
    await until(lambda: "forged line" in bench.logs())
    assert not re.search("bad\x1b|\u202e|\rinput|\nforged line", bench.logs())
    outcome = await bench.work("fail", "no such item")
    assert failure(outcome) == (422, True)
    assert "no such item" in outcome["error"]["message"]


async def retry_later_runs_the_job_again(bench):
    assert await bench.work("retry", 1) == {"result": 2}


async def worker_takes_one_job_per_free_handler(bench):
    await bench.serve()
    ids, release = await push_jobs(bench, "busy", bench.handlers + 3)
    await until(lambda: bench.runs("busy"), equals=ids[: bench.handlers])
    await bench.round_trip()
    await until(lambda: bench.porto.redis.llen("msgbus.work"), equals=3)
    release.touch()
    await expect_results(bench, "busy", ids)
    await until(lambda: bench.runs("busy"), equals=ids)


async def stop_finishes_the_running_jobs(bench):
    await bench.serve()
    ids, release = await push_jobs(bench, "last", bench.handlers)
    await until(lambda: bench.runs("last"), equals=ids)
    bench.worker.process.terminate()
    await bench.round_trip()
    assert bench.worker.runs
    release.touch()
    assert await bench.worker.end() == 0
    await expect_results(bench, "last", ids)
    assert not await bench.porto.redis.keys("rmb:lease:*")


async def lease_is_renewed_and_ends_after_a_crash(bench):
    redis = bench.porto.redis
    deadlines = set()

    async def is_renewed():
        for lease in await redis.keys("rmb:lease:*"):
            deadlines.add(await redis.pexpiretime(b"rmb:alive:" + lease.split(b":")[2]))
        return sum(deadline > 0 for deadline in deadlines) > 1

    await bench.stop_worker()
    ids, release = await push_jobs(bench, "crashed", bench.handlers)  # a free handler would also set the heartbeat
    doomed = await bench.start_worker(bench.porto.direct_url, LEASE_S)
    await until(lambda: len(bench.runs("crashed")), equals=len(ids))
    await doomed.until(is_renewed)
    await kill(doomed)
    release.touch()
    await bench.serve()
    await expect_results(bench, "crashed", ids)
