"""What a correct worker survives. docs/guides/write-a-worker.md describes the handler that these checks need."""

from base64 import b64encode

from tests.support.waiting import until
from tests.workers.site import LEASE_S, QUEUE

ODD_PAYLOADS = (
    b'{"text":"a","text":"b"}',
    rb'{"text":"\ud83d"}',
    rb'{"\u0000":1,"text":"\u0000"}',
    b'{"text":"a","json":' + b"9" * 300 + b"}",
    b"[" * 32 + b"]" * 32,
    b"null",
    b"\xff",
    b"",
)


async def lost_reply_with_the_request(site):
    site.line.lose_replies_with = [b"lost-request"] * 2  # of the wait, and of `take`
    await site.send("lost-request")
    await site.expect("lost-request")
    assert site.line.lost, "no reply was lost"


async def lost_reply_to_the_response(site):
    site.line.lose_reply_to = b"lost-finish"
    await site.send("lost-finish")
    await site.expect("lost-finish")
    assert site.line.lost, "no reply was lost"


async def silent_connection(site):
    async def is_silent():
        return site.line.silent_at is None

    site.line.silent_at = QUEUE.encode()  # the wait, for which some libraries turn their timeout off
    await site.until(is_silent)
    await site.send("silent")
    await site.expect("silent")


async def demoted_primary(site):
    site.line.demoted_at = b"demoted-job"
    await site.send("demoted-job")
    await site.expect("demoted-job")
    assert site.line.demoted_at is None, "no connection was demoted"


async def slow_link(site):
    await site.kill_worker()
    site.line.slow_with = b"slow-job"
    await site.send("slow-job")
    await until(lambda: site.redis.llen(QUEUE))
    await site.start_worker()
    await site.expect("slow-job")


async def large_json_value(site):
    text = 'a "line" for 5 € 🙂\n' * 100_000  # 3.7 MiB as JSON, with escapes
    await site.send("large", text=text)
    await site.expect("large", result=text.upper())


async def failing_handler(site):
    await site.send("failing", json={"id": "failing", "text": [1]})
    await site.settle()
    outcomes = await site.outcomes("failing")
    assert outcomes == [500], f"the caller got {outcomes} instead of error 500"


async def odd_payloads(site):
    for payload in ODD_PAYLOADS:
        await site.send("odd", ver=1, now=0, dat=b64encode(payload).decode())
    await site.settle()
    outcomes = await site.outcomes("odd")
    assert len(outcomes) == len(ODD_PAYLOADS), f"the callers got {outcomes}"


async def script_loaded_once(site):
    await site.round_trip()
    site.line.repair()
    await site.settle()
    mark = b"local function withdraw("  # also in the SDK's script for a response, but not in that for a heartbeat
    assert mark in await site.redis.get("rmb:worker-script")
    assert not any(mark in sent for sent in site.line.sent.values()), "the worker sent the script again"
    await site.redis.script_flush()
    await site.round_trip()


async def backlog_in_order(site):
    await site.settle()  # a failed check may have left a request
    await site.kill_worker()
    jobs = [f"backlog-{number}" for number in range(20)]
    for job in jobs:
        await site.send(job, keep=3600)
    await until(lambda: site.redis.llen(QUEUE), equals=len(jobs))
    await site.start_worker()
    for job in jobs:
        await site.until(lambda job=job: site.outcomes(job))
    await site.expect(jobs[-1])
    assert site.runs("backlog") == jobs, f"the handler ran {site.runs('backlog')}"


async def expired_request(site):
    await site.kill_worker()
    await site.send("expired", exp=2)
    await site.send("current")  # keeps the list alive
    (error,) = await until(lambda: site.outcomes("expired"))
    await until(lambda: site.redis.llen(QUEUE), equals=1)
    await site.start_worker()
    await site.expect("expired", runs=0, result=error)
    await site.expect("current")


async def job_longer_than_its_lease(site):
    site.line.down_at = b"long-job"  # so that the next `take` cannot count as a renewal
    await site.send("long-job", seconds=LEASE_S + 2)
    await site.begun("long-job")
    deadlines = set()

    async def has_finished():
        for lease in await site.redis.keys("rmb:lease:*"):
            deadlines.add(await site.redis.pexpiretime(b"rmb:alive:" + lease.split(b":")[2]))
        return site.line.down

    await site.until(has_finished)
    site.line.repair()
    await site.expect("long-job")
    has_renewed = sum(deadline > 0 for deadline in deadlines) > 1
    assert has_renewed or not site.renews, "the lease was not renewed during the job"


async def response_after_the_lease_has_expired(site):
    async def is_requeued():
        return site.line.down and not await site.redis.keys("rmb:lease:*")

    site.line.down_at = b"late-job"
    await site.send("late-job")
    await site.until(is_requeued)
    site.line.repair()
    await site.expect("late-job")


async def kill_9(site):
    site.line.down_at = b"killed-job"  # the first run cannot finish, however late the signal comes
    await site.send("killed-job", seconds=1)
    await site.begun("killed-job")
    await site.kill_worker()
    site.line.repair()
    await site.start_worker()
    await site.expect("killed-job", runs=2)


async def sigterm_during_a_job(site):
    site.line.down_at = b"last-job"  # the job cannot finish before the signal
    await site.send("last-job", seconds=1)
    await site.send("following")
    await site.begun("last-job")
    site.terminate_worker()
    site.line.repair()
    assert await site.workers[-1].end() is not None, "the worker did not end"
    assert not await site.redis.keys("rmb:lease:*"), "the worker left a request unfinished"
    await site.start_worker()
    await site.expect("last-job")
    await site.expect("following")


async def sigterm_without_a_gateway(site):
    async def is_waiting():
        return any(one["user"] == "app-shop" and "b" in one["flags"] for one in await site.redis.client_list())

    await site.until(is_waiting)
    site.line.down = True
    site.line.cut()
    site.terminate_worker()
    assert await site.workers[-1].end() is not None, "the idle worker did not end"
    await site.kill_worker()


async def gateway_restart(site):
    await site.send("restart", seconds=2)
    await site.begun("restart")
    await site.gateway.stop()
    await site.start_gateway()
    await site.expect("restart")


CHECKS = (
    lost_reply_with_the_request,
    lost_reply_to_the_response,
    silent_connection,
    demoted_primary,
    slow_link,
    large_json_value,
    failing_handler,
    odd_payloads,
    script_loaded_once,
    backlog_in_order,
    expired_request,
    job_longer_than_its_lease,
    response_after_the_lease_has_expired,
    kill_9,
    sigterm_during_a_job,
    sigterm_without_a_gateway,
    gateway_restart,
)


async def failure_of(check, site):
    """Run a check, and return why it failed, or None."""
    try:
        site.line.repair()
        await site.start_worker()
        await site.round_trip()
        await check(site)
    except (AssertionError, TimeoutError) as error:
        return str(error) or repr(error)
    return None
