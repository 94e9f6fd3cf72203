"""A real gateway, bridge and commands, while other twins take the names in their settings."""

import asyncio
import json
from contextlib import AsyncExitStack

import pytest

from rmb_peer.cli import main
from rmb_peer.protocol.identity import Identity
from rmb_peer.registry.opening import open_registry
from rmb_peer.sdk import CallError, Client, DirectClient
from tests.support.ports import CLOSED
from tests.support.programs import network
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.slow

SECRETS = ["0x" + byte * 32 for byte in ("21", "22", "23", "24")]


class Outsider:
    def __init__(self, client, registry, secret):
        self.client, self.registry = client, registry
        self.signer = Identity.from_secret(secret, "sr25519", lambda count: b"\1" * count).signer

    async def take(self, name):
        await self.registry.put_name(self.signer, name)

    async def is_served(self, twin):
        try:
            await self.client.call(twin, "rmb.version", timeout_s=60)
        except CallError as error:
            if error.code != 403:
                raise
            return False
        return True


async def outsiders(stack, relay_url, count):
    registry = open_registry("relay:", relays=[relay_url])
    stack.push_async_callback(registry.close)
    return [
        Outsider(await stack.enter_async_context(DirectClient(secret, [relay_url], register=True)), registry, secret)
        for secret in SECRETS[:count]
    ]


async def command(capsys, *words):
    code = await asyncio.to_thread(main, list(map(str, words)))
    return code, *capsys.readouterr()


@pytest.mark.release
async def test_a_gateway_denies_the_holders_of_a_name_and_takes_no_group_for_a_site(tmp_path, capsys):
    async with AsyncExitStack() as stack:
        flags = ("--deny", "mallory:*", "--group", "ops=900", "--allow", "*:rmb.*", "--allow", "opps:vm.*")
        net = await stack.enter_async_context(network(tmp_path, flags))
        (home,) = net.sites
        first, second, honest = await outsiders(stack, net.relay.url, 3)
        assert "write @ops" in (await home.gateway.event("doubtful site name in the settings"))["reason"]
        await first.take("mallory")
        await honest.take("ops")
        await home.gateway.event("resolved a site name in the settings", site="mallory")
        await first.take("renamed")
        await second.take("mallory")
        assert [await one.is_served(home.twin) for one in (second, first, honest)] == [False, False, True]

        async with Client(home.store.url) as client:
            with pytest.raises(CallError, match="ops is a group"):
                await client.call("ops", "rmb.version", timeout_s=60)
        where = ("--relay", net.relay.url, "--redis", home.store.url)
        code, _, err = await command(capsys, "twin", "show", "mallory", *where)
        assert (code, "rmb-peer twin accept mallory" in err) == (1, True)
        _, out, _ = await command(capsys, "twin", "names", *where[2:])
        assert ("in conflict with twin" in out, "renamed" in out) == (True, False)
        assert (await command(capsys, "twin", "accept", "mallory", *where[2:]))[0] == 0
        _, out, _ = await command(capsys, "twin", "show", "mallory", "--json", *where)
        assert json.loads(out)["account_hex"] == second.signer.account.hex()


async def test_a_bridge_checks_its_names_again(tmp_path, capsys, monkeypatch):
    from rmb_peer.bridges import runner

    async with AsyncExitStack() as stack:
        net = await stack.enter_async_context(network(tmp_path))
        own, reader, denied, taker = await outsiders(stack, net.relay.url, 4)
        ids = {one: (await own.registry.get_by_account(one.signer.account)).id for one in (reader, denied, taker)}
        for one, name in ((own, "opps"), (reader, "porto"), (denied, "mallory"), (taker, "ops")):
            await one.take(name)
        (tmp_path / "secret").write_text(SECRETS[0])
        file = tmp_path / "gateway.toml"
        file.write_text(
            f"relay = '{net.relay.url}'\ndata = '{tmp_path}'\nmnemonic-file = '{tmp_path}/secret'\n"
            f"deny = ['mallory:*']\n[group]\nops = [900]\n[bridge.nats]\nserver = 'nats://127.0.0.1:{CLOSED}'\n"
            "[[bridge.publish.subjects]]\nsubject = 'a'\nstream = 'A'\nreaders = ['porto', 'ops']\n"
            "[[bridge.publish.subjects]]\nsubject = 'b'\nstream = 'B'\nreaders = ['opps']\n"
        )
        started = []  # the command's settings reader, for a bridge that the test runs without NATS
        monkeypatch.setattr(runner, "run", lambda read, identity, _, names: started.append((read, identity, names)))
        assert (await command(capsys, "bridge", "--config", file))[0] == 0
        ((read, identity, names),) = started
        running = runner.RunningBridge(read, identity, file, names=names)
        bridge = running._bridge
        assert bridge.settings.publish[0].readers == {ids[reader], 900}

        monkeypatch.setattr(runner, "LOOK_EVERY_S", 0.01)
        monkeypatch.setattr("rmb_peer.bridges.configuration.named_settings.RECHECK_S", 0)
        for one, name in ((reader, "faro"), (denied, "porto"), (taker, "mallory")):
            await one.take(name)
        watching = asyncio.create_task(running._watch_file(bridge))
        stack.callback(watching.cancel)
        async with asyncio.timeout(PATIENCE_S):
            await bridge._changed.wait()
        assert bridge.settings.publish[0].readers == {900}
        assert [bridge.settings.permits(twin, "bridge.x") for twin in ids.values()] == [True, False, False]

        code, _, err = await command(capsys, "check-config", "--config", file)
        assert (code, "opps resembles the group ops" in err) == (0, True)
        _, out, _ = await command(capsys, "doctor", "--config", file, "--json")
        assert [one["result"] for one in json.loads(out) if one["what"] == "names"] == ["ok", "warning"]
