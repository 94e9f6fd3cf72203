"""A failed message survives an outage between today's receiver and a sender of this release or the last."""

import asyncio
import json
import os
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import pytest

from rmb_peer.commands import dead
from rmb_peer.durable import keys
from rmb_peer.queues.keys import DEAD, LOCAL_REQUESTS, OUTBOX, TAKING_REQUESTS
from rmb_peer.sdk import Request, Service, ServiceError
from tests.support.first_release import OLDEST_PEER, first_release
from tests.support.processes import run_here
from tests.support.programs import Network, RelayProgram, payload, running
from tests.support.programs import site as new_site
from tests.support.waiting import until

pytestmark = pytest.mark.release

SENDERS = [("last", "last"), ("today", "today"), ("today", "last"), ("last", "today")]
"""The version that sends, and the version that returns after the outage."""

KEEP_S = {"short outage": 3600, "long outage": 6}


@asynccontextmanager
async def network(folder, size, relay_release):
    relay = RelayProgram(folder / "relay")
    relay._env.update(relay_release)
    async with running(relay), AsyncExitStack() as stack:
        planned = [new_site(folder / f"site{number}", [relay.url]) for number in range(size)]
        yield Network(relay, await asyncio.gather(*map(stack.enter_async_context, planned)))


async def jobs(site):
    """Return the payload of each dead letter, by id."""
    return {name.decode(): payload_of(fields[b"raw"]) for name, fields in await site.redis.xrange(DEAD)}


def payload_of(raw):
    return json.loads(payload(json.loads(raw)))


async def retry(site, *selection):
    assert (await run_here(dead.main, "retry", *selection, "--redis", site.store.url)).code == 0


async def start_stopped(sites):
    await asyncio.gather(*(site.gateway.start() for site in sites if not site.gateway.runs))


async def end_shortest_wait(office):
    """Move the sender's deadline for the outcome of the long outage's order into the past."""
    (name,) = await office.redis.zrange(keys.AWAITED_DEADLINES, 0, 0)
    await office.redis.zadd(keys.AWAITED_DEADLINES, {name: 0})
    await until(lambda: office.redis.xlen(DEAD), equals=1)


async def until_idle(net):
    """Wait until no site has a message on its way, or awaits an outcome."""

    async def is_busy(site):
        async with site.redis.pipeline() as step:
            step.exists(LOCAL_REQUESTS, TAKING_REQUESTS, keys.DESTINATIONS, keys.AWAITED_DEADLINES)
            return any(await step.xlen(OUTBOX).execute())

    for site in reversed(net.sites):
        await until(partial(is_busy, site), equals=False)


async def test_a_failed_order_has_a_letter_whose_retry_books_it_once(tmp_path):
    versions = {"today": {}, "last": first_release(tmp_path / "last", OLDEST_PEER)}
    may_fail, is_broken, started, booked = asyncio.Event(), True, [], []

    async def order(request: Request) -> None:
        started.append(request.json())
        await may_fail.wait()
        if is_broken:
            raise ServiceError(7, "no stock")
        booked.append(request.json())

    def choose_version(site, version):
        site.gateway._env = os.environ | {"RMB_MNEMONIC": site.gateway._env["RMB_MNEMONIC"]} | versions[version]

    async with network(tmp_path, 1 + len(SENDERS), versions["last"]) as net:
        shop, *offices = net.sites
        service = Service(shop.store.url)
        service.add("order", order, concurrency=2 * len(SENDERS))
        serving = asyncio.create_task(service.serve())
        try:
            for office, (version, _) in zip(offices, SENDERS, strict=True):
                await office.gateway.stop()
                choose_version(office, version)
            await start_stopped(offices)
            for office in offices:
                await office.gateway.connected()
                for outage, keep_s in KEEP_S.items():
                    request = {"cmd": "order", "dst": shop.twin, "json": [office.twin, outage], "key": outage}
                    request |= {"keep": keep_s, "exp": 600, "one_way": True}
                    await office.redis.lpush("msgbus.system.local", json.dumps(request))
                await until(lambda office=office: office.redis.zcard(keys.AWAITED_DEADLINES), equals=2)
            await until(lambda: len(started), equals=2 * len(offices))
            await net.relay.stop()
            may_fail.set()
            await until(lambda: shop.redis.xlen(DEAD), equals=len(offices))
            assert {job[1] for job in (await jobs(shop)).values()} == {"long outage"}

            await asyncio.gather(*map(end_shortest_wait, offices))
            for office, (sent, returns) in zip(offices, SENDERS, strict=True):
                if sent != returns:
                    await office.gateway.stop()
                    choose_version(office, returns)
            await net.relay.start()
            await start_stopped(offices)
            await until_idle(net)
            assert [await office.redis.xlen(DEAD) for office in offices] == [2] * len(offices)
            assert await shop.redis.xlen(DEAD) == len(offices)

            is_broken = False
            for office in offices:
                await retry(office, "--all", "--may-be-done")
            await until(lambda: len(booked) >= len(offices))
            await until_idle(net)
            assert [job for job in (await jobs(shop)).values() if job not in booked] == []
            await until(lambda: sorted(booked), equals=sorted([one.twin, name] for one in offices for name in KEEP_S))
        finally:
            may_fail.set()
            service.stop()
            await serving
