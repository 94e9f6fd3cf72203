"""`join` pins the keys of its invitation, and never goes back to earlier ones."""

from dataclasses import replace

import pytest

from relay.start_failed import StartFailed
from rmb_peer.commands.joining.directory import MNEMONIC
from rmb_peer.commands.status import EXIT_UNHEALTHY
from rmb_peer.gateway.app import Gateway
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.network.registry import NetworkRegistry
from rmb_peer.registry.network.relay_file import read_saved_keys
from rmb_peer.runtime.network.relay_trust import RelayTrust
from tests.commands.joining.test_network import command, gateway, join, rejection
from tests.relay.network import test_relays
from tests.relay.network.test_replace_key import founded, now, result
from tests.support.directory import key_of
from tests.support.named_network import named_relay
from tests.support.ports import CLOSED
from tests.support.waiting import until, until_slowly

pytestmark = pytest.mark.slow
host = test_relays.host


def saved(folder, network_key):
    return read_saved_keys(folder / "gateway.relays.json", NetworkKeys(network_key))


async def test_invitations_only_move_the_keys_forward(tmp_path):
    first, later = NetworkKeys(key_of(1), key_of(2)), NetworkKeys(key_of(1), key_of(2), 5, key_of(3))
    plain = Invitation(f"ws://127.0.0.1:{CLOSED}", key_of(9), network_key=key_of(1))
    moved = replace(plain, relay=f"ws://127.0.0.2:{CLOSED}")
    for invitation, keys in (
        (replace(plain, known=first), first),
        (moved, first),
        (replace(plain, known=later), later),
    ):
        await join(invitation, tmp_path, "--offline")
        assert saved(tmp_path, key_of(1)) == keys
    assert "replaced its key" in await rejection(replace(plain, known=first), tmp_path)
    assert "another recovery key" in await rejection(replace(plain, known=later._replace(recovery=key_of(4))), tmp_path)
    assert (saved(tmp_path, key_of(1)), saved(tmp_path, key_of(5)).recovery) == (later, None)


@pytest.mark.release
async def test_a_new_site_trusts_its_invitation_more_than_a_relay(tmp_path, monkeypatch):
    async def shows(text):
        code, out = await command("status", "--check", "--config", folder)
        return code == EXIT_UNHEALTHY and text in out

    folder = tmp_path / "site"
    async with named_relay(tmp_path / "relay") as relay:
        invitation = await relay.invite("--for", "porto")
        pinned = invitation.keys._replace(recovery=key_of(2))
        later = replace(invitation, known=pinned._replace(generation=5, replacement=key_of(3)))
        code, out = await command("join", later.text(), "--folder", folder)
        assert code and "present key" in out and not (folder / "gateway.toml").exists(), out

        await join(replace(invitation, known=pinned), folder, "--offline")
        monkeypatch.setattr(Gateway, "relay_file", folder / "gateway.relays.json")
        async with gateway(folder):
            await until(lambda: "signature" in (folder / "gateway.relays.json").read_text())
            assert saved(folder, pinned.network) == pinned
            await relay.command("recovery-key", str(tmp_path / "other.key"))
            await until_slowly(lambda: shows("second recovery key"))
            assert await shows(f"recovery key {key_of(2).hex()[:32]}")


async def test_a_site_is_not_advised_to_pin_a_server_that_proves_nothing(host):
    relay = (await founded(host, tls="own")).relay
    with RelayTrust([f"{relay.name}=sha256/{'A' * 43}="]).applied():
        registry = NetworkRegistry(key_of(1), [f"wss://{relay.name}"])
        try:
            with pytest.raises(RegistryUnavailable, match="Do not change relay-pin") as rejected:
                await registry.excluded()
        finally:
            await registry.close()
    assert relay.app.tls_pin not in str(rejected.value)


@pytest.mark.release
@pytest.mark.parametrize("tls", ["off", "own"])
async def test_after_a_replacement_an_old_invitation_works_only_for_a_member(host, tmp_path, tls):
    a, folder = await founded(host, tls=tls), tmp_path / "site"
    for_site, for_relay = await a.relay.invite(), await a.relay.invite("--relay")
    used = await a.relay.invite("--for", "lisbon")
    lost = await join(used, tmp_path / "lost")
    await a.stop()
    await result(a, now())
    relay = await a.start("--tls", tls)
    code, out = await command("join", for_site.text(), "--folder", folder)
    assert code == 1 and "ended when the network replaced its key" in out, out
    again = await join(used, tmp_path / "again", "--mnemonic-file", tmp_path / "lost" / MNEMONIC)
    assert (again["twin"], again["name"]) == (lost["twin"], "lisbon")
    assert saved(tmp_path / "again", used.network_key) == relay.live.network.keys
    with pytest.raises(StartFailed, match="ended when"):
        async with named_relay(tmp_path / "late", join=for_relay):
            pass
    assert (await join(await relay.invite("--for", "porto"), folder))["name"] == "porto"
    assert saved(folder, for_site.network_key) == relay.live.network.keys
