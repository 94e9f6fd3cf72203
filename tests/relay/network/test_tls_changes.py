"""A relay changes between its own TLS key and a CA's certificate, and all others follow."""

import os
import ssl
from asyncio import to_thread
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import pytest

from relay.network.peers import own_entry
from relay.own_keys import OwnKeys
from rmb_peer.commands import join
from rmb_peer.commands.diagnostics.relay import examine_relay
from rmb_peer.commands.shared.secret import read_secret
from rmb_peer.commands.shared.site_registry import twin_ids
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.directory.relay_entries import about_relays
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.tls_pins import pin_of_certificate
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.known_twins import open_known_twins
from rmb_peer.registry.network import tls_changes
from rmb_peer.registry.network.registry import NetworkRegistry
from rmb_peer.registry.network.relay_entries import present_pin
from rmb_peer.registry.network.relay_file import write_relay_file
from rmb_peer.registry.urls import network_key_of
from rmb_peer.runtime.network.relay_trust import RelayTrust
from tests.relay.network.test_relays import listing
from tests.support.certificates import authority_pem, issue
from tests.support.directory import key_of
from tests.support.named_network import relay_on
from tests.support.partners import partner_command
from tests.support.ports import server_port
from tests.support.services import put_back, snapshot, valkey
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def pin(serial):
    return pin_of_certificate(ssl.PEM_cert_to_DER_cert(issue(serial).certificate.decode()))


class Machine:
    def __init__(self, folder, server, redis, flags):
        self.folder, self.url, self.redis, self.flags = folder, server.url, redis, flags
        self.port, self.stack = server_port(), AsyncExitStack()

    async def restart(self, tls="own"):
        """`tls` is `own`, `ca`, or the number of a new own key."""
        await self.stack.aclose()
        certificate, key = map(str, issue(1).write(self.folder))
        flags = ["--tls-cert", certificate, "--tls-key", key] if tls == "ca" else ["--tls", "own"]
        if isinstance(tls, int):
            (self.folder / "tls-key.new.pem").write_bytes(issue(tls).key)
        started = relay_on(self.redis, self.url, self.folder, *self.flags, *flags, port=self.port)
        self.relay = await self.stack.enter_async_context(started)
        return self.relay


@pytest.fixture
async def machine(tmp_path):
    (tmp_path / "ca.pem").write_bytes(authority_pem())
    async with AsyncExitStack() as stack:

        async def start(name, *flags, tls="own"):
            (folder := tmp_path / name).mkdir()
            made = Machine(folder, *await stack.enter_async_context(valkey(folder)), flags or ("--network", name))
            stack.push_async_callback(made.stack.aclose)
            await made.restart(tls)
            return made

        yield start


async def joined(folder, invitation, *flags):
    words = [invitation.text(), "--folder", str(folder / "site"), "--ca-file", str(folder / "ca.pem"), *flags]
    assert await to_thread(join.main, words) == 0
    return load_site(folder / "site" / join.CONFIG)


@asynccontextmanager
async def running(config, store, trust=None):
    signer = Identity.from_secret(read_secret(None, config.mnemonic_file), config.key_type, os.urandom).signer
    with (trust := trust or config.trust()).applied():
        registry = NetworkRegistry(network_key_of(config.registry), config.relay, credentials=Credentials(signer))
        async with open_known_twins(store) as known:
            registry.remember(known)
            try:
                yield registry, trust
            finally:
                await registry.close()


@pytest.mark.release
async def test_a_site_follows_its_only_relay_whether_it_runs_is_off_or_has_lost_its_data(machine, tmp_path):
    host = await machine("acme")
    config, name = await joined(tmp_path, await host.relay.invite("--for", "shop")), host.relay.name
    async with running(config, tmp_path / "on") as (registry, trust):
        for step, tls in enumerate(("own", "ca", "own", 2, "ca")):
            relay = await host.restart(tls)
            await registry.excluded()
            assert trust.pins_of(name) == ([] if tls == "ca" else [relay.app.tls_pin])
            for store in ("off", f"lost-{step}"):
                async with running(config, tmp_path / store) as (other, its_trust):
                    await other.excluded()
                    assert its_trust.pins_of(name) == trust.pins_of(name)
    await host.stack.aclose()
    for store in ("on", "off", "lost-4"):  # the former key is not accepted after a restart
        async with running(config, tmp_path / store) as (registry, trust):
            with pytest.raises(RegistryUnavailable):
                await registry.excluded()
            assert trust.pins_of(name) == []


@pytest.mark.release
@pytest.mark.parametrize(("tls", "is_promoted"), [("ca", False), (2, True)])
async def test_a_site_follows_a_relay_whose_data_is_from_before_a_change(
    machine, tmp_path, monkeypatch, tls, is_promoted
):
    monkeypatch.setattr(own_entry, "LOOK_S", 0.1)
    monkeypatch.setattr(own_entry, "GONE_S", 600)
    monkeypatch.setattr(tls_changes, "AGAIN_S", 0.1)
    host = await machine("acme")
    config = await joined(tmp_path, await host.relay.invite("--for", "shop"))
    backup = {key: value for key, value in (await snapshot(host.redis)).items() if b"lease" not in key}
    if is_promoted:
        await host.relay.live.writer.promote()

    async def is_served():
        try:
            await registry.excluded()
        except RegistryUnavailable:
            return False
        return True

    async def asks_for_promotion():
        return not await is_served() and "promote --force" in ((await listing(relay))["problem"] or "")

    await host.restart(tls)
    async with running(config, tmp_path / "store") as (registry, trust):
        assert await is_served()
        await host.stack.aclose()
        await put_back(host.redis, backup)
        (host.folder / "tls-key.pem").unlink(missing_ok=True)
        relay = await host.restart()
        if is_promoted:
            await until(asks_for_promotion)
            assert (await relay.command("promote", "--force"))[0] == 0
        await until(is_served)
        assert trust.pins_of(relay.name) == [relay.app.tls_pin]


@pytest.mark.ci_rows("ca")
@pytest.mark.parametrize("tls", ["own", "ca"])
async def test_a_host_that_still_runs_does_not_list_its_former_tls_again(machine, tmp_path, monkeypatch, tls):
    async def pin_after_a_look():
        await stale.update()
        await live.sync()
        return [one.tls_pin for one in live.directory.relays.values()]

    async def look_first(keys, invitations):
        seen.extend(await pin_after_a_look())
        await store_description(keys, invitations)

    host = await machine("acme", tls=tls)
    stale, live, seen = host.relay.app.network.peers._own, host.relay.live, []
    await until(lambda: stale._is_serving)
    store_description = OwnKeys.store_description
    monkeypatch.setattr(OwnKeys, "store_description", look_first)
    (tmp_path / "tls-key.new.pem").write_bytes(issue(2).key)
    flags = "--tls", "own", "--listen", f"127.0.0.1:{server_port()}"
    async with relay_on(host.redis, host.url, tmp_path, *host.flags, *flags, port=host.port):
        assert seen == [pin(2)]
        if tls == "own":
            await live.writer.promote()
            assert await pin_after_a_look() == [pin(2)]


@pytest.mark.release
async def test_a_command_looks_a_name_up_at_the_relays_that_the_gateway_has_saved(machine, tmp_path):
    host = await machine("acme")
    await joined(tmp_path, await host.relay.invite("--for", "shop"))
    host.port = server_port()
    live = (await host.restart()).live
    write_relay_file(tmp_path / "site" / "gateway.relays.json", about_relays(live.directory))
    assert await to_thread(twin_ids, "test", ["shop"], str(tmp_path / "site")) == [await live.store.holder("shop")]


@pytest.mark.release
async def test_join_follows_a_change_that_is_newer_than_its_invitation(machine, tmp_path):
    host = await machine("acme")
    pinned = await host.relay.invite("--for", "shop")
    unpinned = await (await host.restart("ca")).invite("--address")
    assert (await joined(tmp_path, pinned)).relay_pin == ()
    relay = await host.restart(2)
    assert (await joined(tmp_path, unpinned)).relay_pin == (f"{relay.name}={pin(2)}",)
    assert (await joined(tmp_path, unpinned, "--offline")).relay_pin == ()
    assert (await joined(tmp_path, pinned, "--offline", "--relay-pin", "ca")).relay_pin == ("ca",)
    assert (await joined(tmp_path, pinned, "--offline")).relay_pin == ("ca",)


@pytest.mark.release
async def test_a_pin_that_was_set_by_hand_stays_unless_a_ca_vouches_for_the_relay(machine, tmp_path):
    relay = (await machine("acme", tls="ca")).relay
    config = await joined(tmp_path, await relay.invite("--for", "shop"))
    async with running(config, tmp_path / "a", RelayTrust([f"{relay.name}={pin(1)}"])) as (registry, trust):
        await registry.excluded()
        assert trust.pins_of(relay.name) == [pin(1)]
    async with running(config, tmp_path / "b", RelayTrust([f"{relay.name}={pin(2)}"])) as (registry, trust):
        with pytest.raises(RegistryUnavailable, match=r"names the issuer 'CN=.*ca-file, and relay-pin to `ca`"):
            await registry.excluded()
        assert trust.pins_of(relay.name) == [pin(2)]
    assert "names the issuer" in str([finding async for finding in examine_relay(relay.url)][-1])


@pytest.mark.release
async def test_another_relay_of_the_network_cannot_change_a_pin(machine, tmp_path):
    host = await machine("acme")
    invitation = await host.relay.invite("--for", "shop")
    assert await present_pin(replace(invitation, relay_key=key_of(1), tls_pin=pin(2))) == pin(2)
    name = f"localhost:{host.port}"  # the relay that responds there is listed under another name
    config = replace(await joined(tmp_path, invitation), relay=(f"wss://{name}",), relay_pin=(f"{name}={pin(2)}",))
    async with running(config, tmp_path / "store") as (registry, _):
        with pytest.raises(RegistryUnavailable, match="not the pinned one"):
            await registry.excluded()
        assert not registry.network().directory.relays


def test_a_site_that_chooses_cas_follows_only_the_pins_that_it_has_configured():
    trust = RelayTrust(["ca", f"near.test={pin(1)}"])
    trust.learn([Relay(key_of(1), "wss://near.test", pin(2)), Relay(key_of(2), "wss://far.test", pin(3))])
    assert (trust.pins_of("near.test"), trust.pins_of("far.test")) == ([pin(2)], [])


@pytest.mark.release
async def test_two_partners_that_change_at_once_find_each_other(machine):
    acme, globex = await machine("acme"), await machine("globex")
    invited = await partner_command(acme.relay, "invite", "globex")
    await acme.restart(4)
    await partner_command(globex.relay, "join", invited["invitation"])
    await globex.stack.aclose()
    for relay, other in ((await acme.restart(2), 3), (await globex.restart(3), 2)):
        [listed] = relay.live.directory.partners.relays.values()
        await until(lambda listed=listed: [one.tls_pin for one in listed.values()], equals=[pin(other)])


@pytest.mark.release
async def test_two_relays_that_change_at_once_find_each_other(machine):
    first = await machine("acme")
    invitation = await first.relay.invite("--relay")
    await first.restart(4)
    second = await machine("second", "--join", invitation.text())
    await second.stack.aclose()
    for relay in (await first.restart(2), await second.restart(3)):
        listed = relay.live.directory.relays.values()
        await until(lambda listed=listed: {one.tls_pin for one in listed}, equals={pin(2), pin(3)})
