"""Bridge processes that share one identity, for tests and benchmarks of `bridge --standby`."""

import asyncio
import json
import os
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

import aiohttp

from tests.support.bridge_programs import make_identity, two_clusters
from tests.support.ports import server_port
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S


class BridgeProcess:
    def __init__(self, process, port, data, http):
        self.process, self._port, self.data, self._http = process, port, data, http

    @property
    def log(self):
        return self.data.with_suffix(".log").read_text()

    async def page(self, path):
        async with self._http.get(f"http://127.0.0.1:{self._port}{path}") as response:
            return response.status, await response.text()

    async def becomes(self, role):
        async with asyncio.timeout(PATIENCE_S):
            while True:
                assert self.process.returncode is None, self.log
                with suppress(aiohttp.ClientConnectionError):
                    code, text = await self.page("/readyz")
                    if (code, json.loads(text)["role"]) == (200, role):
                        return self
                await asyncio.sleep(0.05)

    async def kill(self):
        if self.process.returncode is None:
            self.process.kill()
        await self.process.wait()


class StandbySites:
    """A publishing site and a subscribing site, each with NATS, and the bridges that a test starts for them."""

    def __init__(self, stack, publisher, subscriber, http):
        self._stack, self.publisher, self.subscriber, self._http = stack, publisher, subscriber, http
        self.sent = 0

    async def start(self, side, role, lease_s=None):
        module = ["rmb_peer"] if lease_s is None else ["tests.support.long_lease", str(lease_s)]
        env = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])}
        port = server_port()
        data = side.folder / f"data-{port}"
        words = "--config", "gateway.toml", "--standby", "--data", str(data), "--http", f"127.0.0.1:{port}"
        with data.with_suffix(".log").open("w") as log:
            process = await asyncio.create_subprocess_exec(
                sys.executable, "-m", *module, "bridge", *words, cwd=side.folder, env=env, stderr=log
            )
        bridge = BridgeProcess(process, port, data, self._http)
        self._stack.push_async_callback(bridge.kill)
        return await bridge.becomes(role)

    async def send(self, count):
        for _ in range(count):
            self.sent += 1
            await self.publisher.say("plant.a", b"%d" % self.sent)

    async def replicate(self, count=20):
        """Send messages, and return the seconds until all are stored at the subscriber."""
        began_s = time.monotonic()
        await self.send(count)
        await self.subscriber.until_stored("PLANT", self.sent)
        return time.monotonic() - began_s

    async def stored(self):
        return [int(one.payload) for one in await self.subscriber.stored("PLANT")]


@asynccontextmanager
async def standby_sites(folder: Path, leases: tuple[str, str]) -> AsyncIterator[StandbySites]:
    """`leases` says for the publisher and for the subscriber where the lease is: `redis` or `nats`."""
    async with AsyncExitStack() as stack:
        relay, *sides = await stack.enter_async_context(two_clusters(folder))
        for side, lease in zip(sides, leases, strict=True):
            await make_identity(side, relay)
            url = "embedded"
            if lease == "redis":
                url = (await stack.enter_async_context(valkey(side.folder / "valkey")))[0].url
            what, who = ("publish", "readers = [2]") if side.twin == 1 else ("subscribe", "twin = 1")
            (side.folder / "gateway.toml").write_text(
                f'relay = "{relay.url}"\nmnemonic-file = "me"\nredis = "{url}"\n'
                f'[bridge.nats]\nserver = "{side.nats.url}"\n'
                f'[[bridge.{what}.subjects]]\nsubject = "plant.>"\nstream = "PLANT"\n{who}\n'
            )
        yield StandbySites(stack, *sides, await stack.enter_async_context(aiohttp.ClientSession()))
