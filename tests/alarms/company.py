"""What both networks of the table have: a relay, an office, a shop, and Prometheus, set up as in the manual."""

import asyncio
import time
from contextlib import AsyncExitStack, asynccontextmanager

from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.problems import is_healthy
from tests.alarms.prometheus import Prometheus, Target
from tests.gateway.stories.steps import address

EVERY_S = 15
"""Seconds between two uses of a feature."""


class Program:
    """Something that can be stopped and started again. `running` returns its context manager."""

    def __init__(self, running):
        self._running, self._stack = running, AsyncExitStack()

    async def start(self):
        await self._stack.enter_async_context(self._running())

    async def stop(self):
        await self._stack.aclose()


@asynccontextmanager
async def task_of(coroutine):
    """Run a coroutine during the block, and then cancel it, as if its process had been killed."""
    task = asyncio.create_task(coroutine)
    try:
        yield
        assert not task.done(), task.exception()
    finally:
        await end_tasks([task])


@asynccontextmanager
async def stopped(*programs):
    for program in programs:
        await program.stop()
    yield
    for program in reversed(programs):
        await program.start()


class Company:
    """A network and its monitoring.

    Attributes:
        worked_s: when the latest successful use of each feature began.
    """

    def __init__(self, network):
        self.network, self.prometheus, self.worked_s = network, Prometheus(), {}

    async def start(self):
        self.relay = await self.relay_of(self.network, "acme")
        self.office = await self.network.site("office", http=address(), report_problems=True)
        self.shop = await self.network.site("shop", http=address(), report_problems=True)

    async def relay_of(self, network, name):
        admin = address()
        relay = await network.relay(name, f"--network={name}", f"--admin-listen={admin}")
        await relay.stop()
        if network is self.network:
            self.prometheus.targets += [
                Target(admin, {"job": "rmb-relays", "instance": "relay"}),
                Target(admin, {"job": "rmb-sites", "instance": "relay"}, "/metrics/sites"),
            ]

        @asynccontextmanager
        async def running():
            await relay.start(f"--admin-listen={admin}")
            yield
            await relay.stop()

        return await self.program(running)

    async def program(self, running):
        program = Program(running)
        self.network.stack.push_async_callback(program.stop)
        await program.start()
        return program

    def scrape(self, site, http):
        self.prometheus.targets.append(Target(http, {"job": "rmb", "instance": site, "site": site}))

    async def keep_using(self, feature, use):
        """Begin `use()` regularly. It returns whether the feature has worked."""

        async def once():
            began_s = time.time()
            if await use():
                self.worked_s[feature] = max(began_s, self.worked_s[feature])

        async def regularly():
            async with asyncio.TaskGroup() as uses:
                while True:
                    uses.create_task(once())
                    await asyncio.sleep(EVERY_S)

        self.worked_s[feature] = 0
        return await self.program(lambda: task_of(regularly()))

    def broken_since(self, since_s):
        return [feature for feature, worked_s in self.worked_s.items() if worked_s < since_s]

    def failed_check(self, site):
        """Return the problems for which a site's `status --check` fails."""
        return [problem for problem in getattr(self, site).listed() if not is_healthy([problem])]

    @asynccontextmanager
    async def power_cut(self, *outages):
        """Kill the shop's Redis, and enter the `outages` of its programs. It has the label of a site that closes."""
        [target] = (one for one in self.prometheus.targets if one.labels.get("site") == "shop")
        target.labels["may_be_off"] = "true"
        await self.shop.server.kill()
        async with AsyncExitStack() as stack:
            for outage in outages:
                await stack.enter_async_context(outage)
            yield
            await self.shop.server.restart()
        del target.labels["may_be_off"]

    @asynccontextmanager
    async def relay_is_deployed(self):
        async with stopped(self.relay):
            await asyncio.sleep(20)
        yield

    @asynccontextmanager
    async def redis_restarts(self):
        await self.shop.server.stop()
        await asyncio.sleep(20)
        await self.shop.server.restart()
        yield
