"""A running gateway and its record on the stand-in chain. None of its relays is up."""

import asyncio
import logging
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from rmb_peer.commands.diagnostics.access import access_line
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.identity import own_record, record_check
from rmb_peer.gateway.monitoring.status import StatusCollector
from rmb_peer.registry.http import JsonClient
from rmb_peer.transport import relay_link
from tests.support.chain import faults, keys, needs_chain_data, stand_in_node
from tests.support.gateways import new_identity
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

pytestmark = [needs_chain_data, pytest.mark.slow]

OURS = "ours.test"
OTHER = "other.test"


@pytest.fixture
async def site(tmp_path, monkeypatch):
    def refuse(*_, **__):  # the chain stores no ports, so no test can listen for these relays
        raise ConnectionRefusedError

    def note_running(collector, parts, set_running=StatusCollector.set_running):
        set_running(collector, parts)
        site.collector = collector

    def write(*relays, **key):
        return node.put_twin(me.account, relay="_".join(relays) or None, **{"pk": me.public_key} | key)

    async def describe_relay(*_):
        return SimpleNamespace(status=200, body=site.description)

    monkeypatch.setattr(relay_link, "dial", refuse)
    monkeypatch.setattr(JsonClient, "request", describe_relay)
    monkeypatch.setattr(record_check, "CHECK_S", 0.02)
    monkeypatch.setattr(StatusCollector, "set_running", note_running)
    me = new_identity()
    async with valkey(tmp_path, port=0) as (store, _), stand_in_node() as node:
        node.fund(me.account)
        site = SimpleNamespace(node=node, me=me, redis=store.url, write=write, description=None)
        yield site


@asynccontextmanager
async def running(site, **settings):
    defaults = {"relay": (f"ws://{OURS}:81",), "substrate": (site.node.url,)}
    config = GatewayConfig(key_type="ed25519", redis=site.redis, **defaults | settings)
    site.collector = None
    gateway = Gateway(config, site.me)
    task = asyncio.create_task(gateway.run())
    try:
        await until(lambda: site.collector)
        yield config
    finally:
        gateway.stop()
        await asyncio.wait_for(task, PATIENCE_S)


def causes(site, code="own_record_wrong"):
    problems = [problem for source in site.collector.problem_sources for problem in source()]
    return " ".join(problem.cause for problem in problems if problem.code == code)


def dialled(site):
    return {link.url for link in site.collector.parts.endpoint.pool.status()}


async def test_a_rewritten_record_is_reported_and_not_written_back(site):
    twin = site.write(OURS, OTHER)
    async with running(site) as config:
        assert (
            site.collector.live()["access"]["text"]
            == access_line(config)
            == "every twin on tfchain may call every command"
        )
        assert (len(dialled(site)), causes(site)) == (2, "")
        site.write(OURS)
        await until(lambda: dialled(site), equals=set(config.relay))
        for relays, key, words in (
            ([OTHER], {}, OTHER),
            ([OURS, OTHER], {}, OTHER),
            ([], {}, "no relay"),
            ([OURS], {"pk": None}, "encryption key"),
        ):
            site.write(*relays, **key)
            await until(lambda words=words: words in causes(site))
            site.write(OURS)
            await until(lambda: causes(site), equals="")
        site.node.transfer_twin(twin.id, new_identity().account)
        await until(lambda: "no longer has a twin" in causes(site))
        site.node.write_state(keys.twin_of_account(site.me.account), (99).to_bytes(4, "little"))
        await until(lambda: "names twin 99" in causes(site))
    assert not [method for method in site.node.faults.asked if method.startswith("author_")]


async def test_a_missing_relay_is_reported_until_it_is_listed(site):
    site.write(OURS, OTHER)
    async with running(site, relay=(f"ws://{OURS}", f"ws://{OTHER}")):
        site.write(OURS)
        await until(lambda: OTHER in causes(site, "own_record_incomplete"))
        site.write(OURS, OTHER)
        await until(lambda: causes(site, "own_record_incomplete"), equals="")


@pytest.mark.release
async def test_a_node_given_as_registry_is_written_to_only_at_startup(site, monkeypatch):
    monkeypatch.setattr(own_record, "LOOK_S", 0.01)
    monkeypatch.setattr(own_record, "_link_snapshot", lambda *_: looks.append(None) or len(looks))
    looks = []
    site.node.write_state(keys.terms_of_account(site.me.account), b"\0")
    site.node.produce()
    async with running(site, substrate=(), registry=site.node.url, relay=(f"ws://{OURS}",)):
        assert site.node.twins[1].relay == OURS.encode()
        site.write(OTHER)
        before = len(looks)
        await until(lambda: len(looks) > before + 2)
        assert site.node.twins[1].relay == OTHER.encode()


@pytest.mark.ci_rows("None-verdict2")
@pytest.mark.parametrize(
    ("description", "verdict"),
    [({"domains": [OTHER]}, (False, False)), ({"domains": [OURS]}, (True, False)), (None, (False, True))],
)
async def test_a_relay_may_be_reached_under_another_name(site, description, verdict):
    site.description = description
    site.write(OTHER)
    async with running(site, no_update=True):
        await until(lambda: (bool(causes(site)), bool(causes(site, "own_record_incomplete"))), equals=verdict)
        site.write("third.test")
        await until(lambda: "third.test" in causes(site))


@pytest.mark.release
async def test_a_slow_write_needs_no_second_start(site, monkeypatch, caplog):
    async def time_out_during_the_write(search, cached, timeout_s):
        await held.reached.wait()
        return cached

    twin = site.write(OURS, OTHER, pk=new_identity().public_key)
    async with running(site, no_update=True):
        assert "encryption key" in causes(site)
    held = site.node.faults.on("author_submitAndWatchExtrinsic", faults.Hold())
    monkeypatch.setattr(own_record, "found_or_cached", time_out_during_the_write)
    async with running(site, overwrite_relays=True) as config:
        assert dialled(site) == set(config.relay)
        assert site.collector.parts.endpoint.who.publishes_key
        held.release.set()
        await until(lambda: site.node.twins[twin.id].relay, equals=OURS.encode())
        assert not causes(site)
    assert "does not respond" not in caplog.text


@pytest.mark.release
async def test_a_relay_that_stays_away_is_one_warning(site, caplog):
    def levels():
        return [record.levelno for record in caplog.records if record.msg == "no connection to the relay"][:2]

    caplog.set_level(logging.DEBUG, relay_link._LOG.name)
    site.write(OURS)
    async with running(site):
        await until(levels, equals=[logging.WARNING, logging.DEBUG])
