"""The commands for the sites of a named network: `sites`, `rename`, `group`, `remove` and `twins`."""

import asyncio
import shlex
import sys

import orjson
import pytest

from relay.cli import main
from relay.commands.network import network_in
from relay.directory import store as directory_store
from relay.directory.identity import NetworkIdentity, keep_network
from relay.registry.store import RegistryStore
from relay.signin.invitations import InvitationRecord, Invitations, RelayDescription
from rmb_peer.protocol.directory.facts import NEW_ID_MIN, Membership, Naming, Relay, Site
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.protocol.working_keys import with_new_key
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


@pytest.mark.release
async def test_sites_are_renamed_regrouped_and_removed(acme):
    assert await acme.sites() == [("lisbon", 1, []), ("porto", 2, ["shops"]), (None, 3, [])]
    assert (await acme.run("rename 3 faro")).out == "twin 3 is now faro\n"
    assert not await acme.writer.store.get([Naming("faro").place])  # every gateway would store it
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


@pytest.mark.release
async def test_a_mistake_changes_nothing_and_a_moved_name_hits_no_site_silently(acme):
    assert "no site named nowhere" in await acme.rejected("remove porto nowhere")
    assert "no twin 9" in await acme.rejected("group add ops lisbon 9")
    assert "twin 1 has the name lisbon" in await acme.rejected("rename porto lisbon")
    for line in ("rename 3 shops", "group add porto lisbon", "invite --for shops", "invite --group porto"):
        code = await asyncio.to_thread(main, [*line.split(), "--redis", acme.url])
        assert code and "could confuse" in acme.capsys.readouterr().err, line
    assert "did you mean shops?" in await acme.rejected("sites --group shop")
    assert "did you mean shops?" in (await acme.run("group remove shop porto", 1)).err
    assert await acme.sites("porto") == [("porto", 2, ["shops"])]
    out, err = await acme.run("group add shop lisbon")
    assert out.startswith("created group @shop\n") and "did you mean shops?" in err
    for line in ("rename porto Porto", "group add 'a b' porto", "remove 0"):
        assert "Traceback" not in (await acme.run(line, 2)).err

    await acme.run("rename porto oporto")
    assert "no site has the name porto, and twin 2 had it before" in await acme.rejected("group add ops porto")
    assert "twin accept porto" in (await acme.run("rename 3 porto")).err
    for line in ("remove porto", "twins suspend porto", "twins delete porto"):
        assert "twin 3 has the name porto, and twin 2 had it before" in await acme.rejected(line)
    assert "twin 2 had that name before" in (await acme.run("group add ops porto")).err
    await acme.run("remove 2")
    assert (await acme.run("remove porto")).out == "porto (twin 3) is removed\n"


async def test_only_the_primary_of_a_network_changes_it(acme):
    await acme.be(key_of(201))
    for line in ("remove porto", "rename 3 faro", "group add a porto", "group remove a porto", "twins suspend 2"):
        assert "only at its primary relay, a.example.org" in await acme.rejected(line)
    assert len(await acme.sites()) == 3
    assert "only at its primary" in (await acme.run("invite --revoke fleet", code=1)).err
    await acme.store.flushall()
    for line in ("sites", "remove porto", "rename 3 faro", "group list"):
        assert "--network NAME" in await acme.rejected(line)


async def test_a_removal_bars_the_keys_of_that_site_only_and_says_what_is_left(acme):
    own, working, neighbour = signer("2"), signer("working"), signer("1")
    twin = Twin(2, own.account, frozenset(), None, 1)
    for key in (working, neighbour):
        twin = with_new_key(twin, key, 10**9, 2**32 - 1)
    await acme.registry.store(sign_twin(twin, own))
    invitations = Invitations(acme.store, int)
    for name, once in (("all shops", False), ("single", True)):
        await invitations.add(name, InvitationRecord(name, 0, None, once))
        await invitations.admit(2, name)
    advice = orjson.loads((await acme.run("remove porto --json")).out)["advice"]
    assert (await acme.writer.store.about_site(2)).removed[2].keys == (own.account, working.account)
    assert "--revoke 'all shops'" in advice[0] and len(advice) == 2
    assert len((await acme.run("remove lisbon")).err.splitlines()) == 1


async def test_twins_works_through_the_directory(acme):
    account = encode_account(signer("new").account)
    twin = orjson.loads((await acme.run(f"twins add {account} {account} --json")).out)[account]
    assert twin >= NEW_ID_MIN and f"is twin {twin}," in (await acme.run(f"twins add {account}")).out
    assert (await acme.run("twins suspend porto lisbon")).out.startswith("porto (twin 2) is suspended\n")
    await acme.run("twins resume 1")
    await acme.run(f"twins delete {account}")
    assert await acme.sites("", "twin", "state") == [(1, "member"), (2, "suspended"), (3, "member")]
    listed = orjson.loads((await acme.run("twins list --json")).out)
    assert listed[-1] == {"twin": twin, "account": account, "relays": [], "suspended": True, "deleted": True}
    assert (await acme.run("twins list")).out.splitlines()[2].split()[-2:] == ["porto", "suspended"]
    for line in (f"twins resume {twin}", f"twins add {account}"):
        assert "rmb-relay invite" in await acme.rejected(line)


@pytest.mark.release
async def test_each_site_is_listed_once_across_pages(acme):
    many = range(10, 20 + directory_store.PAGE)
    await acme.writer.add(*(Site(twin, twin.to_bytes(32), f"s{twin}") for twin in many))
    await acme.writer.add(Site(3, signer("3").account, "porto"))  # as after two primaries gave the name away
    await acme.run("rename s10 a")
    listed = await acme.sites("", "name", "twin")
    assert listed[:3] + listed[-1:] == [("a", 10), ("lisbon", 1), ("porto", 3), (None, 2)]
    assert sorted(twin for _, twin in listed) == [1, 2, 3, *many]
    assert len((await acme.run("sites")).out.splitlines()) == len(listed) + 1


async def test_a_narrow_terminal_gets_a_table_and_fingerprints_on_request(acme, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    rows = [line.split() for line in (await acme.run("sites")).out.splitlines()]
    assert ["porto", "2", "shops", "member", "-", "never", "-"] in rows
    [(fingerprint,)] = await acme.sites("porto", "fingerprint")
    assert set(fingerprint.split()) <= set((await acme.run("sites porto")).out.split())
