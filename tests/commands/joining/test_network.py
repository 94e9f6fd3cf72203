"""`rmb-peer join` in a named network, and the gateways and commands of the sites that it creates."""

import asyncio
import io
import json
from contextlib import AsyncExitStack, asynccontextmanager, redirect_stderr, redirect_stdout
from dataclasses import replace
from importlib import import_module

import pytest
from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1, generate_private_key
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from relay.entrance.own_certificate import NEW_KEY_FILE
from rmb_peer.commands import run
from rmb_peer.commands.joining import MNEMONIC
from rmb_peer.commands.shared.registry_connection import site_registry
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.protocol.directory.facts import Relay, Removal, Retirement
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.network import feed
from rmb_peer.registry.urls import network_url
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.direct import DirectClient
from tests.support.directory import key_of
from tests.support.named_network import named_relay, relay_on
from tests.support.ports import CLOSED
from tests.support.services import valkey
from tests.support.waiting import NEVER_S, PATIENCE_S, until

pytestmark = pytest.mark.slow


async def command(name, *words):
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as errors:
        code = await asyncio.to_thread(import_module(f"rmb_peer.commands.{name}").main, list(map(str, words)))
    return code, out.getvalue() + errors.getvalue()


async def join(invitation, folder, *flags):
    code, out = await command("join", invitation.text(), "--folder", folder, "--json", *flags)
    assert code == 0, out
    return json.loads(out)


async def rejection(invitation, folder):
    code, out = await command("join", invitation.text(), "--folder", folder)
    assert code == 2, out
    return out


def loaded(folder):
    return run.load_gateway({"config": folder / "gateway.toml"}, None)


@asynccontextmanager
async def gateway(folder):
    running = Gateway(*loaded(folder))
    task = asyncio.create_task(running.run())
    try:
        await until(lambda: running.twin or (task.done() and task.result()))
        yield running
    finally:
        running.stop()
        await task


@pytest.mark.release
async def test_a_new_site_gets_its_name_from_the_network_and_follows_a_rename(tmp_path):
    folder, config = tmp_path / "p", ("--config", tmp_path / "p" / "gateway.toml")
    async with named_relay(tmp_path / "relay") as relay:
        found = await join(await relay.invite("--for", "porto", "--group", "shops"), folder, "--name", "faro")
        assert (found["name"], found["network"], found["groups"]) == ("porto", "acme", ["shops"])
        assert (found["registry"], found["warnings"]) == ([network_url(relay.live.network.key)], {})
        assert "rmb-relay rename porto faro" in found["notes"][0]
        assert load_site(config[1]).embedded_port is None
        async with gateway(folder) as running, Client(found["redis"]) as client:
            await client.call("porto", "rmb.version", timeout_s=PATIENCE_S)
            assert (await relay.command("rename", "porto", "oporto"))[0] == 0

            async def signed_name():
                path = f"/twins/{found['twin']}/name"
                return (await relay.request("GET", path, key=loaded(folder)[1].signer))[1].get("name")

            await until(signed_name, equals="oporto")
            await until(running.names.table, equals={found["twin"]: "oporto"})

            async def status_has_it():
                return "acme, as oporto; groups: shops; directory confirmed" in (await command("status", *config))[1]

            await until(status_has_it)
            code, out = await command("doctor", *config, "--name", "porto")
            assert (code, "acme, as oporto" in out, "rmb-relay rename oporto porto" in out) == (0, True, True), out
            for words in (
                ("twin", "show", "oporto"),
                ("twin", "names"),
                ("peers",),
                ("check_config",),
                ("keys", "rotate", "--out", tmp_path / "working"),
            ):
                code, out = await command(*words, *config)
                assert code == 0, (words, out)


@pytest.mark.release
async def test_a_call_to_the_reused_name_of_a_removed_site_says_how_to_accept_it(tmp_path):
    async with named_relay(tmp_path / "relay") as relay:
        found, porto = await join(await relay.invite("--for", "hq"), tmp_path / "hq"), await relay.join("porto")
        async with gateway(tmp_path / "hq") as running, Client(found["redis"]) as client:
            await client.call("hq", "rmb.version", timeout_s=PATIENCE_S)
            assert await running.names.resolve("porto") == porto.id
            assert (await relay.command("remove", "porto"))[0] == 0

            async def error():
                return (await command("call", "porto", "x", "hi", "--redis", found["redis"], "--timeout", 5))[1]

            async def is_deleted():
                return "was deleted" in await error()

            await until(is_deleted)
            await join(await relay.invite("--for", "porto"), tmp_path / "new")
            assert "rmb-peer twin accept porto" in await error()


@pytest.mark.release
async def test_doctor_says_how_to_replace_a_retired_relay(tmp_path):
    """Deleting a site's only `relay` would leave it with the default."""
    async with named_relay(tmp_path / "relay") as relay:
        await join(await relay.invite("--for", "porto"), tmp_path / "p")
        key, url = key_of(201), f"ws://127.0.0.1:{CLOSED}"
        (tmp_path / "p" / "ticket").write_text(f"{relay.name} unused\n")
        await relay.live.writer.add(Relay(key, url), Retirement(key))
        flags = "--config", tmp_path / "p" / "gateway.toml", "--relay", relay.url, "--relay", url, "--json"
        code, out = await command("doctor", *flags)
        assert code == 0, out
        found = json.loads(out)
        (advice,) = (one["advice"] for one in found if "has left the network" in one["text"])
        assert "rmb-relay invite --address" in advice


@pytest.mark.release
async def test_a_member_joins_again_after_a_move_or_the_loss_of_its_machine(tmp_path):
    folder, flags = tmp_path / "p", ("--network", "acme", "--tls", "own")
    async with valkey(tmp_path) as (server, redis):
        async with relay_on(redis, server.url, tmp_path, *flags) as relay:
            twin = (await join(await relay.invite("--for", "porto", "--once"), folder))["twin"]
        async with relay_on(redis, server.url, tmp_path, *flags) as moved:
            address = await moved.invite("--address")
            found = await join(address, folder)
            assert (found["twin"], found["relays"]) == (twin, [moved.url])
            assert load_site(folder / "gateway.toml").relay_pin == (f"{moved.name}={address.tls_pin}",)
            assert "--mnemonic-file" in await rejection(address, tmp_path / "new")
            found = await join(address, tmp_path / "new", "--mnemonic-file", folder / MNEMONIC)
            assert (found["twin"], found["name"]) == (twin, "porto")
            (note,) = (await join(await moved.invite("--for", "faro", "--group", "shops"), tmp_path / "new"))["notes"]
            assert "keeps its name and groups" in note
            assert "another network" in await rejection(replace(address, network_key=bytes(32)), folder)
            assert "rmb-relay --join" in await rejection(replace(address, relay_ticket="secret"), folder)


async def test_a_new_invitation_overrides_the_stored_pin_of_a_relay_whose_key_was_replaced(tmp_path):
    folder, flags = tmp_path / "p", ("--network", "acme", "--tls", "own")

    async def pins_after_reading():
        config, identity = loaded(folder)
        async with site_registry(config, identity) as registry:
            registry.remember(KnownTwins.in_folder(tmp_path))
            await registry.excluded()
            return [relay.tls_pin for relay in registry.network().directory.relays.values()]

    async with valkey(tmp_path) as (server, redis):
        async with relay_on(redis, server.url, tmp_path / "r", *flags) as relay:
            port = int(relay.name.rpartition(":")[2])
            await join(first := await relay.invite("--for", "porto"), folder)
            assert await pins_after_reading() == [first.tls_pin]
        key = generate_private_key(SECP256R1()).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        (tmp_path / "r" / NEW_KEY_FILE).write_bytes(key)
        async with relay_on(redis, server.url, tmp_path / "r", *flags, port=port) as relay:
            await join(second := await relay.invite("--address"), folder)
            assert await pins_after_reading() == [second.tls_pin] != [first.tls_pin]


async def test_a_site_of_an_adopted_registry_is_upgraded(tmp_path):
    folder = tmp_path / "p"
    async with valkey(tmp_path) as (server, redis):
        async with relay_on(redis, server.url, tmp_path, "--admission", "ticket") as relay:
            port = int(relay.name.rpartition(":")[2])
            twin = (await join(await relay.invite("--for", "porto"), folder, "--private-redis"))["twin"]
        async with named_relay(tmp_path / "other") as other:
            assert "another network" in await rejection(await other.invite("--for", "porto"), folder)
        async with relay_on(redis, server.url, tmp_path, "--network", "acme", "--tls", "off", port=port) as relay:
            assert "invite --address" in (await command("doctor", "--config", folder / "gateway.toml"))[1]
            found = await join(await relay.invite("--address"), folder)
            assert (found["twin"], found["name"], found["network"]) == (twin, "porto", "acme")
            assert found["registry"] == [network_url(relay.live.network.key)]


@pytest.mark.release
async def test_a_site_reads_the_directory_when_it_is_online_again(tmp_path, monkeypatch):
    """It polls too rarely to learn of the removal otherwise."""
    monkeypatch.setattr(feed.NetworkFeed, "_page", lambda *_, **__: asyncio.sleep(NEVER_S))
    flags = "--network", "acme", "--tls", "off"
    async with valkey(tmp_path) as (server, redis), AsyncExitStack() as stack:
        async with relay_on(redis, server.url, tmp_path, *flags) as relay:
            port = int(relay.name.rpartition(":")[2])
            found, faro = await join(await relay.invite("--for", "porto"), tmp_path / "p"), await relay.join("faro")
            client = DirectClient(loaded(tmp_path / "p")[1], [relay.url], registry=found["registry"][0])
            endpoint = (await stack.enter_async_context(client))._endpoint
            await relay.live.writer.add(Removal(faro.id, (faro.signer.account,)))
        await until(lambda: not endpoint.pool.anyone_connected.is_set())
        assert not endpoint._excluded
        async with relay_on(redis, server.url, tmp_path, *flags, port=port):
            await endpoint.pool.anyone_connected.wait()
            endpoint.pool.inbox._filled.set()
            await endpoint.pool.inbox.wait_filled()
            assert faro.id in endpoint._excluded


@pytest.mark.release
async def test_a_direct_client_of_a_network_has_no_format_1_unless_it_asks_for_it(tmp_path):
    async with named_relay(tmp_path / "relay") as relay:
        found = await join(await relay.invite("--for", "porto"), tmp_path / "p")
        for settings, least in (({}, 2), ({"registry": found["registry"][0]}, 2), ({"least_format": 1}, 1)):
            async with DirectClient(loaded(tmp_path / "p")[1], [relay.url], **settings) as client:
                assert client._endpoint.who.least_format == least


@pytest.mark.release
async def test_a_removed_site_that_joins_again_is_told_to_use_a_new_key(tmp_path):
    async with named_relay(tmp_path / "relay") as relay:
        await join(await relay.invite("--for", "porto"), tmp_path / "old")
        assert (await relay.command("remove", "porto"))[0] == 0
    async with named_relay(tmp_path / "relay") as relay:  # which has not seen the key since its start
        flags = ("--folder", tmp_path / "new", "--mnemonic-file", tmp_path / "old" / MNEMONIC)
        code, out = await command("join", (await relay.invite()).text(), *flags)
    assert code == 1 and "needs a new key" in out, out


@pytest.mark.release
async def test_an_existing_site_that_the_network_does_not_list_is_told_that_its_id_is_new(tmp_path):
    async with named_relay(tmp_path / "relay") as relay:
        invitation = await relay.invite("--for", "porto")
        await join(invitation, tmp_path / "p", "--offline")
        assert "its twin id is new" in str((await join(invitation, tmp_path / "p"))["notes"])
        assert (await join(invitation, tmp_path / "p"))["notes"] == []
