"""The sites on the relay's status page: their count, order, words and filter, and how they are read."""

import asyncio
import re
import time

import pytest

from relay.directory.contacts import Contact
from relay.http.status_view import ROWS_MAX
from relay.network import fleet_reader
from relay.network.fleet import Fleet
from relay.network.listing import ListedSite, SiteListing
from relay.network.problem_phrases import PHRASES, UNKNOWN
from relay.store import keys
from rmb_peer.monitoring.status_page.view import View
from rmb_peer.protocol.directory.facts import NEW_ID_MIN, Site
from rmb_peer.protocol.problem_reports import Reported
from rmb_peer.registry.errors import RegistryUnavailable
from tests.support.fleet import add_healthy_sites
from tests.support.named_network import named_relay
from tests.support.processes import ROOT
from tests.support.waiting import NEVER_S, until

NOW_S = 10_000
WELL = ListedSite(0, "well", ["shops"], "member", b"", ["here"], Contact(NOW_S, "0.8.0", True), problems=[])
GONE = {"contact": Contact(NOW_S - 600, "0.8.0"), "problems": None}
FAILED, LOW = Reported("durable_failed", "warning"), Reported("disk_low", "warning")


def fleet_of(**sites):
    fleet = Fleet(NOW_S)
    fleet.add(WELL._replace(twin=twin, name=name, **fields) for twin, (name, fields) in enumerate(sites.items()))
    fleet.is_complete = True
    return fleet


def test_every_problem_of_a_gateway_has_a_phrase():
    section = (ROOT / "docs/reference/problems.md").read_text().partition("\n## Gateway\n")[2].partition("\n## ")[0]
    codes = set(re.findall(r"(?m)^\| `(\w+)` \|", section))
    assert "durable_failed" in codes and not codes - PHRASES.keys()


def test_the_worst_sites_come_first_with_words_and_times():
    sites = fleet_of(
        a={},
        b={"state": "suspended", **GONE},
        c={"relays": ["far"], "elsewhere": ["far"], **GONE},
        d={"problems": None},
        e=GONE,
        f={"relays": ["far", "here"], "elsewhere": ["far"], "contact": None, "problems": None},
        g={"problems": [Reported("of_a_later_release", "warning")]},
        h={"problems": [LOW, FAILED], "since": {LOW.code: 1, FAILED.code: NOW_S - 180}},
        i={"clones": ["10.0.0.1", "10.0.0.2"]},
    ).summary(NOW_S)
    both = "Durable messages have failed (durable_failed, wakes somebody); Disk space is low (disk_low, warning)"
    others = "2 are offline, 1 sends no reports, 1 uses another relay, 1 is suspended"
    assert (sites.tone, sites.headline) == ("bad", f"3 of 9 sites have problems, {others}")
    assert [(name.text, state.tone, state.text, since.text) for name, state, since, *_ in sites.table.rows] == [
        ("h", "bad", both, "3 min ago"),
        ("i", "bad", "Two gateways take turns as this site (network_site_cloned, wakes somebody)", ""),
        ("g", "wait", f"{UNKNOWN} (of_a_later_release, warning)", ""),
        ("e", "wait", "Offline", "10 min ago"),
        ("f", "wait", "Has never connected here; it may reach far", ""),
        ("d", "", "Connected, but sends no reports", ""),
        ("c", "", "Uses another relay: far", ""),
        ("b", "", "Suspended", ""),
        ("a", "good", "No problems", ""),
    ]


def test_a_site_that_went_off_with_a_problem_says_so():
    rows = fleet_of(a=GONE, b={**GONE, "left_with": [FAILED.code]}).table({}, NOW_S).rows
    assert [row[1].text for row in rows] == [
        "Offline. Its last report: Durable messages have failed (durable_failed)",
        "Offline",
    ]


@pytest.mark.parametrize(
    ("other", "tone", "headline"),
    [
        ({}, "good", "0 of 2 sites report problems"),
        ({"problems": None}, "", "0 of 2 sites report problems, 1 sends no reports"),
        (GONE, "", "0 of 2 sites report problems, 1 is offline"),
        ({"problems": [LOW]}, "wait", "1 of 2 sites has problems"),
        ({"problems": [FAILED]}, "bad", "1 of 2 sites has problems"),
    ],
)
def test_only_sites_that_are_all_known_to_be_well_are_green(other, tone, headline):
    sites = fleet_of(a={}, b=other).summary(NOW_S)
    assert (sites.tone, sites.headline) == (tone, headline)


def test_the_filter_searches_beyond_the_rows():
    fleet = fleet_of(**{f"shop-{n}": {} for n in range(ROWS_MAX)}, zagreb={"groups": ["hq"]}, off=GONE)

    def names(**wanted):
        return [row[0].text for row in fleet.table(wanted, NOW_S).rows]

    assert len(names()) == ROWS_MAX and "zagreb" not in names()
    assert fleet.table({}, NOW_S).note.startswith("The first 100 of 102")
    assert names(name=" ZAG ") == names(name=str(ROWS_MAX)) == names(group="hq", state="") == ["zagreb"]
    assert names(state="offline") == ["off"]
    assert names(state="offline", group="hq") == names(state="no such state") == []


@pytest.mark.slow
async def test_a_reading_begins_with_the_problems_and_is_never_green_unless_complete(tmp_path, monkeypatch):
    for name, value in {"PAGE": 2, "FIRST_S": 0.01, "FIRST_REST": 10**9, "PAUSE_S_MAX": NEVER_S}.items():
        monkeypatch.setattr(fleet_reader, name, value)
    async with named_relay(tmp_path) as relay:
        monitor = relay.app.network.monitor
        await add_healthy_sites(relay, ["a", "b", "c", "d", "z"], "shops")
        await relay.redis.set(f"{keys.SITE_PROBLEMS}{NEW_ID_MIN + 4}", '[["disk_low", "warning"]]')
        await relay.redis.hset(keys.PROBLEMS_SINCE, NEW_ID_MIN + 4, '{"disk_low": 1}')

        async def banner(tone="good"):
            view = await monitor.added_to(View("", "", tone, "the relay's state"))
            return view.tone, view.state

        await until(banner, equals=("wait", "Still reading the sites. So far: 1 of 1 site has problems"))
        assert await banner("bad") == ("bad", "the relay's state")

        monkeypatch.setattr(fleet_reader, "PAUSE_S_MAX", 0)
        monitor.fleet = fleet_reader.FleetReader(SiteListing(relay.redis), monitor._count_sites, time.time)
        reading = asyncio.create_task(monitor.fleet.run())
        try:
            await relay.live.writer.add(Site(7, bytes(32), None))
            await until(banner, equals=("wait", "1 of 6 sites has problems, 1 is offline"))
            with monkeypatch.context() as patch:
                patch.setattr(SiteListing, "described", unavailable)
                await until(banner, equals=("wait", "The sites cannot be read from Redis."))
            await relay.command("remove", "z")
            await until(banner, equals=("", "0 of 5 sites report problems, 1 is offline"))
        finally:
            reading.cancel()


async def unavailable(*_):
    raise RegistryUnavailable("a shard is down")
