"""A site returns its key changes to a relay that has lost them, whichever of its programs comes first."""

import re
import shlex

import pytest

from rmb_peer.commands.joining import MNEMONIC
from rmb_peer.gateway.app import Gateway
from rmb_peer.runtime.configuration.site_files import own_file
from tests.commands.joining.test_network import command, gateway, join
from tests.relay.network.test_relays import host as host
from tests.relay.network.test_relays import records
from tests.support.services import put_back, snapshot

pytestmark = pytest.mark.slow


class Shop:
    """A site whose root key is outside its directory, and the only relay of its network."""

    def __init__(self, machine, folder):
        self.machine = machine
        self.folder = folder
        self.root = folder.with_name("root")

    async def join(self):
        self.id = (await join(await self.machine.relay.invite("--for", "shop"), self.folder))["twin"]
        self.root.write_text((self.folder / MNEMONIC).read_text())

    async def keys(self, *words, code=0):
        found, out = await command("keys", *words, "--config", self.folder, "--mnemonic-file", self.root)
        assert found == code, out
        return out

    async def change(self, action="rotate"):
        (self.folder / MNEMONIC).unlink()
        await self.keys(action, "--out", self.folder / MNEMONIC)

    async def record(self):
        return await records(self.machine.relay).get(self.id)

    async def back_up(self):
        self.backup = await snapshot(self.machine.redis)

    async def restore(self):
        await self.machine.stop()
        await put_back(self.machine.redis, self.backup)
        await self.machine.start()


@pytest.fixture
async def shop(host, tmp_path):
    site = Shop(await host("relay"), tmp_path / "shop")
    await site.machine.found()
    await site.back_up()
    await site.join()
    return site


@pytest.mark.release
@pytest.mark.parametrize("backup_has_site", [True, False])
async def test_a_site_with_a_lost_working_key_follows_a_move_as_join_advises(shop, backup_has_site):
    if backup_has_site:
        await shop.back_up()
    await shop.change()
    await shop.restore()
    relay = await shop.machine.move()
    found = await join(await relay.invite("--address"), shop.folder)
    assert (found["twin"], found["name"]) == (shop.id, "shop")
    advice = re.search("`rmb-peer (twin update.*?)`", " ".join(found["notes"]))[1]
    assert (await command(*shlex.split(advice.replace("FILE", str(shop.root)))))[0] == 0
    assert (await shop.record()).relays == {relay.name}


@pytest.mark.release
async def test_a_rotation_after_a_restore_does_not_sign_a_revoked_key_again(shop):
    await shop.change()
    (revoked,) = (await shop.record()).keys
    await shop.back_up()
    await shop.keys("revoke", "--all")
    await shop.restore()
    await shop.change()
    (working,) = (await shop.record()).keys
    assert working.key != revoked.key


async def test_a_root_is_not_replaced_twice(shop, tmp_path):
    await shop.back_up()
    await shop.change("root")
    replaced = await shop.record()
    await shop.restore()
    assert "has been replaced" in await shop.keys("root", "--out", tmp_path / "fork", code=1)
    assert await shop.record() == replaced


@pytest.mark.release
@pytest.mark.parametrize("action", ["rotate", "root"])
async def test_a_gateway_starts_with_a_key_that_neither_redis_nor_the_relay_knows(shop, monkeypatch, action):
    monkeypatch.setattr(Gateway, "own_file", own_file(shop.folder))
    async with gateway(shop.folder):
        await shop.back_up()
    await shop.change(action)
    await shop.restore()
    async with gateway(shop.folder) as running:
        assert running.twin.id == shop.id


@pytest.mark.release
async def test_the_keys_of_another_site_leave_the_file_alone(shop, tmp_path):
    await shop.change()
    saved = own_file(shop.folder).read_text()
    await join(await shop.machine.relay.invite("--for", "hq"), tmp_path / "hq")
    shop.root = tmp_path / "hq" / MNEMONIC
    await shop.keys("rotate", "--out", tmp_path / "other")
    assert own_file(shop.folder).read_text() == saved
