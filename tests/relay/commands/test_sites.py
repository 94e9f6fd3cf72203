"""The commands for the sites of a named network: `sites`, `rename`, `group`, `remove` and `twins`."""

import asyncio
import shlex

import orjson
import pytest

from relay.cli import main
from relay.commands.network import network_in
from relay.network.identity import NetworkIdentity, keep_network
from relay.registry.store import RegistryStore
from relay.signin.invitations import Invitations, RelayDescription
from rmb_peer.protocol.directory.facts import Membership, Relay, Site
from tests.support.directory import NETWORK, NETWORK_SEED, key_of
from tests.support.hosted_registry import signer
from tests.support.services import valkey

pytestmark = pytest.mark.slow

RELAY = key_of(200)


class Operator:
    """The network `acme` with lisbon (1), porto (2, in shops) and an unnamed site (3), and a shell at its primary."""

    def __init__(self, url, store, capsys):
        self.url, self.store, self.capsys = url, store, capsys
        self.registry = RegistryStore(store)

    async def found(self):
        await keep_network(self.store, NetworkIdentity("acme", NETWORK.account, NETWORK_SEED))
        await self.be(RELAY)
        await self.writer.promote()
        sites = [Site(twin, signer(str(twin)).account, name) for twin, name in ((1, "lisbon"), (2, "porto"), (3, None))]
        await self.writer.add(Relay(RELAY, "wss://a.example.org"), *sites, Membership(2, "shops"))

    async def be(self, key):
        await Invitations(self.store, int).tell(RelayDescription("wss://a.example.org", key.hex(), (), "ticket", False))
        self.writer = (await network_in(self.store)).writer

    async def run(self, line, code=0):
        """Return the standard output and the standard error of a command."""
        found = await asyncio.to_thread(main, [*shlex.split(line), "--redis", self.url])
        printed = self.capsys.readouterr()
        assert found == code, printed
        return printed

    async def rejected(self, line):
        before = await self.writer.store.position()
        out, err = await self.run(line, 1)
        assert (out, await self.writer.store.position()) == ("", before)
        return err

    async def sites(self, flags="", *fields):
        listed = orjson.loads((await self.run(f"sites --json {flags}")).out)
        return [tuple(site[field] for field in fields or ("name", "twin", "groups")) for site in listed]


@pytest.fixture
async def acme(tmp_path, capsys):
    async with valkey(tmp_path / "data") as (server, client):
        await (operator := Operator(server.url, client, capsys)).found()
        yield operator


async def test_sites_are_renamed_regrouped_and_removed(acme):
    assert await acme.sites() == [("lisbon", 1, []), ("porto", 2, ["shops"]), (None, 3, [])]
    assert (await acme.run("rename 3 faro")).out == "twin 3 is now faro\n"
    assert (await acme.run("rename porto oporto")).out == "porto (twin 2) is now oporto\n"
    out, _ = await acme.run("group add @shops faro oporto 3")
    assert out == "faro (twin 3) is now in @shops\noporto (twin 2) was in @shops already\n"
    assert (await acme.run("group list")).out.splitlines()[1].split() == ["@shops", "2", "faro,", "oporto"]
    assert await acme.sites("--group shops") == [("faro", 3, ["shops"]), ("oporto", 2, ["shops"])]
    assert await acme.sites("'l*'") == await acme.sites("'*bon'") == [("lisbon", 1, [])]
    assert (await acme.run("remove faro")).out == "faro (twin 3) is removed\n"
    assert (await acme.run("remove faro")).out == "twin 3 was removed before\n"
    assert await acme.sites("--removed", "name", "state") == [("faro", "removed")]
    head, *rows = (await acme.run("sites")).out.splitlines()
    assert [row.split()[:4] for row in rows] == [["lisbon", "1", "-", "member"], ["oporto", "2", "shops", "member"]]
    assert head.index("state") == rows[0].index("member")
    await acme.run("group remove shops oporto")
    assert (await acme.run("group list --json")).out == "[]\n"
