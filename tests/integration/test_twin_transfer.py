"""A twin moves to another account on the stand-in chain, with a relay and gateways as processes."""

import os
from contextlib import AsyncExitStack

import pytest

from rmb_peer.cli import main
from rmb_peer.protocol.identity import Identity
from tests.support.chain import needs_chain_data, stand_in_node
from tests.support.processes import run_here
from tests.support.programs import GatewayProgram, Program, RelayProgram, new_secret, running, site
from tests.support.waiting import until

pytestmark = [needs_chain_data, pytest.mark.release, pytest.mark.timeout(300)]


async def test_only_the_accepted_new_owner_gets_messages(tmp_path):
    secrets = {name: new_secret() for name in ("partner", "former", "buyer")}
    keys = {name: Identity.from_secret(secret, "sr25519", os.urandom) for name, secret in secrets.items()}
    async with stand_in_node() as node, AsyncExitStack() as stack:
        flags = ("--substrate", node.url)
        relay = await stack.enter_async_context(
            running(RelayProgram(tmp_path / "relay", *flags, "--domain", "localhost", "--no-federation"))
        )

        def publish(name):
            node.put_twin(keys[name].account, relay="localhost", pk=keys[name].public_key)

        async def start(name):
            publish(name)
            return await stack.enter_async_context(site(tmp_path / name, [relay.url], *flags, secret=secrets[name]))

        async def status(place, *, asks):
            async def is_so():
                ended = await run_here(main, "status", "--check", "--redis", place.store.url)
                return (ended.code != 0 and b"twin accept 2" in ended.out) == asks

            await until(is_so)

        async def accept(place):
            await status(place, asks=True)
            assert (await run_here(main, "twin", "accept", "2", "--redis", place.store.url)).code == 0

        partner = await start("partner")
        former = await start("former")
        former.serve("echo")
        await partner.push(2, cmd="echo")
        assert not (await partner.pop()).get("err")

        node.transfer_twin(2, keys["buyer"].account)
        publish("buyer")
        await until(lambda: "the key was revoked" in str(former.gateway.events))
        await former.gateway.stop()
        await partner.gateway.stop()
        await partner.gateway.start()
        await partner.push(2, cmd="echo", ret="one-way", one_way=True, keep=3600)
        await partner.push(2, cmd="echo", ret="durable", keep=3600)
        await partner.push(2, cmd="echo")
        assert "twin accept 2" in (await partner.pop())["err"]["message"]

        buyer = GatewayProgram([relay.url], former.store.url, secrets["buyer"], *flags)
        await Program.start(buyer)
        stack.push_async_callback(buyer.stop)
        await accept(former)
        await buyer.connected()
        assert not await partner.redis.exists("durable", "rmb:dead")
        await accept(partner)
        await status(partner, asks=False)
        await partner.push(2, cmd="echo")
        assert not (await partner.pop()).get("err")
        assert (await partner.pop("durable"))["err"]["code"] == 410  # it was accepted for the former account
        assert await partner.redis.exists("rmb:dead")
