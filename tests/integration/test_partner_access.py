"""Real gateways and bridges of two partner networks: what is closed, what a rule opens, and how that ends."""

import asyncio
import json
from contextlib import AsyncExitStack

import pytest
import pytest_asyncio

from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.queues import keys
from rmb_peer.sdk import Client, RemoteError, Service
from tests.integration.test_network_groups import Network
from tests.sdk.test_service import serving
from tests.support import bridge_programs
from tests.support.bridges import sides
from tests.support.nats import make_stream
from tests.support.partners import partner_command, partner_networks
from tests.support.processes import run_peer
from tests.support.programs import payload
from tests.support.s3 import contents, login_of, s3_server, s3_store
from tests.support.topics import heard, joined, publish, subscribe, until_counted
from tests.support.waiting import PATIENCE_S, until, until_slowly

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

WAREHOUSE = ("--allow", "purchasing@globex:stock.*", "--topic-members", "news=warehouse,@staff,*@globex")
PURCHASING = ("--topic-members", "news=purchasing,warehouse@acme")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def net(tmp_path_factory):
    folder = tmp_path_factory.mktemp("partners")
    async with partner_networks(folder) as (acme, globex), AsyncExitStack() as stack:
        made = Network(acme, folder, stack)
        made.globex = Network(globex, folder, stack)
        made.warehouse = await made.site("warehouse", *WAREHOUSE)
        made.purchasing = await made.globex.site("purchasing", *PURCHASING)
        await partner_command(acme, "share", "globex", "warehouse")
        await shared_again(made)
        yield made


async def shared_again(net):
    async def is_reached():
        await net.purchasing.push("warehouse@acme", cmd="rmb.commands", exp=2, ret="reached")
        return (await net.purchasing.pop("reached"))["err"] is None

    await partner_command(net.globex.relay, "share", "acme", "purchasing")
    await until(is_reached)


async def until_shown(place, text):
    async def is_shown():
        status = json.loads((await run_peer("status", "--json", "--redis", place.store.url)).out)
        return text in " ".join(f"{problem['text']} {problem['advice']}" for problem in status["problems"])

    await until_slowly(is_shown)


@pytest.mark.release
async def test_a_site_without_rules_rejects_a_partner_and_both_sides_learn_what_to_do(net):
    for fields in ({}, {"keep": 600}):
        await net.warehouse.push("purchasing@globex", cmd="orders.add", **fields)
        error = (await net.warehouse.pop())["err"]
        assert error["code"] == 403 and "ask the operator of" in error["message"]
    await until_shown(net.purchasing, 'add "warehouse@acme:orders.add" to `allow`')
    assert not await net.purchasing.redis.exists("msgbus.orders.add")
    await net.purchasing.push("warehouse@acme", cmd="stock.set", keep=600, ret="set")
    request = await net.warehouse.pop("msgbus.stock.set")
    assert request["src_name"] == "purchasing@globex"
    await net.warehouse.respond(request)
    assert payload(await net.purchasing.pop("set")) == b'"ok"'


async def test_a_stream_ends_when_its_caller_is_no_longer_shared(net):
    async def follow(request):
        try:
            yield b"line"
            await asyncio.Event().wait()
        finally:
            ended.set()

    ended = asyncio.Event()
    (service := Service(net.warehouse.store.url)).add("stock.log", follow)
    async with (
        serving(service),
        Client(net.purchasing.store.url) as client,
        client.stream("warehouse@acme", "stock.log", timeout_s=600) as parts,
    ):
        assert (await anext(parts)).payload == b"line"
        await partner_command(net.globex.relay, "unshare", "acme", "purchasing")
        with pytest.raises(RemoteError, match="not shared with acme"):
            await asyncio.wait_for(anext(parts), PATIENCE_S)
        await until(ended.is_set)
    await shared_again(net)


@pytest.mark.release
async def test_a_topic_spans_the_networks_while_all_its_members_are_shared(net):
    wish = {"ver": 1, "top": "open", "ret": "open", "via": ["purchasing@globex"]}
    await net.warehouse.redis.lpush(keys.SUBSCRIPTIONS, json.dumps(wish))
    assert "does not name purchasing@globex" in (await net.warehouse.pop("open"))["err"]["message"]
    for place in (net.warehouse, net.purchasing):
        await subscribe(place, "news")
    await joined(net.warehouse, net.purchasing, topic="news")
    await subscribe(net.warehouse, "news", "theirs", author_names=("purchasing@globex",))
    await publish(net.warehouse, "news", "own")
    await heard(net.warehouse, 1)
    await publish(net.purchasing, "news", "order")
    assert [text for *_, text in await heard(net.warehouse, 1, "theirs")] == ["order"]
    office = await net.relay.join("office", "staff")
    await until_counted(lambda counts: counts["neighbors"] == 0, net.warehouse, net.purchasing)
    await until_shown(net.warehouse, f"site {office.id}, is not shared with globex")
    await partner_command(net.relay, "share", "globex", "office")
    await until_counted(lambda counts: counts["neighbors"] == 2, net.warehouse, net.purchasing)


@pytest.mark.release
async def test_a_stream_and_a_bucket_replicate_until_the_partnership_ends(net):
    async def bridge(network, name, side, entries):
        login = login_of(s3)
        (file := side.folder / "bridge.toml").write_text(
            f"relay = '{network.relay.url}'\nregistry = '{network.registry}'\n"
            f"mnemonic-file = 'key'\n[bridge.nats]\nserver = '{side.nats.url}'\n[bridge.s3]\n"
            f"endpoint = '{login.endpoint}'\naccess-key = '{login.access_key}'\nsecret-key = '{login.secret_key}'\n"
            + "".join(f"[[bridge.{table}]]\n{lines}\n" for table, lines in entries)
        )
        (side.folder / "key").write_text(network.secrets[name])
        (side.folder / "key").chmod(0o600)
        await (named := BridgeFile(file, {"data": str(side.folder)}).named).resolve()
        return bridge_programs.running(named.read(), network.secrets[name])

    plant, private = "subject = 'plant.>'\nstream = 'PLANT'\n", "subject = 'own.>'\nstream = 'OWN'\n"
    offers = [
        ("publish.subjects", f"{plant}readers = 'purchasing@globex'"),
        ("publish.subjects", f"{private}readers = '*'"),
        ("publish.buckets", "bucket = 'reports'\nreaders = ['*', 'purchasing@globex']"),
        ("publish.buckets", "bucket = 'private'\nreaders = '*'"),
    ]
    wishes = [
        *(("subscribe.subjects", f"{lines}twin = 'warehouse@acme'") for lines in (plant, private)),
        ("subscribe.buckets", "bucket = 'reports'\nlocal-bucket = 'copy'\ntrash-days = 0\ntwin = 'warehouse@acme'"),
        ("subscribe.buckets", "bucket = 'private'\nlocal-bucket = 'leak'\ntrash-days = 0\ntwin = 'warehouse@acme'"),
    ]

    def errors():
        status = subscriber.status()
        return [one["last_error"] or "" for part in (status, status["buckets"]) for one in part["subscribed"]]

    async with (
        sides(net.folder / "nats") as (source, target),
        s3_server(net.folder / "s3") as s3,
        s3_store(s3, "reports", "private", "copy", "leak") as store,
    ):
        for side in (source, target):
            await make_stream(side.connection, "PLANT", "plant.>")
            await make_stream(side.connection, "OWN", "own.>")
        await store.put("reports", "may", b"17")
        async with (
            await bridge(net, "warehouse", source, offers),
            await bridge(net.globex, "purchasing", target, wishes) as subscriber,
        ):
            await source.say("plant.first")
            await target.until_stored("PLANT", 1)
            await until(lambda: contents(store, "copy"), equals={"may": b"17"})
            await until(lambda: sum("may not read" in text for text in errors()), equals=2)
            await partner_command(net.relay, "end", "globex")
            await until(lambda: "has ended" in " ".join(subscriber.status()["group_problems"]))
            await source.say("plant.second")
            await until(lambda: sum("partnership with acme has ended" in text for text in errors()), equals=4)
            assert len(await target.stored("PLANT")) == 1
