"""A partner's site name in a rule is pinned, and the gateway reports its new holder."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from rmb_peer.endpoint.guests import Guests
from rmb_peer.endpoint.policy import NOBODY
from rmb_peer.gateway.configuration import name_refresher
from rmb_peer.registry.name_pins import NamePins
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.configuration.reloads import Reloads
from tests.gateway.test_network_groups import OWN, config
from tests.support.endpoints import lone_gate
from tests.support.gateway_parts import new_rules
from tests.support.guests import Directory, guest
from tests.support.waiting import until

NAME = "warehouse@acme"
FIRST, SECOND = 21, 22
SWAPPED = guest(FIRST, "depot"), guest(SECOND, "warehouse")


@pytest.fixture
def registry(monkeypatch):
    monkeypatch.setattr(name_refresher, "REVIEW_S", 0.01)
    registry = Directory()
    pins = NamePins.in_memory()
    registry.name_pins = lambda: pins
    registry.view.tell(guest(FIRST, "warehouse"), guest(SECOND, "depot"))
    return registry


@asynccontextmanager
async def gateway(registry, *, follow=False, **settings):
    names = SiteNames(registry, {}, follow=follow)
    await names.load()
    rules = new_rules(Reloads(config(**settings), "gateway"), lambda: names)
    rules.groups.attach(registry.view)
    guests = Guests(registry.view, OWN)
    gate = lone_gate(NOBODY, guests)
    rules.enforce_at(gate, OWN)
    await rules.refresher.refresh(names)
    running = asyncio.ensure_future(rules.refresher.run(names))
    await asyncio.sleep(0)
    try:
        yield rules, names
    finally:
        running.cancel()
        await asyncio.wait([running])
        await names.close()


def conflicts(rules):
    return [f"{one.cause}: {one.remedy}" for one in rules.problems() if one.code == "name_conflict"]


@pytest.mark.parametrize(
    "settings",
    [
        {"allow": [f"{NAME}:*"]},
        {"allow": ["buyers:*"], "group": [f"buyers={NAME}"]},
        {"allow": ["*@acme:*"], "deny": [f"{NAME}:*"]},
    ],
)
async def test_a_new_holder_is_reported_until_it_is_accepted(registry, settings):
    async with gateway(registry, **settings) as (rules, _):
        assert not conflicts(rules)
        registry.view.tell(*SWAPPED)
        await until(lambda: conflicts(rules))
        assert f"from twin {FIRST} to twin {SECOND}" in conflicts(rules)[0]
        assert f"rmb-peer twin accept {NAME}" in conflicts(rules)[0]
        ((before, now),) = await registry.name_pins().accept(NAME)
        assert (before.twin_id, now.twin_id) == (FIRST, SECOND)
        await until(lambda: not conflicts(rules))


async def test_the_first_holder_outlasts_a_restart_and_does_not_stop_calls_to_the_name(registry):
    async with gateway(registry, allow=[f"{NAME}:*"]):
        pass
    registry.view.tell(*SWAPPED)
    async with gateway(registry, allow=[f"{NAME}:*"]) as (rules, names):
        assert await names.resolve(NAME) == SECOND
        assert not rules.groups.set_of(NAME).has(SECOND)
        assert conflicts(rules)
    async with gateway(registry, allow=["*@acme:*"]) as (rules, _):
        assert not conflicts(rules)


async def test_follow_names_accepts_the_new_holder(registry):
    async with gateway(registry, allow=[f"{NAME}:*"]):
        pass
    registry.view.tell(*SWAPPED)
    for follow in (True, False):
        async with gateway(registry, follow=follow, allow=[f"{NAME}:*"]) as (rules, _):
            assert not conflicts(rules)


async def test_a_pinned_name_has_one_problem_and_needs_one_accept(registry):
    async with gateway(registry, allow=[f"{NAME}:*"]) as (rules, names):
        await names.resolve(NAME)
        registry.view.tell(*SWAPPED)
        await until(lambda: "allows nobody" in str(conflicts(rules)))
        assert len(conflicts(rules)) == 1
        assert len(await registry.name_pins().accept(NAME)) == 1
        await until(lambda: not conflicts(rules))


def allowed(rules):
    return [twin for twin in (FIRST, SECOND) if rules.permits(twin, "stock")]


async def test_a_pinned_rule_allows_a_new_holder_only_once_it_is_accepted(registry):
    settings = {"allow": [f"{NAME}:*"]}
    async with gateway(registry, **settings) as (rules, _):
        assert allowed(rules) == [FIRST]
        registry.view.tell(*SWAPPED)
        assert allowed(rules) == []
    async with gateway(registry, **settings) as (rules, _):
        outsiders = rules._enforced_at[0].outsiders
        assert allowed(rules) == [] and SECOND in outsiders
        assert "allows nobody" in conflicts(rules)[0]
        await registry.name_pins().accept(NAME)
        await until(lambda: allowed(rules), equals=[SECOND])
        assert not conflicts(rules) and SECOND not in outsiders


async def test_a_pinned_rule_allows_its_first_holder_at_once(registry):
    async with gateway(registry, allow=["store@acme:*"]) as (rules, _):
        registry.view.tell(guest(FIRST, "store"))
        assert allowed(rules) == [FIRST]


async def test_a_pinned_deny_rule_applies_to_a_new_holder(registry):
    async with gateway(registry, allow=["*@acme:*"], deny=[f"{NAME}:*"]) as (rules, _):
        registry.view.tell(*SWAPPED)
        assert SECOND not in allowed(rules)
