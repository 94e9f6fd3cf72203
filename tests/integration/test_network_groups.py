"""A network's groups at real gateways and bridges: joining and leaving apply without a reload.

The hub is metered, so its relay announces the changes to it. The other sites poll.
"""

import asyncio
import base64
import json
import os
from contextlib import AsyncExitStack

import pytest
import pytest_asyncio

from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.durable.keys import STATE_PREFIX
from rmb_peer.queues.keys import DEAD, LOCAL_REQUESTS
from rmb_peer.sdk import Client, RemoteError, Service
from tests.sdk.test_service import serving
from tests.support import bridge_programs
from tests.support.bridges import sides
from tests.support.named_network import named_relay
from tests.support.nats import make_stream
from tests.support.processes import run_peer
from tests.support.programs import new_secret, site
from tests.support.topics import HTTP, joined, subscribe, until_counted
from tests.support.waiting import PATIENCE_S, until, until_slowly

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

RULES = ("--metered", "--allow", "@shops:stock.*", "--allow", "@staff:rmb.topic*", "--topic-members", "news=@staff")


class Network:
    def __init__(self, relay, folder, stack):
        self.relay, self.folder, self.stack, self.secrets = relay, folder, stack, {}
        self.registry = f"network:{relay.live.network.key.hex()}"

    async def site(self, name, *flags):
        (ticket := self.folder / f"{name}.ticket").write_text((await self.relay.invite("--for", name)).ticket)
        flags = ("--registry", self.registry, "--relay-ticket-file", str(ticket), *HTTP, *flags)
        self.secrets[name] = new_secret()
        return await self.stack.enter_async_context(
            site(self.folder / name, [self.relay.url], *flags, secret=self.secrets[name])
        )

    async def group(self, *words):
        code, _, errors = await self.relay.command("group", *words)
        assert code == 0, errors


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def net(tmp_path_factory):
    folder = tmp_path_factory.mktemp("groups")
    async with named_relay(folder / "relay") as relay, AsyncExitStack() as stack:
        made = Network(relay, folder, stack)
        made.hub, made.porto = await made.site("hub", *RULES), await made.site("porto", "--topic-peers", "@staff")
        yield made


@pytest.mark.release
async def test_an_empty_group_is_reported(net):
    await net.hub.gateway.event("doubtful group in the settings")

    async def is_shown():
        status = json.loads((await run_peer("status", "--json", "--redis", net.hub.store.url)).out)
        return any("@shops has no members" in problem["text"] for problem in status["problems"])

    await until_slowly(is_shown)


@pytest.mark.parametrize("payload", [b"1", os.urandom(400_000)], ids=["small", "large"])
async def test_a_durable_message_waits_for_its_senders_group(net, payload):
    async def is_refused():
        await net.porto.push(net.hub.twin, cmd="stock.other", exp=2)
        return (await net.porto.pop())["err"]["code"] == 403

    async def is_deferred():
        return b"network's directory" in (await net.porto.redis.hget(f"{STATE_PREFIX}{net.hub.twin}", "error") or b"")

    await until(is_refused)
    await net.porto.push(net.hub.twin, cmd="stock.set", keep=600, dat=base64.b64encode(payload).decode(), ret="set")
    await until(is_deferred)
    await net.group("add", "shops", "porto")
    assert base64.b64decode((await net.hub.pop("msgbus.stock.set"))["dat"]) == payload
    await net.group("remove", "shops", "porto")


@pytest.mark.release
async def test_a_group_is_a_destination(net):
    async def command(*words, code=0):
        result = await run_peer(*words, "--json", "--redis", net.hub.store.url)
        assert result.code == code, result
        return list(map(json.loads, result.out.splitlines())) if words[0] == "call" else json.loads(result.out)

    async def has_members():
        await net.hub.push(net.hub.twin, cmd="rmb.peers", dat=..., json={"members_of": "@shops"})
        return len((await net.hub.pop()).get("json", {}).get("members", ())) == 2

    shops = {"braga": await net.site("braga"), "porto": net.porto}
    for name, shop in shops.items():
        shop.serve("shop.name", lambda _, name=name: json.dumps(name).encode())
    await net.group("add", "shops", *shops)
    await until_slowly(has_members)
    for options in ({}, {"keep": 600}):
        request = {"cmd": "shop.name", "dst": "@shops", "json": None, "ret": "names"}
        await net.hub.redis.lpush(LOCAL_REQUESTS, json.dumps(request | options))
        entries = await net.hub.pop_all(2, "names")
        outcomes = {(one["dst"], one["expected"], one["member"], one["json"]) for one in entries}
        assert outcomes == {("@shops", 2, name, name) for name in shops}
    lines = await command("call", "@shops", "shop.name")
    assert sorted((one["member"], one["payload"], one["expected"]) for one in lines) == [(x, x, 2) for x in shops]
    lines = await command("call", "@shops", "shop.absent", "--timeout", "1", code=3)
    assert sorted((one["dst"], one["member"], one["expected"]) for one in lines) == [("@shops", x, 2) for x in shops]
    assert {peer["name"] for peer in (await command("peers"))["peers"] if "shops" in peer["groups"]} == set(shops)
    assert not await net.hub.redis.exists("names")
    await net.group("remove", "shops", *shops)


async def test_leaving_ends_a_stream(net):
    async def follow(request):
        yield b"line"
        await asyncio.Event().wait()

    (service := Service(net.hub.store.url)).add("stock.log", follow)
    await net.group("add", "shops", "porto")
    await net.porto.push(net.hub.twin, cmd="stock.ready", keep=600, ret="ready")
    await net.hub.pop("msgbus.stock.ready")
    async with (
        serving(service),
        Client(net.porto.store.url) as client,
        client.stream(net.hub.twin, "stock.log", timeout_s=120) as parts,
    ):
        assert (await anext(parts)).payload == b"line"
        await net.group("remove", "shops", "porto")
        with pytest.raises(RemoteError, match="no longer allowed"):
            await asyncio.wait_for(anext(parts), PATIENCE_S)


async def test_a_topic_connects_and_disconnects_with_the_group(net):
    for place in (net.hub, net.porto):
        await subscribe(place, "news")
    await net.group("add", "staff", "hub", "porto")
    await joined(net.hub, net.porto, topic="news")
    await net.group("remove", "staff", "porto")
    await until_counted(lambda counts: counts["neighbors"] == 0, net.hub, net.porto)


@pytest.mark.release
async def test_a_bridge_is_read_only_by_the_members_of_a_group(net):
    def bridge(name, side, kind, line):
        (file := side.folder / "bridge.toml").write_text(
            f"metered = {json.dumps(name == 'hub')}\n"
            f"relay = '{net.relay.url}'\nregistry = '{net.registry}'\n[bridge.nats]\nserver = '{side.nats.url}'\n"
            f"[[bridge.{kind}.subjects]]\nsubject = 'plant.>'\nstream = 'PLANT'\n{line}"
        )
        settings = BridgeFile(file, {"data": str(side.folder)}).named.read()
        return bridge_programs.running(settings, net.secrets[name])

    async with sides(net.folder / "nats") as (source, target):
        for side in (source, target):
            await make_stream(side.connection, "PLANT", "plant.>")
        await net.group("add", "readers", "porto")
        async with (
            bridge("hub", source, "publish", "readers = '@readers'") as publisher,
            bridge("porto", target, "subscribe", f"twin = {net.hub.twin}") as subscriber,
        ):
            await source.say("plant.first")
            await target.until_stored("PLANT", 1)
            assert publisher.status()["published"][0]["readers"] == ["@readers"]
            await net.group("remove", "readers", "porto")
            await until(lambda: publisher.status()["group_problems"])
            await source.say("plant.second")
            await until(lambda: "may not read" in subscriber.status()["subscribed"][0]["last_error"])
            assert len(await target.stored("PLANT")) == 1


async def test_durable_messages_wait_for_a_suspended_site_and_fail_for_a_removed_one(net):
    async def is_suspended():
        return b"suspended" in (await net.porto.redis.hget(f"{STATE_PREFIX}{faro.id}", "error") or b"")

    faro = await net.relay.join("faro")
    for destination in (faro.id, "faro"):
        await net.porto.push(destination, cmd="stock.set", keep=600, ret="")
    await net.porto.push(faro.id, cmd="stock.get", keep=600, ret="gone")
    assert (await net.relay.command("twins", "suspend", "faro"))[0] == 0
    await until(is_suspended)
    assert not await net.porto.redis.exists("gone", DEAD)
    assert (await net.relay.command("remove", "faro"))[0] == 0
    error = (await net.porto.pop("gone"))["err"]
    assert error["code"] == 103 and "removed from the network" in error["message"]
    await until(lambda: net.porto.redis.xlen(DEAD), equals=2)


@pytest.mark.ci_rows("suspended")
@pytest.mark.parametrize("words", [("twins", "suspend"), ("remove",)], ids=["suspended", "removed"])
async def test_a_request_from_an_excluded_site_fails_with_that_reason(net, words):
    async def is_told():
        await own.push(net.hub.twin, cmd="stock.count", exp=2)
        return "this site is suspended or removed" in (await own.pop())["err"]["message"]

    own = await net.site(words[-1])
    assert (await net.relay.command(*words, words[-1]))[0] == 0
    await until(is_told)
