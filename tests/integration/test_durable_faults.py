"""Durable messages between real gateways, through kills, lost data, new keys and a change of relay."""

import asyncio
import base64
import os

import pytest
from redis.asyncio import Redis

from relay.store.keys import REGISTRY_RECORDS, presence_key
from rmb_peer.durable import keys
from rmb_peer.durable.backlog import read_backlog
from rmb_peer.embedded.valkey_socket import url_in
from tests.support.gateways import request_json
from tests.support.processes import run_peer
from tests.support.programs import RelayProgram, network, new_secret, payload, running, site
from tests.support.services import put_back
from tests.support.waiting import PATIENCE_S


async def send(a, twin, numbers, **fields):
    entries = (
        request_json(twin, dat=base64.b64encode(b"%d" % n).decode(), keep=86400, one_way=True, **fields)
        for n in numbers
    )
    await a.redis.lpush("msgbus.system.local", *entries)


async def received(b, count):
    return [int(payload(request)) for request in await b.pop_all(count, "msgbus.test.echo")]


async def durable_keys(redis):
    """Copy the keys of durable messages in one transaction."""
    names = await redis.keys(keys.PREFIX + "*")
    async with redis.pipeline(transaction=True) as pipe:
        for name in names:
            pipe.dump(name)
        return dict(zip(names, await pipe.execute(), strict=True))


async def until_backlog(place, condition):
    async with asyncio.timeout(PATIENCE_S):
        while not condition(await read_backlog(place.redis.execute_command)):
            await asyncio.sleep(0.02)


@pytest.mark.release
async def test_messages_arrive_once_and_in_order_through_every_fault(tmp_path):
    async with (
        network(tmp_path, (), ("--allow", "*:test.echo", "--sender-share", "2")) as net,
        Redis.from_url(url_in(net.relay.folder)) as relay_store,
    ):
        a, b = net.sites
        await b.gateway.kill()
        async with asyncio.timeout(PATIENCE_S):  # until the relay has noticed; before that, it would store a probe
            while await relay_store.exists(presence_key(b.twin)):
                await asyncio.sleep(0.02)
        await send(a, b.twin, range(600))
        await until_backlog(a, lambda found: found and found[0].messages == 600 and "offline" in (found[0].error or ""))
        assert not await relay_store.exists(f"stream:{b.twin}")
        backup = await durable_keys(a.redis)

        await b.gateway.start()
        got = await received(b, 30)
        await a.gateway.kill()
        await a.gateway.start()
        got += await received(b, 260)  # more than the sender's quota lets wait in the list
        await b.gateway.kill()
        await relay_store.delete(f"stream:{a.twin}", f"stream:{b.twin}")
        await net.relay.kill()
        await asyncio.gather(net.relay.start(), b.gateway.start())
        assert got + await received(b, 310) == list(range(600))
        await until_backlog(a, lambda found: not found)

        await put_back(a.redis, backup)
        await send(a, b.twin, range(600, 610))
        assert await received(b, 10) == list(range(600, 610))

        await b.redis.delete(f"{keys.POSITIONS_PREFIX}{a.twin}")
        large = os.urandom(16 * 1024 * 1024 - 4096)
        await a.push(b.twin, dat=base64.b64encode(large).decode(), keep=600, one_way=True)
        await send(a, b.twin, [0], cmd="test.denied", ret="errors")
        assert payload(await b.pop("msgbus.test.echo")) == large
        assert (await a.pop("errors"))["err"]["code"] == 403
        assert not await b.redis.exists("msgbus.test.echo", "msgbus.test.denied")


@pytest.mark.long_simulation
async def test_messages_wait_through_a_wiped_relay_new_keys_and_a_change_of_relay(tmp_path):
    old, roots = RelayProgram(tmp_path / "old"), [new_secret(), new_secret()]
    async with (
        running(old),
        site(tmp_path / "a", [old.url], secret=roots[0]) as a,
        site(tmp_path / "b", [old.url], secret=roots[1]) as b,
        Redis.from_url(url_in(old.folder)) as relay_store,
    ):
        await send(a, b.twin, range(10))
        assert await received(b, 10) == list(range(10))
        await b.gateway.stop()
        await send(a, b.twin, range(10, 1000))
        await until_backlog(a, lambda found: found and "offline" in (found[0].error or ""))
        await relay_store.flushall()
        async with asyncio.timeout(PATIENCE_S):
            while await relay_store.hlen(REGISTRY_RECORDS) < 1:
                await asyncio.sleep(0.02)
        await b.gateway.start()
        assert await received(b, 990) == list(range(10, 1000))

        await b.gateway.stop()
        await send(a, b.twin, range(1000, 2000))
        await until_backlog(a, lambda found: found and "offline" in (found[0].error or ""))
        await a.gateway.stop()
        registry = ("--registry", f"http://localhost:{old.port}")
        async with running(new := RelayProgram(tmp_path / "new", *registry)):
            for place, root in zip((a, b), roots, strict=True):
                key = tmp_path / f"{place.twin}.key"
                ended = await run_peer("keys", "rotate", "--out", str(key), *registry, env={"RMB_MNEMONIC": root})
                assert ended.code == 0, ended
                gateway = place.gateway
                gateway.arguments = (*(new.url if word == old.url else word for word in gateway.arguments), *registry)
                await gateway.start()  # the root key records the new relay
                await gateway.kill()
                gateway._env["RMB_MNEMONIC"] = key.read_text()
                await gateway.start()
            assert await received(b, 1000) == list(range(1000, 2000))
