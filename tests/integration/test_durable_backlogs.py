"""Backlogs of durable messages that expire, are retried and are cancelled in bulk, with real gateways."""

import json

import pytest

from rmb_peer.commands import cancel, dead, status
from rmb_peer.durable import keys as durable_keys
from rmb_peer.inspection.health import gateway_problems
from rmb_peer.queues import keys
from tests.support.processes import run_here
from tests.support.shared_network import shared_network, tidy_network
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

SENDER = ("-k", "ed25519", "--durable-bytes-max", "400000", "--dead-bytes", "20000")
shared = shared_network(SENDER, ("-k", "ed25519", "--name", "lisbon"))
net = tidy_network()


async def send(site, numbers, **fields):
    common = {"cmd": "order", "dst": "lisbon", "one_way": True, "keep": 3600} | fields
    await site.redis.lpush(keys.LOCAL_REQUESTS, *(json.dumps({"json": n, "ref": str(n)} | common) for n in numbers))
    await until(lambda: is_taken(site))


async def is_taken(site):
    return not await site.redis.exists(keys.LOCAL_REQUESTS, keys.TAKING_REQUESTS) and not await site.redis.xlen(
        keys.OUTBOX
    )


async def work(sender, receiver, count):
    """Respond to so many orders, wait until their sender knows that, and return their numbers."""
    numbers = []
    for _ in range(count):
        await receiver.respond(request := await receiver.pop("msgbus.order"))
        numbers.append(request["json"])
    await until(lambda: sender.redis.exists(durable_keys.DEADLINES, durable_keys.AWAITED_DEADLINES), equals=0)
    return numbers


async def run(command, site, *arguments):
    return await run_here(command.main, *arguments, "--redis", site.store.url)


async def test_a_backlog_above_the_quota_is_retried_in_its_order(net):
    """While the site is offline, what does not fit stays a dead letter; none is rejected or overtaken."""
    a, b = net.sites
    await b.gateway.kill()
    for first in (0, 200, 400):
        await send(a, range(first, first + 200), keep=1)
        await until(lambda: a.redis.xlen(keys.DEAD), equals=first + 200)
    await a.redis.eval(  # a longer `keep`, so that they do not expire again
        """for _, row in ipairs(redis.call("XRANGE", KEYS[1], "-", "+")) do
          row[2][6] = row[2][6]:gsub('"keep":1', '"keep":3600')
          redis.call("XADD", KEYS[1], "*", unpack(row[2]))
          redis.call("XDEL", KEYS[1], row[1])
        end""", 1, keys.DEAD,
    )  # fmt: skip
    ended = await run(dead, a, "retry", "--all", "--site", str(b.twin), "--timeout", "0.2", "--json")
    moved = len(json.loads(ended.out)["retried"])
    assert (ended.code, "--durable-share" in ended.err, 200 < moved < 300) == (1, True, True)
    await until(lambda: is_taken(a))
    assert (await a.redis.zcard(durable_keys.DEADLINES), await a.redis.xlen(keys.DEAD)) == (moved, 600 - moved)
    await b.gateway.start()
    assert (await run(dead, a, "retry", "--all", "--site", "lisbon", "--timeout", "60")).code == 0
    assert await work(a, b, 600) == list(range(600))
    assert not await a.redis.xlen(keys.DEAD)


async def test_messages_that_failed_at_the_service_are_retried_in_their_order(net):
    a, b = net.sites
    await send(a, range(20))
    for received in reversed(await b.pop_all(20, "msgbus.order")):
        await b.respond(received, err={"code": 7, "message": "no stock"})
    await until(lambda: a.redis.xlen(keys.DEAD), equals=20)
    assert (await run(dead, a, "retry", "--all", "--command", "order")).out == b"retried: 20\n"
    assert await work(a, b, 20) == list(range(20))


@pytest.mark.release
async def test_cancelling_by_site_command_and_ordering_key(net):
    a, b = net.sites
    await b.gateway.kill()
    await send(a, range(10), ret="my-ret", cmd="typo")
    await send(a, range(10, 20), ret="my-ret", cmd="typo", ordering_key="k")
    await send(a, range(20, 23), ret="my-ret", ordering_key="j")
    await send(a, range(23, 25))
    ended = await run(cancel, a, "--site", str(b.twin), "--dry-run", "--json")
    assert json.loads(ended.out)["cancelled"] == 25
    assert (await run(cancel, a, "--site", "lisbon", "--command", "typo", "--timeout", "60")).code == 0
    assert [(one["ref"], one["err"]["code"]) for one in await a.pop_all(20)] == [(str(n), 499) for n in range(20)]
    await a.gateway.kill()
    assert (await run(cancel, a, "--ordering-key", "j", "--timeout", "0.1")).code == 3
    await a.gateway.start()
    await b.gateway.start()
    assert [one["err"]["code"] for one in await a.pop_all(3)] == [499] * 3
    assert await work(a, b, 2) == [23, 24]
    ended = await run(cancel, a, "--site", "lisbom")
    assert (ended.code, "does not know the name lisbom" in ended.err) == (1, True)
    assert not await a.redis.xlen(keys.DEAD)


async def test_dropped_letters_are_shown_until_they_are_acknowledged(net):
    a, _ = net.sites

    async def problems():
        found = json.loads((await run(status, a, "--json")).out)["problems"]
        return [one["text"].split()[2] for one in found if one["what"] == "dead letters"]

    async def published():
        """What the status page shows."""
        return [one.cause for one in gateway_problems(json.loads(await a.redis.get(keys.STATUS_LIVE)), None)][:1]

    await a.redis.lpush(keys.LOCAL_REQUESTS, *["x" * 3000] * 5)
    await until(problems, equals=["use"])
    await a.redis.lpush(keys.LOCAL_REQUESTS, *["x" * 3000] * 3)
    await until(published, equals=["Dead letters were dropped: 2 exceeded --dead-bytes"])
    assert await problems() == ["were", "use"]
    assert (await run(dead, a, "acknowledge")).code == 0
    assert await problems() == []
    await a.redis.lpush(keys.LOCAL_REQUESTS, "x" * 3000)
    await until(problems, equals=["were"])


@pytest.mark.release
async def test_responses_for_a_site_that_is_gone_can_be_cancelled(net):
    a, b = net.sites
    await a.redis.delete(keys.DEAD)
    await b.push(a.twin, keep=3600)
    request = await a.pop("msgbus.test.echo")
    await b.gateway.kill()
    await a.respond(request)
    await until(lambda: a.redis.zcard(f"{durable_keys.QUEUE_PREFIX}{b.twin}/reports"), equals=1)
    assert (await run(cancel, a, "--site", str(b.twin), "--responses", "--timeout", "60")).code == 0
    assert (await a.redis.exists(durable_keys.DEADLINES), await a.redis.xlen(keys.DEAD)) == (0, 1)
