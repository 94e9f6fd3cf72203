"""Who holds a standby lease, simulated: processes with real decisions and reconnect delays, and a modelled network."""

import random

import pytest

from rmb_peer.store.handover import Handover, differing_rules, member_problems
from rmb_peer.store.lease_members import Member
from rmb_peer.transport.retries import Retries
from tests.support.seeds import mostly_slow

STEP_S = 0.25
seeds = pytest.mark.parametrize("seed", mostly_slow(range(6)))


class Process:
    def __init__(self, site, *, uplink=True, works=True, older=False, metered=False):
        self.site, self.uplink, self.works, self.older = site, uplink, works, older
        self.handover, self.pid = Handover(metered=metered), len(site.processes)
        self.connected, self.checks, self.members = False, 0, []
        self.heard_s, self.details, self.check_ends_s = site.now_s, {}, None
        site.processes.append(self)

    def reaches(self):
        return self.uplink and self.site.relay_is_up

    def step(self):
        site, now_s, is_active = self.site, self.site.now_s, self.site.holder is self
        if not is_active or now_s - self.heard_s >= 1:
            self.heard_s, self.details = now_s, {} if self.older else self.handover.details(now_s)
            self.members = [
                Member(one is site.holder, now_s - one.heard_s, {"pid": one.pid, **one.details})
                for one in site.processes
            ]
        if is_active:
            self.hold()
        elif self.handover.may_take(now_s, site.holder is None and site.successor in (None, self.pid), self.members):
            site.holder, site.successor = self, None
            site.terms.append(now_s)
            self.handover.began(now_s)
            self.connected, self.connect_s = False, now_s + 2 * site.random.random()
            self.retries = Retries(lambda: site.now_s, site.random.random)
        elif self.check_ends_s is None and self.handover.is_check_due(now_s, self.members):
            self.checks += 1
            self.passes = self.reaches()
            self.check_ends_s = now_s + site.random.choice((0, 0, 1) if self.passes else (0, 0, 10))
        elif self.check_ends_s is not None and now_s >= self.check_ends_s:
            self.handover.checked(now_s, None if self.passes else "no connection")
            self.check_ends_s = None

    def hold(self):
        site = self.site
        can_connect = self.reaches() and self.works
        if self.connected and not can_connect:
            self.connected = False
            self.retries.lost(60)
        if not self.connected and site.now_s >= self.connect_s:
            self.connected, self.connect_s = can_connect, site.now_s + self.retries.pause_s(away=True)
        if heir := self.handover.heir(site.now_s, self.connected, self.members):
            self.handover.ended(site.now_s)
            site.holder, site.successor = None, heir.details["pid"]


class Site:
    def __init__(self, seed):
        self.random, self.successor = random.Random(seed), None
        self.now_s, self.relay_is_up, self.holder, self.processes, self.terms = 1000.0, True, None, [], []

    def run(self, seconds):
        for _ in range(int(seconds / STEP_S)):
            self.now_s += STEP_S
            for process in self.random.sample(self.processes, len(self.processes)):
                process.step()

    def start(self, **traits):
        process = Process(self, **traits)
        self.run(self.random.uniform(16, 45))
        return process


@seeds
@pytest.mark.parametrize("metered", [False, True])
def test_the_lease_follows_the_uplink(seed, metered):
    site = Site(seed)
    active, _, standby = site.start(metered=metered), site.start(uplink=False), site.start(metered=metered)
    for _ in range(3):
        active.uplink = False
        site.run(14.5)
        assert site.holder is active
        site.run(5)
        assert site.holder is standby
        active.uplink = True
        site.run(60)
        active, standby = standby, active
    assert len(site.terms) == 4


@seeds
def test_an_outage_of_the_relay_causes_no_handover(seed):
    site = Site(seed)
    active, _ = site.start(), site.start()
    for outage_s in (3, 14, 16, site.random.uniform(20, 100), 400):
        site.relay_is_up = False
        site.run(outage_s)
        site.relay_is_up = True
        site.run(45)
        assert (active.connected, len(site.terms)) == (True, 1)


@seeds
def test_processes_that_pass_their_checks_and_cannot_work_take_turns_ever_more_rarely(seed):
    site = Site(seed)
    site.start(works=False), site.start(works=False)
    site.run(1000)
    assert 3 < len(site.terms) <= 10
    healthy = site.start()
    site.run(30)
    assert site.holder is healthy


@seeds
def test_an_older_standby_is_not_handed_the_lease(seed):
    site = Site(seed)
    site.start(uplink=False), site.start(older=True)
    site.run(60)
    assert len(site.terms) == 1
    healthy = site.start()
    site.run(15)
    assert site.holder is healthy


@seeds
def test_a_free_lease_goes_to_the_healthy_standby_or_else_to_any(seed):
    site = Site(seed)
    active, *broken, healthy = site.start(), *(site.start(uplink=False) for _ in range(3)), site.start()
    for leaving, heirs in ((active, [healthy]), (healthy, broken)):
        site.processes.remove(leaving)
        site.holder = None
        site.run(1)
        assert site.holder in heirs


def test_a_better_standby_that_does_not_take_the_lease_delays_it_only_briefly():
    handover, better = Handover(), [Member(False, 0, {"checked_s": 1})]
    assert [handover.may_take(now_s, True, better) for now_s in (10, 12, 13)] == [False, False, True]


def test_checks_are_rare_on_a_metered_link_and_respect_the_delay_that_a_relay_asks_for():
    site = Site(0)
    _, metered = site.start(), site.start(metered=True)
    site.run(800)
    assert metered.checks == 1
    handover = Handover()
    handover.checked(0, "not admitted", 60)
    assert [handover.is_check_due(now_s, []) for now_s in (59, 60)] == [False, True]


def test_a_member_of_an_unsupported_version_is_a_problem():
    versions = ("0.1.0", "0.9.0", "0.10.0", "0.11.0", "1.0.0")
    members = [Member(False, 0, {"host": version, "version": version}) for version in versions]
    problems = list(member_problems([*members, Member(False, 30, {"version": "0.9.0"})], "gateway"))
    assert [text.split()[4] for text, _ in problems] == ["0.1.0", "0.9.0", "0.10.0"]
    assert all("upgrade to 0.11.0" in advice for _, advice in problems)


def test_silent_and_damaged_members_are_no_problem():
    members = [
        Member(True, 0, {"rules": "a", "no_relay_s": "long"}),
        Member(False, 0, {}),
        Member(False, 30, {"rules": "b", "problem": "gone"}),
    ]
    assert not list(member_problems(members, "gateway"))
    assert differing_rules([*members, Member(False, 0, {"rules": "c"})])
