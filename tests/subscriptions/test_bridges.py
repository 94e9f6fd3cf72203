"""The parts of a bridge subscribe to their sources. `recorder.py` explains the tables."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

import pytest

from rmb_peer.bridges.app import BridgeProcess
from rmb_peer.bridges.failover.standby import Standby as BridgeStandby
from rmb_peer.bridges.nats.connection import NatsConnection, NatsDenied
from rmb_peer.bridges.nats.durable import Durable as DurableConsumer
from rmb_peer.bridges.nats.pulls import Pulls
from rmb_peer.bridges.nats.target import Target
from rmb_peer.bridges.objects.buckets import BucketManager
from rmb_peer.bridges.s3.conditions import allow_conditions
from rmb_peer.bridges.s3.store import S3Store
from rmb_peer.bridges.s3.write_guard import WriteGuard
from rmb_peer.bridges.transports.node_transport import NodeBridgeTransport
from rmb_peer.bridges.transports.relay_transport import RelayBridgeTransport
from rmb_peer.bridges.transports.transport import open_carrier
from tests.subscriptions.recorder import COLLABORATORS, Recorder, calls_of, each_listener, missing_subscriptions

SOURCES = {
    allow_conditions: [
        "client.meta.events.register",
        "client.meta.events.register",
        "client.meta.events.register_first",
        "client.meta.events.register_last",
    ],
    BridgeProcess: ["settings.rules.live.on_change"],
    BridgeProcess._apply: ["self._nats.use_login"],
    BridgeStandby._attempt: ["self._nats.use_login"],
    BucketManager.apply: ["self._store.use_login"],
    NodeBridgeTransport.connect: ["Links().on_request"],
    open_carrier: ["settings.rules.live.attach"],
    RelayBridgeTransport: ["settings.rules.live.accept_by"],
    RelayBridgeTransport._attach: [
        "self._admission.use_guests",
        "TwinLinks().links.on_request",
        "self._admission.on_regrouped",
        "endpoint.on_request",
    ],
    S3Store.login.fset: ["self.use_login"],
    S3Store.use_login: ["self._connection.use_login"],
}

REPLACED = {
    BridgeProcess: ["author_key", "check_settings", "check_standby", "BridgeRelayCheck", "Standby", "rules_digest"],
    NodeBridgeTransport.connect: [COLLABORATORS],
    open_carrier: [COLLABORATORS],
    RelayBridgeTransport: [COLLABORATORS],
    RelayBridgeTransport._attach: ["TwinLinks"],
}

GIVEN = {
    open_carrier: {"settings.direct": None},
}


@each_listener(SOURCES)
async def test_a_listener_subscribes_to_its_sources(listener):
    assert not await missing_subscriptions(listener, SOURCES, REPLACED, GIVEN)


async def test_a_denial_by_nats_ends_the_call_that_it_concerns():
    async def publish(client):
        for tell in client.on_denied:
            tell("no permission")

    connection = MagicMock(_client=MagicMock(on_denied=set()), _lost=asyncio.Event(), _is_held=None)
    with pytest.raises(NatsDenied, match="no permission"):
        await NatsConnection.calling(connection, publish, lambda client, denial: True)


@pytest.mark.parametrize("subscribe", [Pulls.subscribe, DurableConsumer._serve, Target._ensure_subscribed])
async def test_a_user_of_nats_listens_for_denials(subscribe):
    root = Recorder()
    root.client.take = AsyncMock()
    root.self._connection.client = AsyncMock(return_value=root.client)
    root.self._connection.calling = lambda call: call(root.client)
    assert "client.on_denied.add" in await calls_of(subscribe, root)


def test_the_guard_of_writes_follows_each_step_of_a_put():
    client = MagicMock()
    WriteGuard.install(MagicMock(), client)
    events = {call.args[0] for call in client.meta.events.register.call_args_list}
    assert "before-send.s3" in events
    assert {f"{step}.s3.PutObject" for step in ("before-parameter-build", "before-call", "after-call")} <= events
