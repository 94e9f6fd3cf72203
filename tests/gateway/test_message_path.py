"""A running gateway has every optional part connected. A part that is left out would only turn its feature off."""

import asyncio
import inspect
import time

import pytest

from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.features.feature import Feature, launch_features
from rmb_peer.gateway.monitoring.status import StatusCollector
from rmb_peer.protocol.address import Address
from rmb_peer.queues.received.formats import name_of
from rmb_peer.runtime.configuration.reloads import Reloads
from tests.support.gateways import new_identity
from tests.support.ports import CLOSED
from tests.support.services import valkey
from tests.support.waiting import until


def gateway_with_own_registry(folder, redis_url):
    identity, twins = new_identity(), folder / "twins.toml"
    twins.write_text(f'[[twins]]\nid = 1\naccount = "0x{identity.account.hex()}"\nrelays = ["localhost"]\n')
    relay = (f"ws://127.0.0.1:{CLOSED}",)
    config = GatewayConfig(key_type="ed25519", redis=redis_url, relay=relay, registry=f"file:{twins}", no_update=True)
    return Gateway(config, identity)


async def test_only_early_features_run_before_all_have_loaded():
    steps = []

    async def note(step):
        steps.append(step)
        return step

    features = [
        Feature(run=lambda: note("late"), stops_first=True),
        Feature(load=lambda: note("load"), run=lambda: note("last")),
        Feature(run=lambda: note("early"), starts_early=True, stops_first=True),
    ]
    async with asyncio.TaskGroup() as tasks:
        first_to_stop = await launch_features(features, tasks, asyncio.Event())
    assert steps == ["early", "load", "late", "last"]
    assert {task.result() for task in first_to_stop} == {"early", "late"}


@pytest.mark.slow
async def test_every_part_is_connected(tmp_path, monkeypatch):
    drained, drain = [], Gateway._drain
    monkeypatch.setattr(Gateway, "_drain", lambda *arguments: drained.append(arguments) or drain(*arguments))
    started, start = [], StatusCollector.set_running
    monkeypatch.setattr(StatusCollector, "set_running", lambda *arguments: started.append(start(*arguments)))
    followers = []
    monkeypatch.setattr(Reloads, "follow", lambda _, on_result: followers.append(on_result) or asyncio.Event().wait())
    async with valkey(tmp_path / "store", port=0) as (store, _):
        gateway = gateway_with_own_registry(tmp_path, store.url)
        running = asyncio.create_task(gateway.run())
        await until(lambda: started or running.done())
        await until(lambda: followers)
        gateway.stop()
        await running
    [(_, parts, site_store, collector)] = drained
    path, gate = parts.path, parts.endpoint.gate
    streams, durable, cancel = path.streams, path.durable, path.cancel_command
    assert [path.inbound.streams, path.outbound.streams] == [streams] * 2
    assert (path.outbound.durable._local, path.cancellations.durable) == (durable._local, durable)
    assert collector.parts.topics is parts.topics
    assert followers == [parts.endpoint.pool.links_changed.set]
    live = collector.live()
    assert (live["unserved"], live["unread"]["responses"], live["connections"]["open"]) == ([], 0, 0)
    assert any("order" in feature.status() for feature in collector.parts.features)
    expected = {"rmb_gateway_unread_responses 0", *streams.metrics(), *path.connections.metrics()}
    assert expected <= set(collector.metrics().decode().splitlines())
    assert path.inbound.is_cancelled == cancel._cancelled.drops
    assert (cancel.end_durable, cancel.earlier_durable) == (
        durable._local.reports.cancelled,
        durable.receiver.wait_for_earlier_batches,
    )
    assert durable._local.outcomes._on_report == gate.outsiders.pardon
    assert gate.owes_report == durable._fetcher.may_owe
    monkeypatch.setattr(streams.sent, "end", lambda source, uid, *_: uid == "open")
    assert cancel.end_stream(Address(7), "open")
    cancel._cancelled.marks.add(name_of("7", "cancelled"), time.time() + 3600, time.time())
    assert [durable.receiver.is_cancelled(7, uid) for uid in ("cancelled", "other")] == [True, False]
    rules, lists = gateway._rules, site_store.queues.service_lists
    subscribers = [
        durable._local.queue.on_added,
        lists.on_pushed,
        lists.share,
        gateway.tunnels.is_trusted,
        rules.groups.on_change,
        gateway.names.changes.on_accept,
    ]
    assert all(map(inspect.ismethod, subscribers)), "a placeholder is still its stand-in"
    assert gateway.names.guest_listeners == {rules.refresher.wake}
    assert gateway.names.holder_listeners == {rules._forget_decisions}
    early = {name for source in collector.field_sources for name in source()}
    assert early == {"access", "exclusion", "relays_problem", "tunnels"}
