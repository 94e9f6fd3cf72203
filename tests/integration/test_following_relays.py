"""Sites of a named network follow its relays as they are added, moved, stopped and retired. All use `--tls own`."""

import asyncio
import base64
import json
import os
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import pytest

from rmb_peer.bridges.settings import BridgeSettings
from rmb_peer.bridges.standby_check import BridgeRelayCheck
from rmb_peer.bridges.transport import open_carrier
from rmb_peer.commands import twin
from rmb_peer.commands.shared.registry_connection import site_registry
from rmb_peer.endpoint import relay_follower
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.monitoring import status
from rmb_peer.inspection.health import gateway_problems
from rmb_peer.protocol.identity import Identity
from rmb_peer.queues import keys
from rmb_peer.registry.base import RegistryUnavailable
from rmb_peer.registry.urls import network_url
from rmb_peer.runtime.tasks import Stopped, until_stopped
from rmb_peer.sdk.direct import DirectClient
from tests.support.gateways import request_json
from tests.support.named_network import relay_on
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.programs import new_secret
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_times(monkeypatch):
    for name, seconds in {"LOOK_S": 0.05, "UNREACHABLE_S": 0.5, "LINGER_S": 1, "QUIET_S": 0.3}.items():
        monkeypatch.setattr(relay_follower, name, seconds)
    monkeypatch.setattr(status, "PUBLISH_EVERY_S", 0.2)


class Relay:
    """A relay that can be stopped, and started again at any port."""

    def __init__(self, folder, server, redis):
        self._place, self._stack, self.port = (redis, server.url, folder), AsyncExitStack(), server_port()

    async def start(self, *flags):
        self.now = await self._stack.enter_async_context(relay_on(*self._place, "--tls=own", *flags, port=self.port))
        self.name, self.url = self.now.name, self.now.url

    async def stop(self):
        await self._stack.aclose()


class Site:
    """A gateway whose settings name only the primary."""

    def __init__(self, config, redis):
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
        self._folder, self._stack, self.primary = folder, stack, None

    async def _store(self, name):
        (self._folder / name).mkdir()
        return await self._stack.enter_async_context(valkey(self._folder / name))

    async def relay(self, name):
        relay = Relay(self._folder / name, *await self._store(name))
        self._stack.push_async_callback(relay.stop)
        if self.primary is None:
            self.primary = relay
            await relay.start("--network=acme")
        else:
            await relay.start("--join", (await self.primary.now.invite("--relay")).text())
        return relay

    async def site(self, name, folder=None, **settings):
        server, redis = await self._store(folder := folder or name)
        invitation = await self.primary.now.invite("--for", name, "--once")
        (ticket := self._folder / folder / "ticket").write_text(invitation.ticket)
        config = GatewayConfig(
            key_type="ed25519",
            redis=server.url,
            relay=(self.primary.url,),
            relay_ticket_file=ticket,
            relay_pin=(f"{self.primary.name}={invitation.tls_pin}",),
            registry=network_url(invitation.network_key),
            **settings,
        )
        site = Site(config, redis)
        self._stack.push_async_callback(site.stop)
        await site.start()
        return site


@pytest.fixture
async def network(tmp_path):
    async with AsyncExitStack() as stack:
        made = Network(tmp_path, stack)
        await made.relay("first")
        yield made


@asynccontextmanager
async def load(sender, receiver):
    """Send numbered requests during the block, and a few after it. Each must arrive once, and in order."""
    sent, inbox = 0, keys.command_list("load")

    async def send():
        nonlocal sent
        while True:
            payload = base64.b64encode(b"%d" % sent).decode()
            await sender.redis.lpush(keys.LOCAL_REQUESTS, request_json(receiver.id, cmd="load", dat=payload, exp=300))
            sent += 1
            if sent >= last:
                return
            await asyncio.sleep(0.02)

    last, task = float("inf"), asyncio.create_task(send())
    try:
        await until(lambda: receiver.redis.llen(inbox))
        yield
    finally:
        last = sent + 5
        await task

    async def all_have_arrived():
        return await receiver.redis.llen(inbox) >= sent

    await until(all_have_arrived)
    arrived = [int(base64.b64decode(json.loads(one)["dat"])) for one in await receiver.redis.rpop(inbox, 2 * sent)]
    assert arrived == list(range(sent))


async def test_sites_follow_added_moved_and_retired_relays_under_load(network, tmp_path):
    first, lisbon, porto = network.primary, await network.site("lisbon"), await network.site("porto")

    async def all_use(*relays):
        for site in (lisbon, porto):
            await site.uses(*relays)
            await site.is_listed(*relays)
        urls = {relay.url for relay in relays}
        for pool in (client._endpoint.pool, bridge._endpoint.pool):
            await until(lambda pool=pool: {link.url for link in pool.status() if link.let_in}, equals=urls)

    async with porto.client() as client, porto.bridge() as bridge, load(lisbon, porto):
        second = await network.relay("second")
        await all_use(first, second)

        await second.stop()
        second.port = server_port()
        await second.start()
        await all_use(first, second)

        third = await network.relay("third")
        assert (await first.now.command("relays", "remove", second.name))[0] == 0
        await all_use(first, third)

    await first.stop()
    async with load(lisbon, porto):
        await porto.stop()
        await porto.start(standby=True)  # its settings name only the stopped relay
    updated = await run_here(twin.main, "update", *porto.flags(tmp_path), "--json")  # it has nothing to write
    assert updated.code == 0, updated.err
    assert set(json.loads(updated.out)["relays"]) == {first.name, third.name}
    assert await BridgeRelayCheck(porto.bridge_settings(), porto.identity).run() is None
    standby = Gateway(replace(porto.config, standby=True), porto.identity)
    running = asyncio.create_task(standby.run())
    try:
        await until(lambda: standby._standby and standby._standby.candidate.why_not_ready is None)
    finally:
        standby.stop()
        await running


async def test_traffic_leaves_a_retired_relay_in_order(network):
    first, second = network.primary, await network.relay("second")
    lisbon, porto = await network.site("lisbon"), await network.site("porto")
    for site in (lisbon, porto):
        await site.uses(first, second)
        await site.stop()
        await site.start(relay=(second.url,), relay_ticket_file=None, metered=site is lisbon)
    await lisbon.uses(second)
    await lisbon.is_listed(second)
    async with load(lisbon, porto):
        assert (await first.now.command("relays", "remove", second.name))[0] == 0
        for site in (lisbon, porto):
            await site.uses(first)
            await site.is_listed(first)


async def test_a_metered_site_takes_a_second_relay_only_while_its_own_is_unreachable(network):
    first, second = network.primary, await network.relay("second")
    metered, fixed = await network.site("faro", metered=True), await network.site("evora", configured_relays_only=True)
    caller = await network.site("lisbon")
    await caller.uses(first, second)
    for site in (metered, fixed):
        await site.uses(first)
        await site.is_listed(first)

    await first.stop()

    async def is_shown():
        return "the update is retried" in await metered.problems()

    await until(is_shown)
    async with load(caller, metered):
        assert [link["url"] for link in (await fixed.live())["relays"]] == [first.url]
        with pytest.raises(RegistryUnavailable):
            await fixed.gateway.names.resolve("lisbon")
    await first.start()
    await metered.uses(first)
    await metered.is_listed(first)
    await until(is_shown, equals=False)


async def test_a_gateway_that_cannot_write_its_record_says_what_to_run(network, tmp_path):
    first, site = network.primary, await network.site("lisbon")
    await site.stop()
    await site.start(no_update=True)
    second = await network.relay("second")

    async def is_shown():
        return f"`rmb-peer twin update --config FILE --relay {first.url} --relay {second.url}`" in await site.problems()

    await until(is_shown)
    await site.is_listed(first)
    flags = site.flags(tmp_path)
    assert (await run_here(twin.main, "update", *flags, "--relay", first.url, "--relay", second.url)).code == 0
    await until(is_shown, equals=False)
    await site.is_listed(first, second)


async def test_the_mailbox_at_an_unlisted_relay_is_read_and_a_client_yields_to_the_gateway(network):
    first, second = network.primary, await network.relay("second")
    lisbon, porto = await network.site("lisbon"), await network.site("porto")
    await porto.is_listed(first, second)
    await lisbon.uses(first, second)
    await lisbon.stop()
    await lisbon.start(relay=(second.url,), relay_ticket_file=None, configured_relays_only=True)
    await lisbon.uses(second)
    async with load(lisbon, porto):
        await porto.stop()
        await until(lambda: second.now.redis.xlen(f"stream:{porto.id}"))
        await porto.start(configured_relays_only=True)
    await porto.uses(first)

    version = (await porto.record()).version
    async with porto.client(register=True) as client:

        async def is_reverted():
            return (await porto.record()).version >= version + 2

        await until(is_reverted)
        await porto.uses(first)
        assert (await porto.record()).version == version + 2
        assert client.twin.id == porto.id
