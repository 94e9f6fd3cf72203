"""Sites of a named network follow its relays as they are added, moved, stopped and retired. All use `--tls own`."""

import asyncio
import base64
import json
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import pytest

from rmb_peer.bridges.failover.standby_check import BridgeRelayCheck
from rmb_peer.commands import twin
from rmb_peer.endpoint import relay_follower
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.monitoring import status
from rmb_peer.queues import keys
from rmb_peer.registry.errors import RegistryUnavailable
from tests.support.gateways import request_json
from tests.support.network import Network
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_times(monkeypatch):
    for name, seconds in {"LOOK_S": 0.05, "UNREACHABLE_S": 0.5, "LINGER_S": 1, "QUIET_S": 0.3}.items():
        monkeypatch.setattr(relay_follower, name, seconds)
    monkeypatch.setattr(status, "PUBLISH_EVERY_S", 0.2)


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


@pytest.mark.release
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


@pytest.mark.release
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


@pytest.mark.release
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


@pytest.mark.release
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
