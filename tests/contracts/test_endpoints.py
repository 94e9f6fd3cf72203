"""What gateways, bridges and direct clients all do when their network changes, through real relays.

The endpoint under test is the only program of the site porto, so that no gateway does its work. It calls lisbon.
"""

from collections.abc import Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import pytest

from rmb_peer.bridges.transports import relay_transport
from rmb_peer.bridges.transports.transport import open_carrier
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.gateway.identity import own_record
from rmb_peer.protocol.errors import RmbError
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.exclusions import Exclusions
from rmb_peer.runtime.concurrency.tasks import Stopped, until_stopped
from rmb_peer.sdk import Client
from rmb_peer.sdk.errors import RelayUnavailable, RmbSdkError
from tests.integration import test_following_keys, test_following_relays
from tests.integration.test_following_keys import facts_at, replace_key
from tests.support.ports import server_port
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow
network = test_following_relays.network
short_times = test_following_relays.short_times
acme = test_following_keys.acme

ATTEMPT_S = 3
RESPONSE = "the site has responded"
DELETED = "was deleted by the registry's operator"


class Running(NamedTuple):
    """An endpoint of any kind: `call(twin, command)`, and `uses(*relays)`, which waits for these connections."""

    call: Callable
    uses: Callable

    async def gets(self, expected, site):
        """Call a site until the outcome, `RESPONSE` or the text of an error, contains `expected`."""

        async def outcome():
            try:
                await self.call(site.id, "rmb.version", timeout_s=ATTEMPT_S)
            except (RmbError, RmbSdkError, ErrorAnswer) as error:
                return expected if expected in str(error) else str(error)
            return RESPONSE

        await until(outcome, equals=expected, pause_s=0.1)


async def connected(pool, *relays):
    await until(lambda: {link.url for link in pool.status() if link.let_in}, equals={relay.url for relay in relays})


@asynccontextmanager
async def gateway(site):
    await site.start()
    async with Client(site.config.redis) as client:
        yield Running(client.call, site.uses)
    await site.stop()


@asynccontextmanager
async def bridge(site):
    settings = replace(site.bridge_settings(), register=True)
    async with open_carrier(settings, site.identity, None, bool) as carrier, until_stopped() as tasks:
        await carrier.connect(tasks)
        yield Running(partial(carrier.ask, payload=b""), partial(connected, carrier._endpoint.pool))
        raise Stopped


@asynccontextmanager
async def direct_client(site):
    async with site.client(register=True, known_twins=site.config.redis) as client:
        yield Running(client.call, partial(connected, client._endpoint.pool))


@pytest.fixture(params=[gateway, bridge, direct_client])
def kind(request):
    return request.param


@pytest.fixture
async def porto(acme):
    site = await acme.site("porto")
    await site.uses(acme.primary)
    await site.stop()
    return site


@pytest.fixture
async def lisbon(acme):
    site = await acme.site("lisbon")
    async with site.client(session=relay_transport.SESSION):  # a bridge calls only this session
        yield site


@pytest.mark.release
async def test_an_outage(kind, acme, porto, lisbon, monkeypatch):
    relay = acme.primary
    async with kind(porto) as endpoint:
        await endpoint.gets(RESPONSE, lisbon)
        await relay.stop()
        await relay.start("--network=acme")
        await endpoint.gets(RESPONSE, lisbon)

    await relay.stop()
    if kind is direct_client:  # it stores no record of its own
        with pytest.raises(RelayUnavailable, match=relay.name):
            async with kind(porto):
                pass
        return
    for module in (own_record, relay_transport):
        monkeypatch.setattr(module, "KNOWN_TIMEOUT_S", 0.05)
    async with kind(porto) as endpoint:
        await relay.start("--network=acme")
        await endpoint.gets(RESPONSE, lisbon)


@pytest.mark.release
async def test_a_removal(kind, acme, porto, lisbon):
    async with kind(porto) as endpoint:
        await endpoint.gets(RESPONSE, lisbon)
        assert (await acme.primary.now.command("remove", "lisbon"))[0] == 0
        await endpoint.gets(DELETED, lisbon)

    async with kind(porto) as endpoint:
        await acme.primary.stop()  # so that the error cannot be the relay's
        with pytest.raises((RmbError, RmbSdkError), match=DELETED):
            await endpoint.call(lisbon.id, "rmb.version", timeout_s=PATIENCE_S)


@pytest.mark.release
async def test_a_moved_relay(kind, acme, porto, lisbon):
    first = acme.primary
    second = await acme.relay("second")
    async with kind(porto) as endpoint:
        await endpoint.uses(first, second)
        await second.stop()
        second.port = server_port()
        await second.start()
        await endpoint.uses(first, second)
        for site in (porto, lisbon):
            await site.is_listed(first, second)
        await first.stop()
        await endpoint.gets(RESPONSE, lisbon)


@pytest.mark.release
async def test_a_replaced_key(kind, acme, porto, lisbon):
    relay = acme.primary
    async with kind(porto) as endpoint:
        await endpoint.gets(RESPONSE, lisbon)
        await replace_key(relay, await facts_at(relay), 1)
        await endpoint.gets(RESPONSE, lisbon)

    await replace_key(relay, await facts_at(relay), 2)  # while it is not running
    async with kind(porto) as endpoint:
        await endpoint.gets(RESPONSE, lisbon)


async def test_a_direct_client_reports_unreadable_exclusions_as_its_own_error(porto, monkeypatch):
    async def fail(self, table):
        raise RegistryUnavailable("the disk has failed")

    monkeypatch.setattr(Exclusions, "load", fail)
    with pytest.raises(RelayUnavailable, match="the disk has failed"):
        async with direct_client(porto):
            pass
