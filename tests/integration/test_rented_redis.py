"""A gateway and a relay on the Redis of a provider, which hides facts, lacks commands, and has errors of its own."""

import asyncio
import base64
import json
import os
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace

import aiohttp
import pytest

from rmb_peer.commands import backup, doctor, status
from rmb_peer.commands.diagnostics.store import examine_server
from rmb_peer.durable.keys import EVICTIONS
from rmb_peer.durable.receiving.evictions import Evictions
from rmb_peer.gossip.store import TopicStore
from rmb_peer.queues import keys
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.sdk import CallError, Client, Service
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.library import open_redis, open_synchronous_redis
from tests.support.gateways import request_json, response_json
from tests.support.ports import CLOSED, server_port
from tests.support.processes import run_here
from tests.support.programs import GatewayProgram, Program, RelayProgram, Site, new_secret, running
from tests.support.providers import HIDDEN_MEMORY, MB, PLANS, Plan, rented
from tests.support.shared_network import shared_network, tidy_network
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

ED25519 = ("-k", "ed25519")
shared = shared_network(ED25519, ED25519)
net = tidy_network()


@asynccontextmanager
async def tenant(folder, relay, plan, *flags):
    """A `Site` whose gateway uses an imitated provider. The site's own client bypasses that."""
    secret = new_secret()
    async with rented(folder / "site", plan) as provider:
        gateway = GatewayProgram([relay.url], provider.url, secret, *ED25519, *flags)
        async with running(gateway):
            await gateway.connected()
            site = Site(gateway, SimpleNamespace(url=f"redis://127.0.0.1:{provider.target}"))
            site.provider = provider
            site.secret = secret
            site.flags = "--redis", provider.url, "--relay", relay.url, "--mnemonic", secret, *ED25519, *flags
            try:
                yield site
            finally:
                await site.close()


@asynccontextmanager
async def worker(url):
    """Serve `order` with leases, and yield the list of the payloads that have run."""
    ran = []
    service = Service(url)

    @service.command("order")
    async def order(request):
        ran.append(request.json())
        return "done"

    async with service:
        yield ran


async def problems(site):
    ended = await run_here(status.main, "--check", "--json", "--redis", site.provider.url)
    return ended.code, {problem["code"] for problem in json.loads(ended.out)["problems"]}


async def diagnosis(site, subject):
    findings = json.loads((await run_here(doctor.main, "--json", *site.flags)).out)
    return next(finding for finding in findings if finding["what"] == subject)


EXPECTED = {  # the exit code and problems of `status --check`, the doctor's verdict on memory, whether a backup works
    "elasticache": (6, {"store_unsuitable"}, "warning", True),
    "heroku": (0, set(), "ok", True),
    "memorystore": (0, set(), "ok", False),
    "redis-cloud": (0, {"store_memory_unknown"}, "warning", False),
    "upstash": (0, set(), "ok", True),
    "without-info": (0, {"store_memory_unknown"}, "warning", True),
}


@pytest.mark.ci_rows("heroku")
@pytest.mark.parametrize("name", PLANS)
async def test_the_main_job_works_at_each_provider(tmp_path, name):
    code, codes, verdict, can_back_up = EXPECTED[name]
    async with AsyncExitStack() as stack:
        relays_provider = await stack.enter_async_context(rented(tmp_path / "relay", PLANS[name]))
        relay = await stack.enter_async_context(running(RelayProgram(tmp_path, "--redis", relays_provider.url)))
        site = await stack.enter_async_context(tenant(tmp_path, relay, PLANS[name]))
        ran = await stack.enter_async_context(worker(site.provider.url))
        client = await stack.enter_async_context(Client(site.provider.url))

        assert (await client.call(site.twin, "order", "called")).json() == "done"
        if "store_memory_unknown" in codes:
            with pytest.raises(CallError, match="set `redis-maxmemory-policy`"):
                await client.send(site.twin, "order", "refused")
            stated = "--redis-maxmemory-policy", "noeviction", *["--redis-durable"] * (name == "without-info")
            (tmp_path / "stated").mkdir()
            other = await stack.enter_async_context(tenant(tmp_path / "stated", relay, PLANS[name], *stated))
            async with worker(other.provider.url), Client(other.provider.url) as its_client:
                await its_client.send(other.twin, "order", "sent", wait="finished")
        else:
            await client.send(site.twin, "order", "sent")
            await until(lambda: ran, equals=["called", "sent"])
        await until(lambda: problems(site), equals=(code, codes))
        assert (await diagnosis(site, "memory"))["result"] == verdict
        saved = await run_here(backup.main, str(tmp_path / "backup"), "--redis", site.provider.url)
        assert (saved.code == 0, "CLIENT PAUSE" in saved.err) == (can_back_up, not can_back_up), saved.err
    assert not [line for line in (*site.gateway.events, *relay.events) if "Traceback" in str(line)]


@pytest.mark.release
async def test_with_a_stated_limit_orders_pass_the_backlog_of_an_absent_site(tmp_path, net):
    shop, van = net.sites
    stated = "--redis-maxmemory", "30MiB", "--redis-maxmemory-policy", "noeviction"
    await van.gateway.stop()
    async with (
        tenant(tmp_path, net.relay, PLANS["redis-cloud"], *stated) as office,
        Client(office.provider.url) as client,
    ):

        async def send(site, count):
            for _ in range(count):
                await client.send(site.twin, "order", os.urandom(50_000).hex())

        await until(lambda: problems(office), equals=(0, set()))
        assert "if your settings are right" in (await diagnosis(office, "memory"))["text"]
        with pytest.raises(CallError, match="queue for this destination is full"):
            await send(van, 400)
        await send(shop, 10)
        assert len(await shop.pop_all(10, "msgbus.order")) == 10


async def test_a_stated_policy_that_evicts_fails_the_check(tmp_path, net):
    stated = "--redis-maxmemory", "30MiB", "--redis-maxmemory-policy", "allkeys-lru"
    async with tenant(tmp_path, net.relay, PLANS["redis-cloud"], *stated) as site:
        await until(lambda: problems(site), equals=(6, {"store_unsuitable"}))


async def evict_a_key(redis):
    await redis.set("cache", os.urandom(20 * MB), px=100_000)
    await redis.config_set("maxmemory-policy", "volatile-ttl", "maxmemory", "15mb")
    await until(lambda: redis.exists("cache"), equals=0)
    await redis.config_set("maxmemory-policy", "noeviction", "maxmemory", 0)


async def test_the_doctor_reports_an_eviction_until_the_gateway_restarts(tmp_path, net):
    stated = "--redis-maxmemory", "30MiB", "--redis-maxmemory-policy", "noeviction"
    async with tenant(tmp_path, net.relay, Plan(hides=HIDDEN_MEMORY), *stated) as site:
        await until(lambda: problems(site), equals=(0, set()))
        await evict_a_key(site.provider.redis)
        await until(lambda: problems(site), equals=(6, {"store_unsuitable"}))
        assert "has evicted keys" in (await diagnosis(site, "memory"))["text"]
        await site.gateway.stop()
        assert "has evicted keys" in (await diagnosis(site, "memory"))["text"]
        await site.gateway.start()
        await until(lambda: problems(site), equals=(0, set()))
        assert (await diagnosis(site, "memory"))["result"] == "ok"


async def test_a_rejected_info_is_no_new_eviction(tmp_path):
    async with rented(tmp_path / "redis", Plan()) as provider, AsyncExitStack() as stack:
        client = StoreClient(StoreAddress.of(open_redis(provider.url)))
        stack.push_async_callback(client.close)
        await evict_a_key(provider.redis)
        evictions = Evictions(RetryingStore(client))
        await evictions.refresh(now=True)
        record = await provider.redis.hgetall(EVICTIONS)
        provider.error_for = lambda words: "ERR busy" if words[0] == b"INFO" and words[1:] != [b"stats"] else None
        await evictions.refresh(now=True)
        assert await provider.redis.hgetall(EVICTIONS) == record


@pytest.mark.parametrize("package", ["rmb_peer", "relay"])
async def test_a_stated_limit_without_its_unit_is_rejected(package):
    program = Program(package, "check-config", "--redis-maxmemory", "30")
    await program.start()
    assert await program.ended() == 2
    assert "add a unit" in str(program.events)


async def test_the_doctor_recognises_the_address_of_a_replica(tmp_path):
    async with rented(tmp_path / "replica", Plan()) as provider:
        await provider.redis.replicaof("127.0.0.1", CLOSED)
        with open_synchronous_redis(provider.url, answer_s_max=PATIENCE_S) as redis:
            findings = await asyncio.to_thread(list, examine_server(redis, provider.url))
    assert [finding.advice for finding in findings if finding.result == "wrong"] == [
        "it is a replica: give --redis the address of its primary"
    ]


def is_write(words):
    return words[0].upper() in {b"BLMOVE", b"EVAL", b"EVALSHA", b"HSET", b"LMOVE", b"SET", b"SETRANGE", b"XADD"}


@pytest.mark.ci_rows("everything")
@pytest.mark.parametrize("is_rejected", [bool, is_write], ids=["everything", "writes"])
async def test_a_gateway_waits_and_says_so_while_its_provider_rejects_all_writes(tmp_path, net, is_rejected):
    other, _ = net.sites
    address = f"127.0.0.1:{server_port()}"
    probes = []

    def error_for(words):
        if words[0] == b"SETRANGE":
            probes.append(words)
        return "ERR max requests limit exceeded" if is_rejected(words) else None

    async def page(path):
        async with aiohttp.request("GET", f"http://{address}/{path}") as response:
            return response.status, await response.text()

    async def is_ready():
        return (await page("readyz"))[0] == 200

    async with tenant(tmp_path, net.relay, Plan(), "--http", address) as site, worker(site.provider.url) as ran:
        site.provider.error_for = error_for
        await other.redis.lpush(keys.LOCAL_REQUESTS, request_json(site.twin, cmd="order", dat="MQ==", exp=120))
        await site.push(other.twin, cmd="order", keep=120, one_way=True)
        warning = await site.gateway.event("Redis rejects commands, waiting for it")
        assert "max requests limit exceeded" in warning["reason"]
        await until(lambda: len(probes) > 60 or not site.gateway.runs)  # far more than end a single rejected call
        assert not await is_ready()
        assert "\nrmb_gateway_store_up 0\n" in (await page("metrics"))[1]
        assert "--redis URL" not in (await run_here(status.main, "--redis", site.provider.url)).err
        assert "start Redis" not in str(await diagnosis(site, "store"))

        site.provider.error_for = lambda words: None
        await site.gateway.event("Redis is back")
        await until(lambda: ran, equals=[1])
        await other.pop("msgbus.order")
        await until(is_ready)
    assert not [line for line in site.gateway.events if "Traceback" in str(line)]


async def test_a_gateway_ends_with_one_line_if_one_call_is_always_rejected(tmp_path, net):
    async with tenant(tmp_path, net.relay, Plan()) as site:
        site.provider.error_for = lambda words: "ERR not in your plan" if words[0] == b"ZRANGE" else None
        assert await site.gateway.ended() == 1
    (line,) = [line["event"] for line in site.gateway.events if "level" not in line]
    assert "keeps rejecting one call: not in your plan, in reply to ZRANGE" in line


@pytest.mark.parametrize(
    ("plan", "rejected", "named"),
    [(Plan(not_in_scripts=("TIME",)), b"", "TIME"), (Plan(), b"CLIENT", "CLIENT"), (Plan(), b"SET", "SET")],
)
async def test_a_relay_that_cannot_start_names_the_rejected_command(tmp_path, plan, rejected, named):
    async with rented(tmp_path / "relay", plan) as provider:
        provider.error_for = lambda words: "ERR not in your plan" if words[0] == rejected else None
        url = f"{provider.url}?client_name=relay"
        relay = Program("relay", "--listen", f"127.0.0.1:{server_port()}", "--redis", url, "--data", str(tmp_path))
        await relay.start()
        assert await relay.ended() == 1
    assert "Traceback" not in str(relay.events)
    assert named in relay.events[-1]["event"].partition("in reply to")[2], relay.events[-1]


def large():
    return base64.b64encode(os.urandom(180_000)).decode()


@pytest.mark.release
@pytest.mark.parametrize("fields", [{}, {"keep": 600}], ids=["calls", "durable"])
async def test_a_backlog_of_large_messages_passes_a_limit_on_requests(tmp_path, net, fields):
    """The gateway is stopped while each backlog grows, so that it meets all of it at once."""
    other, _ = net.sites
    count = 120

    async def while_stopped(site, redis, name, entries):
        await site.gateway.stop()
        for entry in entries:
            await redis.lpush(name, entry)
        await site.gateway.start()

    async with tenant(tmp_path, net.relay, Plan(request_bytes_max=10 * MB)) as site:
        for caller, callee in ((site, other), (other, site)):
            requests = [request_json(callee.twin, cmd="order", dat=large(), exp=300, **fields) for _ in range(count)]
            await while_stopped(site, caller.redis, keys.LOCAL_REQUESTS, requests)
            received = await callee.pop_all(count, "msgbus.order")
            responses = [response_json(request, os.urandom(180_000)) for request in received]
            await while_stopped(site, callee.redis, keys.LOCAL_REPLIES, responses)
            replies = await caller.pop_all(count)
            assert sum(len(reply.get("dat") or "") > 180_000 for reply in replies) == count
        await while_stopped(site, site.redis, keys.LOCAL_REQUESTS, [f"no JSON {large()}" for _ in range(count)])
        await until(lambda: site.redis.xlen(keys.DEAD), equals=count)


async def test_publications_that_redis_has_lost_are_stored_again_within_the_limit(tmp_path):
    async with rented(tmp_path / "redis", Plan(request_bytes_max=10 * MB)) as provider, AsyncExitStack() as stack:
        store = TopicStore(StoreAddress.of(open_redis(provider.url)))
        stack.push_async_callback(store.close)
        await store.rewrite_publications({}, {"idle": (5, 1)})
        await store.rewrite_publications({str(number): bytes(MB) for number in range(12)}, {"news": (5, 12)})
        assert len(await store.outbox()) == 12
        assert await store.numbers() == {"idle": (5, 1), "news": (5, 12)}


async def test_a_received_durable_message_above_the_limit_is_logged_with_advice_that_works(tmp_path, net):
    other, _ = net.sites
    async with tenant(tmp_path, net.relay, Plan(request_bytes_max=MB)) as site:
        for size_bytes in (2 * MB, 1):
            payload = base64.b64encode(os.urandom(size_bytes)).decode()
            await other.push(site.twin, cmd="order", dat=payload, keep=600, one_way=True)
        error = await site.gateway.event("Redis keeps rejecting durable messages, so they wait at their sender")
        assert "max request size exceeded" in error["reason"]
        assert "message-bytes-max" in error["advice"]
        assert "Traceback" not in str(site.gateway.events)
        await site.gateway.stop()
        lowered = GatewayProgram([net.relay.url], site.provider.url, site.secret, *ED25519, "--message-bytes-max=300kB")
        async with running(lowered):
            assert len((await site.pop("msgbus.order"))["dat"]) == 4
            assert (await other.pop())["err"]["code"] == 413
