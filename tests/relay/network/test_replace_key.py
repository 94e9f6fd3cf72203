"""`rmb-relay replace-key` at a real relay, which has received entries from a holder of its backup."""

import json
import time
from datetime import UTC, datetime

import pytest

from relay.commands import replace_key
from relay.commands.network import open_network
from relay.directory.arrivals import read_arrivals
from relay.directory.identity import read_network
from relay.directory.invitation_terms import SITE, Terms, seal
from relay.directory.store import EVERY_CHANNEL, DirectoryStore
from relay.signin import new_secrets
from relay.start_failed import StartFailed
from relay.store import keys
from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import (
    INVITATIONS,
    Membership,
    Naming,
    Primary,
    Relay,
    Removal,
    Retirement,
    Site,
    Slot,
    Suspension,
    sign_fact,
)
from rmb_peer.protocol.directory.partner_facts import Export, Partner, Share
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.errors import RegistryUnavailable
from tests.relay.network import test_relays
from tests.relay.network.test_relays import settle, signed_in
from tests.support.directory import key_of
from tests.support.hosted_registry import signer
from tests.support.ports import CLOSED
from tests.support.waiting import until

pytestmark = pytest.mark.slow
host = test_relays.host


def now():
    return datetime.now(UTC).isoformat()


async def founded(host, *flags, tls="off"):
    await (a := await host("a")).found(*flags, tls=tls)
    a.key_file = str(a.folder / "recovery.key")
    assert (await a.relay.command("recovery-key", a.key_file))[0] == 0
    return a


async def forge(a, *facts, epoch=1, store=None):
    store = store or DirectoryStore(a.redis)
    version = Version(epoch, (await store.position()).latest.sequence + 1)
    assert len(await store.receive([sign_fact(a.relay.live.network.signer(), one, version) for one in facts]))


async def run(a, since, *words):
    return await a.relay.command("replace-key", "--since", since, "--recovery-key", a.key_file, *words)


async def result(a, since, *words):
    code, out, errors = await run(a, since, "--yes", "--json", *words)
    assert code == 0, errors
    return json.loads(out)


async def directory_of(a):
    await DirectoryStore(a.redis).catch_up(directory := Directory(), EVERY_CHANNEL)
    return directory


async def stopped(a):
    """Stop the relay, and return a writer that stands for it."""
    await a.stop()
    return (await open_network(a.redis)).writer


@pytest.mark.release
async def test_forged_entries_are_void_whatever_their_epoch_and_own_changes_stay(host):
    relay = (a := await founded(host)).relay
    porto, faro = await relay.join("porto", "shops"), await relay.join("faro")
    invitation, since, former = await relay.invite(), now(), relay.live.relay_key
    braga = await relay.join("braga", "shops")
    await relay.command("remove", "faro")
    await forge(a, Removal(porto.id, (porto.signer.account,)), Site(9, key_of(9), "porto"), Naming("porto", 9), epoch=9)
    assert "is running" in (await run(a, since, "--yes"))[2]
    code, table, _ = await relay.command("replace-key", "--since", since, "--dry-run")
    assert (code, *map(table.count, (" ask ", " drop ", " keep "))) == (0, 1, 1, 2)
    await a.stop()
    await forge(
        a, Primary("acme", key_of(8)), Relay(key_of(8), f"ws://127.0.0.1:{CLOSED}"), Retirement(former), epoch=9
    )
    assert (await result(a, since, "--drop", "received"))["replaced"]

    again, directory = await a.start(), await directory_of(a)
    assert [directory.holder(name) for name in ("porto", "braga", "faro")] == [porto.id, braga.id, None]
    assert directory.members("shops") == {porto.id, braga.id} and list(directory.removed) == [faro.id]
    assert list(directory.relays) == [again.live.relay_key] and directory.retired == {former}
    assert not directory.namings and not directory.entries(INVITATIONS) and directory.latest.epoch == 1
    assert again.live.network.key == relay.live.network.key
    assert (await again.publish(porto))[0] == 201
    assert (await again.claim(signer("late"), invitation.ticket))[0] in (401, 403)
    await again.join("lisbon")


async def test_what_the_relay_wrote_because_of_forged_entries_is_dropped(host):
    writer = await stopped(a := await founded(host))
    globex, initech = Partner(key_of(20), "globex", "11" * 32), Partner(key_of(21), "initech", "22" * 32)
    other = Relay(key_of(7), f"ws://127.0.0.1:{CLOSED}", has_key=True)
    share, export = Share(initech.key, 1), Export(initech.key, 1, key_of(1), "porto")
    await writer.add(Site(1, key_of(1), "porto"), globex, initech, other, share, export)
    since, slot = now(), Slot("slot/" + "0" * 16, seal(Terms("33" * 32, SITE, "x", 0, None), writer.network.seed))
    await forge(a, slot, Site(1, key_of(9), "porto"), Share(globex.key, 1), initech._replace(is_active=False))
    await forge(a, Site(3, key_of(1), "copy"))
    for facts in (
        [Site(2, key_of(2), "thief", "33" * 32), Membership(2, "admins")],
        [Membership(2, "shops")],
        [Removal(3, (key_of(1),))],
        [Relay(key_of(8), "ws://127.0.0.1:2"), slot._replace(sealed="")],
        [other._replace(url="ws://127.0.0.1:3")],
        [Site(1, key_of(9), "faro"), Naming("porto"), Naming("faro", 1)],
        [Export(globex.key, 1, key_of(9), "faro")],
        [share._replace(is_shared=False), export._replace(is_shared=False)],
    ):
        await writer.add(*facts)
    await result(a, since, "--drop", "received", "--keep", other.name)
    directory = await directory_of(a)
    assert [directory.site(one) for one in (1, 2, 3)] == [Site(1, key_of(1), "porto"), None, None]
    assert not (directory.groups_of(2) or directory.removed or key_of(8) in directory.relays)
    assert directory.relays[other.key] == other._replace(has_key=False)
    assert [directory.partners.is_exported(1, one.key) for one in (globex, initech)] == [False, True]


async def test_rewriting_pushes_out_neither_a_long_held_value_nor_the_latest_own_one(host):
    writer = await stopped(a := await founded(host))
    site = Site(1, key_of(1))
    for name in ("first", "held"):
        await forge(a, site._replace(name=name))
    notes = json.loads(await a.redis.hget(keys.ARRIVALS, str(site.place)))
    notes[0][:2], notes[1][0] = ["1", "2"], "2"
    await a.redis.hset(keys.ARRIVALS, str(site.place), json.dumps(notes))
    since = now()
    await writer.add(site._replace(name="own"), site._replace(name="latest"))
    for number in range(30):
        await forge(a, site._replace(name=f"forged-{number}"))
    names = [json.loads(one.entry.value)["name"] for one in (await read_arrivals(a.redis)).places[site.place]]
    assert (len(names), names[:3], names[-1]) == (8, ["first", "held", "latest"], "forged-29")
    await result(a, since, "--drop", "all", "--keep", "earlier")
    assert (await directory_of(a)).name_of(1) == "held"


@pytest.mark.release
async def test_the_operator_chooses_also_among_entries_without_notes(host, monkeypatch):
    writer, since = await stopped(a := await founded(host)), now()
    await writer.add(Site(1, key_of(1), "porto"), Removal(1, (key_of(1),)))
    await a.redis.delete(keys.ARRIVALS)  # as after an upgrade from 0.4.0
    await forge(a, Membership(1, "shops"))
    ids = {one["entries"][0]["place"]: one["id"] for one in (await result(a, since, "--dry-run"))["changes"]}
    assert (await run(a, since))[0] == 2 and "has the id" in (await run(a, since, "--yes", "--keep", "x"))[2]
    answers = iter(["", "yes", "keep", "typo", ids["all removed/1"], "yes"])
    monkeypatch.setattr(replace_key, "is_terminal", lambda: True)
    monkeypatch.setattr("builtins.input", lambda: next(answers))
    assert (await run(a, since))[0] == 1 and not (await read_network(a.redis)).keys.generation
    assert (await run(a, since, "--keep", ids["@shops 1"]))[0] == 0
    directory = await directory_of(a)
    assert (directory.name_of(1), directory.groups_of(1)) == ("porto", ["shops"])


@pytest.mark.ci_rows("directory")
@pytest.mark.parametrize("step", ["directory", "secrets", "description"])
async def test_after_a_crash_the_relay_starts_with_all_old_or_all_new_keys(host, monkeypatch, step):
    async def fail(*_):
        raise RegistryUnavailable("lost")

    def own_keys(relay):
        return relay.live.network.seed, relay.live.relay_key, relay.app.tls_pin

    before = own_keys((a := await founded(host, tls="own")).relay)
    porto = await settle([a.relay], "porto", 1)
    await a.stop()
    targets = {"directory": (DirectoryStore, "reset"), "secrets": (new_secrets, "reset_directory")}
    with monkeypatch.context() as patch:
        patch.setattr(*targets.get(step, (new_secrets.Invitations, "tell")), fail)
        assert (await run(a, "1h", "--yes"))[0] == 1
    listed = list((await directory_of(a)).relays.values())
    _, key, pin = after = own_keys(relay := await a.start())
    assert [old == new for old, new in zip(before, after, strict=True)] == [step == "directory"] * 3
    assert [(one.key, one.tls_pin) for one in listed] == [(key, pin)]
    async with signed_in(relay, porto):
        await relay.invite()


@pytest.mark.release
async def test_a_key_file_needs_a_successor_and_only_the_pinned_recovery_key_counts(host, tmp_path):
    for number, file in enumerate(files := [tmp_path / "old", tmp_path / "new"], 1):
        file.touch(0o600)
        file.write_text(str(number) * 64)
    old, new = map(str, files)
    await stopped(a := await founded(host, "--key-file", old))
    for words, text in (
        (["--recovery-key", new], "not the network's recovery key"),
        ([], "is in a --key-file"),
        (["--new-key-file", old], "not new"),
        (["--new-key-file", a.key_file], "not new"),
        (["--new-key-file", new + "x"], "cannot read"),
    ):
        assert text in (await run(a, "1h", "--yes", *words))[2]
    await result(a, "1h", "--new-key-file", new)
    with pytest.raises(StartFailed, match="set --key-file to the new file"):
        await a.start()
    assert (await a.found("--key-file", new)).live.is_primary and not await a.redis.exists(keys.IDENTITY)


@pytest.mark.release
async def test_a_relay_that_joined_after_the_leak_does_not_drop_the_whole_network(host):
    a, b = await founded(host), await host("b")
    b.key_file = a.key_file
    porto = await settle([a.relay, await b.join(a.relay)], "porto", 1)
    await b.stop()
    assert "all of it would be dropped" in (await run(b, "1h", "--yes"))[2]
    assert f"--drop {a.relay.name}" in (await run(b, "1h", "--yes", "--keep", "all"))[2]
    await result(b, "1h", "--keep", "all,relays")
    await b.start()
    await until(lambda: a.relay.live.directory.is_primary(b.relay.live.relay_key))
    assert a.relay.live.network.seed is None and (await directory_of(a)).holder("porto") == porto.id


@pytest.mark.parametrize("text", ["3", "20200101", "1700000000", "-3d", "yesterday", ""])
def test_an_ambiguous_time_is_rejected(text):
    with pytest.raises(ValueError, match="expected an age"):
        replace_key.read_time(text)


def test_a_time_may_have_an_offset():
    assert {*map(replace_key.read_time, ["1970-01-02T00:00Z", "1970-01-02 01:00+01:00"])} == {86400 * 10**6}


async def test_times_count_by_the_clock_of_the_notes(host, monkeypatch):
    await stopped(a := await founded(host))
    await forge(a, Membership(1, "admins"))
    monkeypatch.setattr(time, "time", lambda real=time.time: real() + 7200)
    assert "received" in [one["origin"] for one in (await result(a, "1h", "--dry-run"))["changes"]]
    assert "future" in (await run(a, datetime.fromtimestamp(time.time() - 60, UTC).isoformat(), "--yes"))[2]


def slot_for(writer, number, digest, *groups):
    return Slot(f"slot/{number:016x}", seal(Terms(digest, SITE, "x", 0, None, groups=groups), writer.network.seed))


async def test_a_join_is_indirect_if_its_invitation_was_reopened_or_copied(host):
    writer = await stopped(a := await founded(host))
    await writer.add(*(slots := [slot_for(writer, one, f"{one}" * 64) for one in (1, 2, 3)]))
    await writer.add(slots[0]._replace(sealed=""))
    since = now()
    await forge(a, slot_for(writer, 1, "1" * 64, "admins"), slot_for(writer, 9, "2" * 64, "admins"))
    for one in (1, 2, 3):
        await writer.add(Site(one, key_of(one), None, f"{one}" * 64))
    assert [one["keep"] for one in (await result(a, since, "--dry-run"))["changes"]] == [False, False, True]
    assert "2 kept" in " ".join((await result(a, since, "--dry-run", "--keep", "all"))["warnings"])


async def test_other_relays_and_lost_rights_have_no_default(host):
    writer = await stopped(a := await founded(host))
    good, leaked = Relay(key_of(7), f"ws://127.0.0.1:{CLOSED}"), Relay(key_of(8), "ws://127.0.0.1:2")
    await writer.add(good, leaked, Site(1, key_of(1), "porto"), partner := Partner(key_of(20), "globex", "11" * 32))
    since = now()
    await forge(a, Removal(1, (key_of(1),)), Suspension(1), Membership(1, "shops", False), Retirement(key_of(6)))
    await forge(a, Share(partner.key, 1, False), partner._replace(is_active=False))
    ids = [one["id"] for one in (await result(a, since, "--dry-run"))["changes"]]
    code, _, errors = await run(a, since, "--yes")
    assert (code, len(ids)) == (1, 6) and not (await read_network(a.redis)).keys.generation
    assert all(f"--keep {word} or --drop {word}" in errors for word in (*ids, good.name, leaked.name))
    await result(a, since, "--keep", ",".join([*ids, good.name]), "--drop", leaked.name)
    directory = await directory_of(a)
    assert good.key in directory.relays and leaked.key in directory.retired and 1 in directory.removed


@pytest.mark.release
async def test_a_join_has_no_default_at_a_second_relay(host):
    a = await founded(host)
    b = await host("b")
    b.key_file = a.key_file
    await b.join(a.relay)
    since = now()
    porto = await settle([a.relay, b.relay], "porto", 1)
    await b.stop()
    answers = ("--keep", "earlier", "--drop", "relays")
    code, _, errors = await run(b, since, "--yes", *answers)
    assert code == 1 and "admitted porto" in errors
    asked = (await result(b, since, "--dry-run", *answers))["undecided"]
    await result(b, since, *answers, "--keep", ",".join(asked))
    assert (await directory_of(b)).holder("porto") == porto.id


async def test_the_review_names_namesakes_dropped_sites_and_removed_relays(host):
    writer = await stopped(a := await founded(host))
    leaving = Relay(key_of(7), f"ws://127.0.0.1:{CLOSED}")
    await writer.add(Site(1, key_of(1), "lisbon"), leaving, Retirement(leaving.key, int(time.time()) + 3600))
    since = now()
    await forge(a, Membership(1, "shops", False), Site(2, key_of(2), "lisbon"), Membership(2, "shops"))
    _, out, errors = await run(a, since, "--dry-run", "--keep", "relays")
    assert "added lisbon (twin 2) to @shops; the lisbon that stays is twin 1" in out
    assert f"The relay {leaving.name} stays removed" in out
    assert "would need a new invitation: lisbon (twin 2)" in errors


@pytest.mark.release
async def test_a_late_time_is_questioned_and_a_second_run_corrects_it(host):
    writer = await stopped(a := await founded(host))
    await writer.add(porto := Site(1, key_of(1), "porto"), slot_for(writer, 2, "2" * 64))
    since = now()
    await forge(a, Naming("porto"), Naming("faro", 1), slot_for(writer, 3, "3" * 64))
    await forge(a, porto._replace(name="faro"))
    for one in (2, 3):
        await writer.add(Site(one, key_of(one), None, f"{one}" * 64))
    code, _, errors = await run(a, now(), "--yes")
    assert code == 1 and "--keep earlier or --since" in errors
    await result(a, now(), "--keep", "earlier")
    assert (await run(a, since, "--yes"))[0] == 1
    changes = (await result(a, since, "--drop", "received"))["changes"]
    assert [(one["origin"], len(one["entries"])) for one in changes] == [("received", 3), ("own", 1), ("indirect", 1)]
    directory = await directory_of(a)
    assert directory.site(1) == porto and directory.site(2) and not directory.site(3) and len(directory.retired) == 2


async def test_a_repeated_run_completes_an_interrupted_one(host, monkeypatch):
    async def fail(*_):
        raise RegistryUnavailable("lost")

    await stopped(a := await founded(host))
    with monkeypatch.context() as patch:
        patch.setattr(new_secrets, "reset_directory", fail)
        assert (await run(a, "1h", "--yes"))[0] == 1
    swapped, done = (await read_network(a.redis)).keys, await result(a, "1h")
    assert done["generation"] == swapped.generation and "new backup" in done["advice"][-1]
