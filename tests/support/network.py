"""A named network in this process: relays with `--tls own` and gateways, each with its own Valkey."""

import asyncio
import json
import os
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.transports.transport import open_carrier
from rmb_peer.commands.shared.registry_connection import site_registry
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.inspection.health import gateway_problems, site_problems
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.protocol.identity import Identity
from rmb_peer.queues import keys
from rmb_peer.registry.urls import network_url
from rmb_peer.runtime.concurrency.tasks import Stopped, end_tasks, until_stopped
from rmb_peer.sdk.direct import DirectClient
from rmb_peer.store.library import open_synchronous_redis
from tests.support.named_network import relay_on
from tests.support.ports import server_port
from tests.support.programs import new_secret
from tests.support.services import valkey
from tests.support.status_token import TOKEN_FILE
from tests.support.waiting import PATIENCE_S, until


class Relay:
    """A relay that can be stopped, and started again at any port."""

    def __init__(self, folder, server, redis):
        self._place, self._stack, self.port = (redis, server.url, folder), AsyncExitStack(), server_port()
        self.server = server

    async def start(self, *flags):
        self.now = await self._stack.enter_async_context(relay_on(*self._place, "--tls=own", *flags, port=self.port))
        self.name, self.url = self.now.name, self.now.url

    async def stop(self):
        await self._stack.aclose()


class Site:
    """A gateway whose settings name only the primary."""

    def __init__(self, config, server, redis):
        self.server = server
        self.config, self.redis, self._secret, self._task = config, redis, new_secret(), None
        self.identity = Identity.from_secret(self._secret, "ed25519", os.urandom)

    async def start(self, **changes):
        self.gateway = Gateway(replace(self.config, **changes), self.identity)
        self._task = asyncio.create_task(self.gateway.run())
        await until(lambda: self._task.done() or self.gateway.twin)
        self.id = self.gateway.twin.id

    async def stop(self):
        self.gateway.stop()
        await asyncio.wait_for(self._task, PATIENCE_S)

    async def kill(self):
        """End the gateway without its orderly stop."""
        await end_tasks([self._task])

    async def live(self):
        return json.loads(await self.redis.get(keys.STATUS_LIVE) or "{}")

    async def uses(self, *relays):
        """Wait until the status shows exactly these relays, all connected."""

        async def links():
            return {link["url"]: link["connected"] for link in (await self.live()).get("relays", ())}

        await until(links, equals={relay.url: True for relay in relays})

    async def record(self):
        async with site_registry(self.config, self.identity) as registry:
            return await registry.get_by_account(self.identity.account)

    async def is_listed(self, *relays):
        async def listed():
            return set((await self.record()).relays)

        await until(listed, equals={relay.name for relay in relays})

    async def problems(self):
        return " ".join(problem.cause for problem in gateway_problems(await self.live(), None))

    def listed(self):
        """Return the problems that `status` lists. It blocks, so a stepped clock stands still."""
        with open_synchronous_redis(self.config.redis, answer_s_max=PATIENCE_S) as redis:
            store = StoreReader(redis)
            return site_problems(store.status(), store.waiting_queues())

    def codes(self):
        return {problem.code for problem in self.listed()}

    async def send(self, destination, command, **fields):
        request = {"cmd": command, "dst": destination, "ret": "replies", "json": 1} | fields
        await self.redis.lpush(keys.LOCAL_REQUESTS, json.dumps(request))

    def flags(self, folder):
        """Write the site's settings to a file, and return the flags with which a command acts as the site."""
        names = ("key_type", "redis", "relay", "relay_pin", "registry")
        lines = (f"{name.replace('_', '-')} = {json.dumps(getattr(self.config, name))}\n" for name in names)
        (folder / "gateway.toml").write_text("".join(lines))
        return "--config", str(folder / "gateway.toml"), "--mnemonic", self._secret

    def bridge_settings(self):
        config = self.config
        return BridgeSettings(
            relays=config.relay, registry=config.registry, relay_pin=config.relay_pin, redis=config.redis
        )

    @asynccontextmanager
    async def bridge(self):
        async with open_carrier(self.bridge_settings(), self.identity, None, bool) as carrier, until_stopped() as tasks:
            await carrier.connect(tasks)
            yield carrier
            raise Stopped

    def client(self, **options):
        config = self.config
        return DirectClient(
            self.identity, config.relay, registry=config.registry, relay_pin=config.relay_pin, **options
        )


class Network:
    def __init__(self, folder, stack):
        self.folder, self.stack, self.primary = folder, stack, None

    async def store(self, name):
        (self.folder / name).mkdir()
        return await self.stack.enter_async_context(valkey(self.folder / name))

    async def relay(self, name, *flags):
        relay = Relay(self.folder / name, *await self.store(name))
        self.stack.push_async_callback(relay.stop)
        if self.primary is None:
            self.primary = relay
            await relay.start("--network=acme", *flags)
        else:
            await relay.start("--join", (await self.primary.now.invite("--relay")).text(), *flags)
        return relay

    async def site(self, name, folder=None, **settings):
        server, redis = await self.store(folder := folder or name)
        invitation = await self.primary.now.invite("--for", name, "--once")
        (ticket := self.folder / folder / "ticket").write_text(invitation.ticket)
        config = GatewayConfig(
            key_type="ed25519",
            redis=server.url,
            relay=(self.primary.url,),
            relay_ticket_file=ticket,
            relay_pin=(f"{self.primary.name}={invitation.tls_pin}",),
            registry=network_url(invitation.network_key),
            status_token_file=TOKEN_FILE,
            **settings,
        )
        site = Site(config, server, redis)
        self.stack.push_async_callback(site.stop)
        await site.start()
        return site
