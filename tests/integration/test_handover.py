"""Gateways and bridges with `--standby` in this process, each with a way of its own to a real relay."""

import asyncio
import json
import ssl
import time
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import pytest

from relay.directory.contacts import read_contacts
from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.failover.standby_check import BridgeRelayCheck
from rmb_peer.bridges.health import metrics, readiness
from rmb_peer.bridges.nats.lease import NatsLease
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.commands import doctor, status
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gossip.publisher import Publisher
from rmb_peer.gossip.subscriptions import Subscriptions
from rmb_peer.queues import keys
from rmb_peer.registry import pin_copy
from rmb_peer.registry.known_twins import KNOWN_TWINS
from rmb_peer.store import handover
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.fenced_lease import RedisLease
from rmb_peer.store.library import open_redis
from rmb_peer.transport.relay_check import RelayCheck
from tests.support import bridge_programs
from tests.support.certificates import issue
from tests.support.gateways import new_identity, request_json
from tests.support.named_network import named_relay
from tests.support.nats import connected, nats_server
from tests.support.ports import CLOSED
from tests.support.processes import run_here
from tests.support.programs import RelayProgram, new_secret, running
from tests.support.relay import LogLines
from tests.support.services import valkey
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_times(monkeypatch):
    for name, seconds in {"NO_RELAY_S": 1, "HEAD_START_S": 0.5, "CHECK_S_MIN": 0.2, "REST_S_FIRST": 0}.items():
        monkeypatch.setattr(handover, name, seconds)


@pytest.fixture
async def relay(tmp_path):
    async with running(RelayProgram(tmp_path / "relay")) as program:
        yield program


@asynccontextmanager
async def gateway(identity, **settings):
    made = Gateway(GatewayConfig(key_type="ed25519", **settings), identity)
    task = asyncio.create_task(made.run())
    try:
        yield made
    finally:
        made.stop()
        await asyncio.wait_for(task, PATIENCE_S)


@pytest.mark.release
async def test_a_gateway_without_a_relay_hands_over(tmp_path):
    """First one that is stuck at startup, then one that loses its connection. Their rules differ until a reload."""

    async def problems():
        shown = json.loads((await run_here(status.main, "--redis", store.url, "--json")).out)
        return " ".join(problem["text"] for problem in shown["problems"])

    async def is_shown(text, expected=True):
        return (text in await problems()) == expected

    async def delivers(command):
        await redis.lpush(keys.LOCAL_REQUESTS, request_json(1, cmd=command))
        assert await redis.brpop(keys.command_list(command), PATIENCE_S)

    async def is_ready(one):
        return (await one._standby_status.readiness()).ready

    async with AsyncExitStack() as stack:
        store, redis = await stack.enter_async_context(valkey(tmp_path / "store", port=0))
        relay = RelayProgram(tmp_path / "relay")
        ways = [await stack.enter_async_context(TcpProxy(relay.port)) for _ in range(2)]
        identity, urls = new_identity(), [(f"ws://localhost:{way.port}",) for way in ways]
        relay.flags = [word for one in (relay, *ways) for word in ("--domain", f"localhost:{one.port}")]
        await stack.enter_async_context(running(relay))
        ways[0].down = True
        first = await stack.enter_async_context(gateway(identity, redis=store.url, relay=urls[0], standby=True))
        await until(lambda: is_shown("has had no relay for"))
        examined = await run_here(doctor.main, "--redis", store.url, "--relay", relay.url, "--seed", new_secret())
        assert b"has had no relay for" in examined.out

        log = stack.enter_context(LogLines())  # `doctor` has turned the log off
        second = await stack.enter_async_context(
            gateway(identity, redis=store.url, relay=urls[1], standby=True, deny=("7:vm.*",))
        )
        await delivers("started")
        await until(lambda: is_shown("cannot work"))
        assert not await is_ready(first)
        assert "different access rules" in await problems()
        assert b"\nrmb_gateway_rules_differ 1" in first._standby_status.metrics()
        await until(
            lambda: log.named("the active process and its standbys have different access rules; give them the same")
        )
        first.reloads.reload(lambda: replace(first.reloads.config, deny=("7:vm.*,vm.start",)))
        ways[0].down = False
        await until(lambda: is_shown("different access rules", False))
        await until(lambda: is_ready(first))
        assert len(log.named("now connected")) == 1  # no check has replaced the active session

        ways[1].down = True
        ways[1].cut()
        await delivers("moved")
        assert b"\nrmb_gateway_handovers_total 1" in second._standby_status.metrics()


@pytest.mark.ci_rows("redis")
@pytest.mark.parametrize("lease", ["redis", "nats"])
async def test_a_bridge_with_a_wrong_relay_url_hands_over(tmp_path, relay, lease):
    async with AsyncExitStack() as stack:
        if lease == "redis":
            server = {"redis": (await stack.enter_async_context(valkey(tmp_path / "store")))[0].url}
        else:
            server = {"nats": NatsLogin(((await stack.enter_async_context(nats_server(tmp_path))).url,))}

        async def start(name, url):
            settings = BridgeSettings(standby=True, register=True, relays=(url,), data=tmp_path / name, **server)
            return await stack.enter_async_context(bridge_programs.running(settings, 1))

        wrong = await start("wrong", f"ws://localhost:{CLOSED}")
        await until(lambda: wrong.status()["role"] == "active")
        right = await start("right", relay.url)
        await until(lambda: right.status()["relay"])
        assert (readiness(wrong.status())[0], wrong.status()["handovers"]) == (503, 1)
        assert not right.status()["rules_differ"]
        wrong.reload(replace(wrong.settings, publish=(Publication("a", "A", None),)))
        await until(lambda: b"\nbridge_rules_differ 1" in metrics(right.status()))
        assert "different access rules" in right.status()["role_problems"][-1]


@pytest.mark.parametrize("server", ["redis", "nats"])
async def test_a_lease_that_is_handed_over_is_free_only_for_the_successor(tmp_path, server):
    async with AsyncExitStack() as stack:
        if server == "redis":
            address = StoreAddress.of(open_redis((await stack.enter_async_context(valkey(tmp_path)))[0].url))
            leases = [RedisLease(address, "lease", "holder-", report=dict, lease_s=600) for _ in range(3)]
            for lease in leases:
                stack.push_async_callback(lease.close)
            successor_id = leases[1]._holder
        else:
            login = NatsLogin(((await stack.enter_async_context(nats_server(tmp_path))).url,))
            connection = await stack.enter_async_context(connected(login))
            leases = [NatsLease(connection, "lease", 600) for _ in range(3)]
            successor_id = leases[1]._id
        holder, successor, other = leases
        assert await holder.take()
        holder.successor = successor_id
        await holder.release()
        assert [await one.take() for one in (other, holder, successor)] == [False, False, True]


async def test_the_check_signs_in(tmp_path):
    """It passes with a second relay that works, and although the active gateway has the twin's only session."""

    async def check(key, *urls):
        return await RelayCheck(urls, key, lambda _: None, lambda: asyncio.sleep(0, 1)).run()

    relay, identity = RelayProgram(tmp_path / "relay", "--sessions-per-twin", "1"), new_identity()
    async with running(relay), valkey(tmp_path / "store") as (store, _):
        with LogLines() as log:
            async with gateway(identity, redis=store.url, relay=(relay.url,)):
                await until(lambda: log.named("now connected"))
                assert await check(identity, f"ws://localhost:{CLOSED}", relay.url) is None
        assert await check(identity, relay.url) is None
        assert "relay refused the connection" in (await check(new_identity(), relay.url)).reason


async def test_the_check_of_a_networks_site_says_that_it_follows_new_keys(tmp_path):
    async with named_relay(tmp_path) as relay:
        identity = new_identity()
        twin = (await relay.join("shop", key=identity.signer)).id
        find_twin, find_relays = lambda: asyncio.sleep(0, twin), lambda: asyncio.sleep(0, [relay.url])
        assert await RelayCheck([], identity, lambda _: None, find_twin, find_relays=find_relays).run() is None

        async def stated():
            contact = (await read_contacts(relay.redis, [twin], time.time())).get(twin)
            return contact if contact and contact.version else None

        await until(stated)
        assert (await stated()).follows_keys


@pytest.mark.release
async def test_the_active_gateway_keeps_pins_that_its_predecessor_writes_back(tmp_path, relay, monkeypatch):
    monkeypatch.setattr(pin_copy, "REFRESH_S", 0.05)
    tables = KNOWN_TWINS, f"{KNOWN_TWINS}:names"
    async with valkey(tmp_path / "store") as (store, redis):
        with LogLines() as log:
            async with gateway(new_identity(), redis=store.url, relay=(relay.url,), standby=True) as active:
                await until(lambda: log.named("now connected"))
                for table in tables:
                    await redis.hset(table, "7 elsewhere", "pin")
                await until(lambda: sum("7 elsewhere" in one for one in active._standby.pins.commands()) == 2)
                await redis.flushall()
                for table in tables:
                    await until(lambda table=table: redis.hexists(table, "7 elsewhere"))


async def test_the_check_applies_a_bridges_pins(tmp_path):
    """The registry is a file, so only the connection to the relay can fail."""
    identity, twins, tls = new_identity(), tmp_path / "twins.toml", ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    twins.write_text(f'[[twins]]\nid = 1\naccount = "0x{identity.account.hex()}"\nrelays = ["localhost"]\n')
    tls.load_cert_chain(*issue(1).write(tmp_path))
    async with TcpProxy(CLOSED, tls=tls) as server:
        address = f"127.0.0.1:{server.port}"
        pins = (f"{address}=sha256/{'A' * 43}=",)
        settings = BridgeSettings(relays=(f"wss://{address}",), relay_pin=pins, registry=f"file:{twins}")
        assert "pinned" in (await BridgeRelayCheck(settings, identity).run()).reason


@pytest.mark.release
async def test_a_digest_that_arrives_during_startup_is_no_sign_of_lost_data(tmp_path, relay, monkeypatch):
    """The startup is held up right after the topics are joined, until the neighbor has said what it has."""
    recall, confirm, verdicts = Subscriptions.recall, Publisher.confirm, []

    async def slow_recall(self):
        await recall(self)
        await until(lambda: verdicts)

    def noting_confirm(self, topic, digest):
        confirm(self, topic, digest)
        if self._me == 2 and any(held.author == 2 for held in digest.entries):
            verdicts.append(bool(self._rolled_back))

    async def has_neighbor():
        return await ours.hlen(keys.TOPIC_NEIGHBORS)

    identity, wish = new_identity(), {"ver": 1, "top": "news", "ret": "heard", "durable": True}
    async with (
        valkey(tmp_path / "a") as (a, ours),
        valkey(tmp_path / "b") as (b, theirs),
        gateway(new_identity(), redis=b.url, relay=(relay.url,)) as neighbor,
    ):
        await until(lambda: neighbor.twin)
        await theirs.lpush(keys.SUBSCRIPTIONS, json.dumps(wish))
        async with gateway(identity, redis=a.url, relay=(relay.url,)):
            await ours.lpush(keys.SUBSCRIPTIONS, json.dumps(wish | {"via": [1]}))
            await until(has_neighbor)
            await ours.lpush(keys.PUBLICATIONS, '{"ver":1,"top":"news","dat":""}')
            while not json.loads((await theirs.brpop("heard", PATIENCE_S))[1])["num"]:
                pass
        monkeypatch.setattr(Subscriptions, "recall", slow_recall)
        monkeypatch.setattr(Publisher, "confirm", noting_confirm)
        async with gateway(identity, redis=a.url, relay=(relay.url,)):
            await until(lambda: verdicts)
    assert not any(verdicts)
