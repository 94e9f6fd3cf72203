"""A site name that has no twin yet makes only its own entry wait."""

import importlib

import pytest

from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.configuration.waiting_entries import without_placeholders
from rmb_peer.bridges.core.requests import MESSAGES
from rmb_peer.bridges.health import problems
from rmb_peer.bridges.runner import RunningBridge
from rmb_peer.commands import bridge
from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.protocol.live_sets import LiveSet, TwinSet, listed
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import UnknownName
from tests.support.ports import CLOSED
from tests.support.processes import run_here
from tests.support.programs import new_secret

SUBSCRIPTION = "subscribe.subjects = [{subject = 'a', stream = 'A', twin = 'faro'}]\n"
ENTRIES = """\
publish.subjects = [{subject = 'jobs', stream = 'JOBS', durable = true, readers = [7, 'faro']}]
subscribe.subjects = [{subject = 'a', stream = 'A', twin = 'faro'}, {subject = 'a', stream = 'A', twin = 7}]
subscribe.buckets = [{bucket = 'photos', twin = 'faro'}, {bucket = 'reports', twin = 7}]
"""


@pytest.fixture
def write(tmp_path):
    def write(entries, top=""):
        path = tmp_path / "gateway.toml"
        path.write_text(f"relay = 'ws://127.0.0.1:{CLOSED}'\ndata = '{tmp_path}'\n{top}\n[bridge]\n{entries}")
        return BridgeFile(path, {"mnemonic": new_secret()})

    return write


def bridge_of(file):
    return RunningBridge(file.named.read, file.identity(), None, names=file.named)


def test_the_other_entries_stay_and_the_name_grants_nothing(write):
    settings = write(ENTRIES).named.read()
    assert [one.twin for one in (*settings.subscribe, *settings.buckets.subscribe)] == [7, 7]
    assert settings.publish == (Publication("jobs", "JOBS", frozenset({7}), durable=True, awaits_reader=True),)
    assert [one.label.split()[-1] for one in settings.waiting] == ["jobs", "a", "photos"]
    assert settings.permits(7, MESSAGES)
    assert not write(ENTRIES, "deny = ['faro:*']").named.read().permits(7, MESSAGES)


def test_the_name_of_a_partners_site_grants_nothing_either():
    readers = TwinSet(frozenset({7, 99}), frozenset({LiveSet("hq@acme"), LiveSet("faro@acme")}))
    settings = BridgeSettings(publish=(Publication("jobs", "JOBS", readers, durable=True),))
    (publication,) = without_placeholders(settings, {99: "faro@acme"}).publish
    assert listed(publication.readers) == [7, "hq@acme"]


async def test_the_status_shows_the_wait_until_the_name_is_resolved(write):
    file = write(SUBSCRIPTION)
    await file.named.resolve()
    running = bridge_of(file)
    status = running._bridge.status()
    (problem,) = [one for one in status["problems"] if one["code"] == "name_unknown"]
    assert problem["cause"].startswith("the subscription a waits for the site name faro")
    assert str(CLOSED) in problem["cause"]
    assert problem["cause"] in problems(status)
    write(SUBSCRIPTION, "names = {faro = 5}")
    assert await file.named.resolve()
    running.reload()
    assert running._bridge.status()["waiting_entries"] == []
    assert running._bridge.settings.subscribe[0].twin == 5


@pytest.mark.parametrize("entry", ENTRIES.splitlines(), ids=["reader", "subject", "bucket"])
async def test_a_reload_with_a_misspelt_name_is_rejected_until_it_resolves(write, entry):
    file = write(entry.replace("'faro'", "5"))
    running = bridge_of(file)
    before = running._bridge.settings
    write(entry)
    running.reload()
    assert running._bridge.settings is before
    assert "cannot resolve the site name faro" in running._bridge.reload_failure
    write(entry, "names = {faro = 6}")
    assert await file.named.resolve()
    running.reload()
    assert running._bridge.reload_failure == ""


def test_a_reload_may_add_a_waiting_entry_and_the_next_may_remove_a_working_one(write):
    working = "subscribe.buckets = [{bucket = 'reports', twin = 7}]\n"
    running = bridge_of(write(working))
    for entries in (working + SUBSCRIPTION, SUBSCRIPTION):
        write(entries)
        running.reload()
        assert running._bridge.reload_failure == ""
        assert [one.name for one in running._bridge.settings.waiting] == ["faro"]


def test_a_standby_whose_only_entry_waits_still_has_nats_for_its_lease(write):
    assert bridge_of(write(f"standby = true\n{SUBSCRIPTION}"))._bridge.settings.needs_nats


async def test_a_pinned_name_keeps_its_twin_if_its_lookup_never_gets_a_turn(write, monkeypatch):
    named = write(SUBSCRIPTION).named
    async with named._site_names(named.outline()[0]) as names:
        await names._registry.name_pins().check("faro", Twin(5, bytes(32), frozenset(), None))
    monkeypatch.setattr("rmb_peer.registry.configured_names.LOOKUPS_MAX", 0)
    monkeypatch.setattr("rmb_peer.registry.configured_names.LOOKUP_S_MAX", 0)
    assert await named.resolve()
    assert named.read().subscribe[0].twin == 5
    assert named.problems() == []


@pytest.mark.parametrize(
    ("top", "entries", "is_answered", "codes"),
    [
        ("deny = ['faro:*']", "", True, ["access_denies_all"]),
        ("deny = ['faro:*']", "", False, ["access_denies_all"]),
        ("allow = ['faro:bridge.*']", "", True, ["name_unknown"]),
        ("", "publish.subjects = [{subject = 'a', stream = 'A', readers = ['faro']}]", True, ["name_unknown"]),
        ("allow = ['faro:bridge.*']", "", False, []),
        pytest.param("", SUBSCRIPTION, True, ["name_unknown"], id="a waiting entry is reported once"),
    ],
)
async def test_a_name_that_denies_readers_is_reported(write, monkeypatch, top, entries, is_answered, codes):
    async def unknown(names, name):
        raise UnknownName(name)

    def shown():
        return [one for one in running._bridge.status()["problems"] if "faro" in one["cause"]]

    if is_answered:
        monkeypatch.setattr("rmb_peer.registry.site_names.SiteNames.resolve", unknown)
    file = write(entries or "publish.subjects = [{subject = 'a', stream = 'A', readers = [7]}]", top)
    await file.named.resolve()
    running = bridge_of(file)
    assert [one["code"] for one in shown()] == codes
    assert any("faro" in cause for cause in problems(running._bridge.status())) == (entries == SUBSCRIPTION)
    write(entries, f"{top}\nnames = {{faro = 5}}")
    await file.named.resolve()
    running.reload()
    assert shown() == []


@pytest.mark.parametrize(("command", "others_run"), [("check", True), ("sync", True), ("confirm", False)])
async def test_a_command_serves_the_other_entries_and_then_fails(write, tmp_path, monkeypatch, command, others_run):
    def record(settings, *arguments, **options):
        served.extend(one.remote for one in settings.buckets.subscribe)
        return 0

    served = []
    module = importlib.import_module(f"rmb_peer.commands.bridge.{'sync' if command == 'sync' else 'check'}")
    monkeypatch.setattr(module, command, record)
    write(ENTRIES)
    ended = await run_here(bridge.main, command, "--config", str(tmp_path / "gateway.toml"), "--mnemonic", new_secret())
    assert (ended.code, "cannot resolve the site name faro" in ended.err) == (2, True)
    assert served == ["reports"] * others_run
