"""`rmb-relay history`, its log lines and its table on the status page, at real relays."""

import json
import logging
import os
import pwd

import pytest

from relay.commands.network import unix_user
from relay.directory.history import channels, records
from relay.directory.history.records import BY_COMMANDS, BY_PARTNERS, BY_RELAY, KEPT, Line, Record
from relay.directory.store import PAGE, DirectoryStore
from relay.directory.writer import DirectoryWriter
from relay.network import history as listing
from relay.network.directory_routes import POSTED_BYTES_MAX
from relay.store import keys
from rmb_peer.monitoring.status_page.view import View
from rmb_peer.protocol.directory.entry import Entry, Place, Version
from rmb_peer.protocol.directory.facts import Membership, Naming, Relay, Site, sign_fact
from rmb_peer.protocol.directory.partner_facts import Guest
from rmb_peer.protocol.fingerprint import fingerprint
from tests.relay.network import test_relays
from tests.relay.network.test_replace_key import forge, founded, now, result
from tests.support.directory import NETWORK_SEED, key_of
from tests.support.partners import partner_command, partner_networks, share
from tests.support.waiting import until

slow = pytest.mark.slow
host, pair = test_relays.host, test_relays.pair


async def history(relay, *words):
    code, out, errors = await relay.command("history", "--json", *words)
    assert code == 0, errors
    return json.loads(out)


async def texts(relay, *words):
    return [one["change"] for one in await history(relay, *words)]


async def page(relay):
    view = View(title="", about="", tone="good", state="", problems=(), tables=())
    return await relay.app.network.monitor.added_to(view)


async def table(relay):
    return (await page(relay)).tables[-1]


def writer_of(relay, user):
    return DirectoryWriter(DirectoryStore(relay.redis), relay.live.network, relay.live.relay_key, user=user)


@pytest.mark.release
@slow
async def test_it_says_who_changed_a_site_and_no_site_can_read_that(host, monkeypatch):
    monkeypatch.setenv("SUDO_USER", "the-operator")
    a, user = await (await host("a")).found(), f"the-operator as {pwd.getpwuid(os.getuid()).pw_name}"
    faro, porto = await a.join("faro"), await a.join("porto", "shops")
    for words in ("invite --revoke porto", "rename porto oporto", "twins suspend oporto", "remove oporto"):
        assert (await a.command(*words.split()))[0] == 0
    old, new = f"porto (twin {porto.id})", f"oporto (twin {porto.id})"
    assert [(one["user"], one["change"]) for one in await history(a, "porto")] == [
        (user, "created an invitation for porto, in @shops"),
        (None, f"admitted {old} with the key {fingerprint(porto.signer.account)}"),
        (None, f"added {old} to @shops"),
        (user, "ended an invitation for porto"),
        (user, f"renamed porto to {new}"),
        (user, f"suspended {new}"),
        (user, f"removed {new}"),
    ]
    assert await texts(a, "oporto") == await texts(a, str(porto.id))
    assert {one["relay"] for one in await history(a)} == {a.name}
    assert [cell.text for cell in (await table(a)).rows[0]][1:] == [a.name, user, f"removed {new}"]
    assert (await a.command("history", "braga"))[0] == 1
    _, served = await a.request("GET", "/network/entries?channel=history", key=faro.signer)
    assert served["entries"] and "the-operator" not in str(served)


@pytest.mark.release
@slow
async def test_a_forged_move_does_not_change_the_author_of_a_command(host, monkeypatch):
    a = await (await host("a")).found()
    await a.join("porto")
    moved = Relay(a.live.relay_key, "wss://thief.invalid")
    monkeypatch.setattr(channels, "relay_name", lambda *_: moved.name)  # the running relay would correct a real entry
    assert (await a.command("remove", "porto"))[0] == 0
    assert (await history(a, "porto"))[-1]["relay"] == a.name


@pytest.mark.release
@slow
async def test_two_primaries_that_were_cut_off_keep_the_changes_of_both(pair, host):
    first, second = pair
    await second.stop()
    await writer_of(first.relay, "one").add(Membership(7, "shops"))
    await first.stop()
    b = await second.start()
    assert (await b.command("promote"))[0] == 0
    await writer_of(b, "two").add(Membership(7, "shops", False))
    a = await first.start()
    await until(b.live.store.digests, equals=await a.live.store.digests())
    assert (listed := await history(a)) == await history(b)
    assert [(one["relay"], one["user"], one["change"]) for one in listed[-3:]] == [
        (a.name, "one", "added twin 7 to @shops"),
        (b.name, unix_user(), f"made {b.name} the primary"),
        (b.name, "two", "removed twin 7 from @shops"),
    ]
    c = await (await host("c")).join(b, "--without-key")
    code, _, errors = await c.command("history")
    assert code == 1 and "use the primary" in errors and "use the primary" in (await table(c)).empty


@pytest.mark.release
@slow
async def test_it_is_bounded_and_neither_sites_nor_partners_push_out_commands(host, monkeypatch):
    for channel in KEPT:
        monkeypatch.setitem(KEPT, channel, 8)
    a = await (await host("a")).found()
    await writer_of(a, "one").add(Membership(99, "shops"))
    for twin in range(1, 21):
        await a.live.writer.add(Site(twin, key_of(twin)))
    for twin in range(21, 41):
        await a.live.writer.add(guest := Guest(key_of(1), twin, key_of(twin), None, (1, 1)))
    await a.live.writer.add(guest._replace(record=2))
    assert [one["twin"] for one in await history(a)] == [99, *range(13, 21), *range(33, 41)]
    assert [len((await a.live.store.page(one, 0)).numbered) for one in (BY_RELAY, BY_PARTNERS)] == [10, 10]
    assert "older changes" in (await a.command("history"))[2]


@slow
async def test_entries_without_a_record_and_hostile_records_are_shown_as_text(host):
    a = await (await host("a")).found()
    network, version = a.live.network, (await a.live.store.position()).latest
    entries = [
        sign_fact(network.signer(), Membership(7, "admins"), Version(1, 2**52)),
        Entry.make(network.signer(), Place(BY_COMMANDS, "x"), version, "[]"),
    ]
    for at_s, line in ((1e99, Line("", "")), (1, Line("", 5)), (1, Line("", "\x1b[2J"))):
        entries += records.sign_record(Record(at_s, "\x1b", "\x1b", 1, [line]), BY_COMMANDS, (), version, network.seed)
    await a.live.store.receive(entries)
    assert [one["kind"] for one in await history(a) if not one["recorded"]] == ["membership", *["unreadable"] * 3]
    code, out, _ = await a.command("history")
    assert code == 0 and "\x1b" not in out and "(no record)  added twin 7 to @admins" in out


@slow
async def test_a_change_is_logged_once_even_if_the_relay_was_stopped(host, caplog, monkeypatch):
    def logged():
        fields = (one.fields for one in caplog.records if one.msg == "the network has changed")
        return [one["change"] for one in fields if one["user"] == "one"]

    monkeypatch.setattr(listing, "LOG_S", 0.05)
    caplog.set_level(logging.INFO, "rmb")
    writer = writer_of(await (a := await host("a")).found(), "one")
    (entry,) = await writer.add(Membership(7, "shops"))
    await until(lambda: a.redis.get(keys.NETWORK_LOGGED), equals=b"[0,1,%d]" % entry.version.sequence)
    await a.stop()
    await writer.add(Membership(8, "shops"))
    await a.start()
    await until(logged, equals=["added twin 7 to @shops", "added twin 8 to @shops"])


@pytest.mark.release
@slow
async def test_a_new_key_keeps_the_records_that_a_thief_has_overwritten_and_names_what_it_drops(host):
    a = await founded(host)
    porto, since, former = await a.relay.join("porto"), now(), a.relay.live.network
    await writer_of(a.relay, "one").add(Membership(porto.id, "shops"))
    before, held = await history(a.relay), await a.relay.live.writer.history.entries()
    await a.relay.live.store.receive([Entry.make(former.signer(), one.place, Version(9, 9), "{}") for one in held])
    await forge(a, Membership(porto.id, "admins"))
    await a.stop()
    await result(a, since, "--drop", "all")
    *earlier, replaced, own, forged = await history(await a.start())
    assert (earlier, replaced["kind"], replaced["user"]) == (before, "keys", unix_user())
    dropped = f"dropped the change: added porto (twin {porto.id}) to @"
    assert (own["change"], forged["change"]) == (dropped + "shops", dropped + "admins")
    assert not any(records.read_record(one, former.seed) for one in await a.relay.live.writer.history.entries())


@pytest.mark.ci_rows("earlier-kept")
@slow
@pytest.mark.parametrize(("choice", "verb"), [("earlier", "kept"), ("received", "kept"), ("relays", "dropped")])
async def test_foreign_changes_have_a_line_before_and_after_a_replacement(host, choice, verb):
    a = await founded(host)
    porto, since = await a.relay.join("porto"), now()
    await forge(a, Membership(porto.id, "admins"), Naming("porto"), Naming("oporto", porto.id))
    site = f"porto (twin {porto.id})"
    expected = {f"added {site} to @admins", "freed the name porto", f"gave the name oporto to {site}"}
    assert {one["change"] for one in await history(a.relay) if not one["recorded"]} == expected
    await a.stop()
    await result(a, now() if choice == "earlier" else since, "--keep", choice)
    after = [one["change"].partition(": ")[2] for one in await history(a.relay) if one["kind"] == verb]
    assert sorted(after) == sorted(expected)


@slow
async def test_the_page_recommends_a_recovery_key_and_the_history_shows_it_as_status_does(host):
    relay = await (a := await host("a")).found()
    assert "recovery-key" in str(await page(relay))
    key = json.loads((await relay.command("recovery-key", str(a.folder / "key"), "--json"))[1])["recovery_key"]
    await relay.live.sync()
    assert "recovery-key" not in str(await page(relay))
    assert (await texts(relay))[-1] == f"created the recovery key {key}"


@pytest.mark.release
@slow
async def test_both_partners_list_a_share(tmp_path):
    async with partner_networks(tmp_path) as (acme, globex):
        await share(acme, globex, porto := await acme.join("porto"))
        assert f"shared porto (twin {porto.id}) with globex" in await texts(acme, "porto")
        assert await texts(globex, "porto@acme") == [f"acme now shares porto@acme (twin {porto.id})"]
        await partner_command(acme, "end", "globex")
        assert "ended the partnership with globex" in await texts(acme)


def test_a_large_write_keeps_its_order_in_entries_that_can_be_posted():
    record = Record(1.5, "relay", "user", 1, [Line("site", "x" * twin, twin) for twin in range(200)])
    entries = records.latest(records.sign_record(record, BY_COMMANDS, (), Version(1, 9), NETWORK_SEED), 200)
    assert [line for one in entries for line in records.read_record(one, NETWORK_SEED).lines] == record.lines
    assert max(len(json.dumps(one.to_json())) for one in entries) * PAGE < POSTED_BYTES_MAX


def test_a_user_without_a_name_is_shown_by_id(monkeypatch):
    monkeypatch.delenv("SUDO_USER", raising=False)
    monkeypatch.setattr(os, "getuid", lambda: 987654)
    assert unix_user() == "uid 987654"
