"""A real relay with three sites: lisbon calls, porto serves, and faro is offline."""

import asyncio
import re
import shlex
from contextlib import AsyncExitStack, asynccontextmanager

from redis.asyncio import Redis

from rmb_peer.embedded.valkey_socket import url_in
from tests.support.ports import server_port
from tests.support.replicated import replicated
from tests.support.waiting import NEVER_S
from tests.workers.site import FaultyLine, join, module_output, relay, start_module


def _printed_url(output):
    return re.search(r"(?m)^\S+://app-.+", output)[0]


class Site:
    """While it is `running`, `url` is a login that leads through `line`, and `direct_url` one that does not."""

    def __init__(self, home):
        self.home = home

    async def add_login(self, *words):
        return _printed_url(await module_output(self.home, "rmb_peer", "app", "add", *words))

    async def start_gateway(self, *flags):
        self.gateway = await start_module(self.home, "rmb_peer", "--group", "shops=porto,faro", *flags)
        await self.gateway.until("now connected")

    async def stop_gateway(self):
        await self.redis.connection_pool.disconnect()
        await self.gateway.stop()

    @asynccontextmanager
    async def running(self):
        port = server_port()
        self.direct_url = await self.add_login("shop", "--listen", str(port))
        self.redis = Redis.from_url(url_in(self.home / "rmb-gateway/store"), socket_timeout=None)
        async with self.redis, FaultyLine(port) as self.line:
            self.url = f"{self.direct_url.rpartition(':')[0]}:{self.line.port}"
            try:
                await self.start_gateway()
                yield self
            finally:
                await self.stop_gateway()

    @asynccontextmanager
    async def running_with_sentinel(self):
        """Yield the servers, and the URL of a login to database 2. The Sentinel needs a password."""
        async with replicated(self.home / "servers", sentinels=1, down_after_ms=1000 * NEVER_S) as servers:
            await servers.sentinels[0].client.execute_command("ACL", "SETUSER", "default", ">s3cret&")
            query = "?sentinel_password=s3cret%26"
            flags = ("--redis", f"{servers.sentinel_url}/2{query}")
            try:
                await self.start_gateway(*flags)
                output = await module_output(self.home, "rmb_peer", "app", "add", "shop", *flags)
                for node in servers.nodes:
                    await node.client.execute_command(*shlex.split(re.search("ACL SETUSER .*", output)[0]))
                yield servers, _printed_url(output) + query
            finally:
                await self.gateway.stop()


@asynccontextmanager
async def network(root):
    sites = [Site(root / name) for name in ("lisbon", "porto", "faro")]
    async with relay(root), AsyncExitStack() as stack:
        await asyncio.gather(*(join(site.home) for site in sites))
        for site in sites[:2]:
            await stack.enter_async_context(site.running())
        yield sites
