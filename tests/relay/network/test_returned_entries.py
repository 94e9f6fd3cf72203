"""A restored primary gets entries back that it had lost. What was withdrawn stays so, and nothing else is withdrawn."""

import time

import pytest

from relay.commands.replace_key_report import warnings
from relay.directory.arrivals import read_arrivals
from relay.directory.invitation_terms import SITE, Terms, seal
from relay.network.partners.exports import Coverage
from relay.network.recovery.review import Review
from rmb_peer.protocol.directory.facts import Membership, Relay, Site, Slot, Suspension, sign_fact
from rmb_peer.protocol.directory.partner_facts import Export, Partner, Share
from tests.support.directory import key_of
from tests.support.named_network import named_relay
from tests.support.ports import server_port
from tests.support.waiting import until

pytestmark = pytest.mark.slow

GLOBEX = Partner(key_of(100), "globex", "")


@pytest.fixture
async def acme(tmp_path):
    async with named_relay(tmp_path) as relay:
        yield relay


def site(twin):
    return Site(twin, key_of(twin), f"site-{twin}")


def export(twin):
    return Export(GLOBEX.key, twin, key_of(twin), f"site-{twin}", former=())


async def lost(relay, *facts):
    """Return entries that are later than those of the relay, and earlier than its next command."""
    version = (await relay.live.store.position()).latest.next(0)
    await until(lambda: int(time.time() * 1000) > version.sequence)  # until then, a command would get the same version
    return [sign_fact(relay.live.network.signer(), fact, version) for fact in facts]


async def give_back(relay, entries):
    status, body = await relay.request("POST", "/network/entries", {"entries": [one.to_json() for one in entries]})
    assert status == 200, body
    await relay.live.sync()


async def run(relay, line, code=0):
    found, _, errors = await relay.command(*line.split())
    assert found == code, errors
    return errors


async def exported(relay):
    await relay.live.sync()
    partners = relay.live.directory.partners
    return (await Coverage(relay.live.store, partners).exports(GLOBEX.key, partners.shares[GLOBEX.key].values())).shared


@pytest.mark.release
async def test_only_an_entry_withdraws_an_export(acme):
    shares = [Share(GLOBEX.key, "shops"), Share(GLOBEX.key, "depots"), Share(GLOBEX.key, "old", False)]
    await acme.live.writer.add(GLOBEX, *shares, site(1), site(2), Membership(2, "shops", False))
    await give_back(acme, await lost(acme, Membership(3, "shops"), *map(export, range(1, 7))))
    assert await exported(acme) == {1, 2, 3, 4, 5, 6}
    await run(acme, "group remove shops site-1")
    await run(acme, "twins suspend 4", 1)
    await run(acme, "partner unshare globex site-5", 1)
    assert await exported(acme) == {2, 3, 6}
    await run(acme, "twins resume 4")
    await give_back(acme, await lost(acme, Membership(4, "shops")))
    assert await exported(acme) == {2, 3, 4, 6}
    await run(acme, "partner unshare globex @shops")
    assert not await exported(acme)


async def test_a_site_with_missing_groups_waits_when_one_group_is_unshared(acme):
    async def states():
        await acme.live.sync()
        partners = acme.live.directory.partners
        due = await Coverage(acme.live.store, partners).exports(GLOBEX.key, partners.shares[GLOBEX.key].values())
        exports = [*partners.exports[GLOBEX.key].values(), *due.facts]
        return {one.twin_id: "waits" if one.is_suspended else one.is_shared for one in exports}

    await acme.live.writer.add(GLOBEX, Share(GLOBEX.key, "shops"), Share(GLOBEX.key, "depots"))
    groups = await lost(acme, site(1), Membership(1, "shops"), site(2), Membership(2, "depots"))
    await give_back(acme, await lost(acme, *map(export, (1, 2, 3))))
    await run(acme, "partner unshare globex @depots")
    assert await states() == {1: "waits", 2: "waits", 3: "waits"}
    await give_back(acme, groups)
    assert await states() == {1: True, 2: False, 3: "waits"}
    await run(acme, "partner unshare globex @shops")
    assert not any((await states()).values())


async def test_a_returned_withdrawal_ends_an_export_that_was_signed_without_it(acme):
    await acme.live.writer.add(GLOBEX, site(1), Membership(1, "shops"))
    entries = await lost(acme, Membership(1, "shops", False))
    await run(acme, "partner share globex @shops")
    await give_back(acme, entries)
    assert not await exported(acme)


async def test_an_export_that_returns_alone_is_withdrawn_without_another_change(acme):
    await acme.live.writer.add(GLOBEX, Share(GLOBEX.key, "shops"), *map(site, range(1, 4)))
    entries = await lost(acme, *map(export, range(1, 4)))
    await acme.live.writer.add(*(Membership(twin, "shops", False) for twin in range(1, 4)))
    for twin, entry in enumerate(entries, 1):  # the first may still profit from the change above
        await give_back(acme, [entry])
        await until(lambda twin=twin: not acme.live.directory.partners.is_exported(twin, GLOBEX.key))


@pytest.mark.release
async def test_a_withdrawal_that_seems_to_hold_wins_over_a_lost_grant(acme):
    ended = Partner(key_of(101), "initech", "", is_active=False)
    await acme.live.writer.add(GLOBEX, ended, site(1), site(2), Membership(2, "admins"), Suspension(1))
    grants = [Membership(1, "admins"), Membership(1, "new"), Suspension(1, False), Share(GLOBEX.key, "new")]
    entries = await lost(acme, *grants, ended._replace(is_active=True))
    for line in ("group remove admins site-1", "twins suspend site-1", "partner end initech"):
        await run(acme, line)
    for line in ("group remove new site-1", "partner unshare globex @new"):
        assert "no group new" in await run(acme, line, 1)
    assert not await acme.live.store.receive(entries)


@pytest.mark.ci_rows("site-")
@pytest.mark.parametrize("prefix", ["", "site-"])
async def test_a_site_that_the_backup_lacks_returns_without_what_was_taken(acme, prefix):
    await acme.live.writer.add(GLOBEX)
    entries = await lost(acme, *map(site, range(1, 6)), Membership(3, "admins"), Share(GLOBEX.key, 4), export(4))
    for twin, line in enumerate(("remove", "twins suspend", "group remove admins", "partner unshare globex"), 1):
        assert "is recorded" in await run(acme, f"{line} {prefix}{twin}", 1)
    successor = await acme.join("site-1")
    await give_back(acme, entries)
    part = await acme.live.store.about_site(*range(1, 6), successor.id)
    assert {twin: removal.keys for twin, removal in part.removed.items()} == ({} if prefix else {1: (key_of(1),)})
    assert part.suspended | part.removed.keys() == {1, 2}
    assert not part.members("admins")
    assert not await exported(acme)

    await give_back(acme, await lost(acme, Site(9, key_of(9), "site-2")))  # it got the name after the command
    assert not acme.live.directory.is_excluded(9)


async def test_partners_relays_and_invitations_that_the_backup_lacks(acme):
    await acme.live.writer.add(site(1))
    initech = Partner(key_of(101), "initech", "")
    relay = Relay(key_of(102), f"ws://127.0.0.1:{server_port()}")
    slot = Slot("slot/1", seal(Terms("00" * 32, SITE, "leaked", 0, None), acme.live.network.seed))
    entries = await lost(acme, GLOBEX, Share(GLOBEX.key, 1), Share(GLOBEX.key, "shops"), initech, relay, slot)
    lines = ["partner unshare globex site-1 @shops", "partner end initech", f"relays remove {relay.name}"]
    for line in (*lines, "invite --revoke leaked"):
        assert "is recorded" in await run(acme, line, 1)
    await give_back(acme, entries)
    directory = acme.live.directory
    assert not any(share.is_shared for share in directory.partners.shares[GLOBEX.key].values())
    assert [one.name for one in directory.partners.known.values() if one.is_active] == ["globex"]
    assert directory.retired == {relay.key}
    assert not await acme.app.network.members.invitations.held()


async def test_the_review_for_a_new_key_names_the_sites_that_have_not_returned(acme):
    await give_back(acme, await lost(acme, site(1), export(1), export(2), Membership(3, "shops")))
    arrivals = await read_arrivals(acme.redis)
    review = Review(arrivals, 1, {}, acme.live.relay_key, acme.live.network.seed)
    assert "join again: site-2 (twin 2), twin 3." in " ".join(warnings(review, arrivals, 1, is_void=False))
