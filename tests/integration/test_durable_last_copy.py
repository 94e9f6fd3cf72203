"""One-way messages fail after 0.10.0 has deleted some of their copies. Each can be retried at one site."""

import asyncio
from pathlib import Path

import pytest

from rmb_peer.commands import dead
from rmb_peer.durable import keys
from rmb_peer.queues.keys import DEAD, FAILED_PREFIX
from rmb_peer.sdk import Client, Request, Service, ServiceError
from tests.support.processes import run_here
from tests.support.programs import Site, network
from tests.support.stepped_sites import EVERY_ENDING
from tests.support.waiting import until

pytestmark = pytest.mark.slow

COUNT = 8
DROPPED = 3


async def retry(site: Site, kind: str) -> None:
    assert (await run_here(dead.main, "retry", *EVERY_ENDING, "--kind", kind, "--redis", site.store.url)).code == 0


async def test_a_failed_message_has_one_dead_letter_with_its_content(tmp_path: Path) -> None:
    flags = (), ("--name", "lisbon")
    async with network(tmp_path, *flags) as net, Client(net.sites[0].store.url) as client:
        a, b = net.sites
        service, done, is_broken = Service(b.store.url), [], True

        @service.command("order")
        async def order(request: Request) -> None:
            if is_broken:
                raise ServiceError(7, "no stock")
            done.append(request.json()[0])

        for number in range(COUNT):
            await client.send("lisbon", "order", [number, "x"], wait="delivered")
        for name, _ in await a.redis.zpopmin(keys.SPARES, DROPPED):
            await a.redis.delete(keys.SPARE_PREFIX.encode() + name)
        serving = asyncio.create_task(service.serve())
        try:
            await until(lambda: a.redis.xlen(DEAD), equals=COUNT)
            await until(lambda: b.redis.keys(FAILED_PREFIX + "*"), equals=[])
            empty = [fields[b"reason"] for _, fields in await a.redis.xrange(DEAD) if not fields[b"raw"]]
            assert [b"is a dead letter at lisbon" in reason for reason in empty] == [True] * DROPPED
            assert await b.redis.xlen(DEAD) == DROPPED
            await retry(b, "unfinished")
            await until(lambda: b.redis.xlen(DEAD), equals=DROPPED)  # they have failed again
            is_broken = False
            await retry(b, "unfinished")
            await retry(a, "request")
            await until(lambda: sorted(done), equals=list(range(COUNT)))
            assert (await a.redis.xlen(DEAD), await b.redis.xlen(DEAD)) == (DROPPED, 0)
        finally:
            service.stop()
            await serving
