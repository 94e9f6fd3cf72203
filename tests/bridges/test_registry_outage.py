"""Bridges that restart while their registry is down."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.transports import relay_transport
from rmb_peer.bridges.transports.transport import open_carrier
from rmb_peer.protocol.errors import DestinationDeleted, NotAllowed
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.runtime.concurrency.tasks import Stopped, until_stopped
from tests.support.gateways import new_identity
from tests.support.hosted_registry import scripted_host
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import PATIENCE_S, until


@pytest.mark.slow
async def test_they_find_each_other_and_keep_a_deleted_twin_out(tmp_path, monkeypatch):
    identities = {1: new_identity(), 2: new_identity()}

    @asynccontextmanager
    async def bridge(twin):
        settings = BridgeSettings(nats=NatsLogin(()), relays=(relay.url,), registry=url, data=tmp_path / str(twin))
        async with open_carrier(settings, identities[twin], None, bool) as carrier, until_stopped() as tasks:
            await asyncio.wait_for(carrier.connect(tasks), PATIENCE_S)
            await until(lambda: carrier.has_relay)
            yield carrier
            raise Stopped

    async def meet():
        async with bridge(1) as first, bridge(2):
            assert await first.peers_of(identities[2].account) == (2,)
            with pytest.raises(Exception, match=str(NotAllowed(1, "rmb.version"))):  # so both could verify the other
                await first.ask(2, "rmb.version", b"", PATIENCE_S)
            with pytest.raises(DestinationDeleted):
                await first.ask(3, "rmb.version", b"", PATIENCE_S)

    async with scripted_host() as (host, url), scripted_relay() as relay:
        for twin_id, one in identities.items():
            twin = Twin(twin_id, one.account, frozenset({"localhost"}), one.public_key, 1)
            found = 200, sign_twin(twin, one.signer).to_json()
            host.answers |= {f"GET /twins/{twin_id}": found, f"GET /accounts/{one.account.hex()}": found}
        host.answers["GET /excluded"] = 200, {"excluded": [{"id": 3, "account": "", "state": "deleted"}], "next": None}
        await meet()
        host.answers = dict.fromkeys(host.answers, (503, {"error": "down"}))
        monkeypatch.setattr(relay_transport, "KNOWN_TIMEOUT_S", 0.05, raising=False)
        await meet()
