"""Removing a member from a rule or group permits no call that was denied, and the gateway says who may call what."""

import asyncio
import random

import pytest

from rmb_peer.bridges.state.positions import FilePositions
from rmb_peer.bridges.transports.admission import Admission
from rmb_peer.commands.diagnostics.access import examine_rules
from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.guests import Guests
from rmb_peer.endpoint.policy import ALL_OWN_SITES
from rmb_peer.gateway.access_control.exposure import UNSTATED, exposure, restricting_rule
from rmb_peer.inspection.health import gateway_problems
from rmb_peer.protocol.directory.facts import Membership
from rmb_peer.protocol.errors import BadRequest, NotAllowed
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.configuration.reloads import Reloads
from tests.gateway.test_network_groups import OWN, REGISTRY, config
from tests.gateway.test_partner_rules import GUESTS
from tests.support.endpoints import lone_gate
from tests.support.gateway_parts import new_rules
from tests.support.guests import PartnerView

TWINS, COMMANDS = (7, 8, 9, 21, 22, 31), ("status", "stock.set", "payroll", "rmb.commands")
WORDS = ("7", "8", "lisbon", "@shops", "warehouse@acme", "*@acme", "*@initech")


class Gateway:
    """The rules of a gateway, and what it keeps across restarts."""

    def __init__(self):
        self.stored, self.view = "", PartnerView(OWN)

    async def start(self, **settings):
        self.reloads, names = Reloads(config(**settings), "gateway"), SiteNames(MemoryRegistry(), {"lisbon": 9})
        self.gate = lone_gate(ALL_OWN_SITES, Guests(self.view, OWN))
        self.view.listeners.clear()
        self.rules = new_rules(self.reloads, lambda: names)
        self.rules.groups.attach(self.view)
        self.rules.recall(self.stored)
        self.rules.enforce_at(self.gate, OWN)
        return await self._settled()

    async def reload(self, **settings):
        assert not self.reloads.reload(lambda: config(**settings)).restart
        return await self._settled()

    async def _settled(self):
        self.view.tell(*GUESTS, Membership(8, "shops"))
        stored = asyncio.Queue()
        task = asyncio.create_task(self.rules.remember(stored.put))
        self.stored = await stored.get()
        task.cancel()
        calls = {(twin, command) for twin in TWINS for command in COMMANDS if self.rules.permits(twin, command)}
        assert self.gate.policy.check is not None or (7, "payroll") in calls, "the endpoint enforces what is reported"
        return calls

    def is_held(self):
        return any("stays closed" in problem.cause for problem in self.rules.problems())


@pytest.mark.release
@pytest.mark.parametrize("own_sites", [None, "allow", "deny"])
async def test_no_sequence_of_removals_reloads_and_restarts_permits_a_denied_call(own_sites):
    held = [await _random_edits(seed, own_sites) for seed in range(60)]
    assert any(held) == (own_sites is None)


async def _random_edits(seed, own_sites):
    rng, gateway, was_held = random.Random(seed), Gateway(), False
    groups = {"inner": rng.sample(WORDS, 2), "outer": [*rng.sample(WORDS, 1), "@inner"]}
    patterns = rng.sample(["*", "status", "stock.*"], rng.randint(1, 3))
    rules = {pattern: rng.sample([*WORDS, "*", "@inner", "@outer"], rng.randint(1, 3)) for pattern in patterns}
    deny = rng.sample(["7:stock.*", "depot@acme:*"], rng.randint(0, 2))

    def settings():
        allow = [f"{','.join(words)}:{pattern}" for pattern, words in rules.items() if words]
        return {"allow": allow, "deny": deny, "group": groups, "own_sites": own_sites}

    before = await gateway.start(**settings())
    while lists := [words for words in (*groups.values(), *rules.values()) if words]:
        words, edit = rng.choice(lists), rng.choice(["remove"] * 4 + ["add", "none"])
        if edit == "remove":
            words.remove(rng.choice(words))
        elif edit == "add":
            words.append(rng.choice(WORDS))
        after = await rng.choice([gateway.reload, gateway.start])(**settings())
        assert {"remove": after <= before, "none": after == before, "add": True}[edit], (seed, settings())
        before, was_held = after, was_held or gateway.is_held()
    return was_held


@pytest.mark.parametrize("apply", [Gateway.reload, Gateway.start])
@pytest.mark.parametrize(
    ("settings", "is_open", "is_held"),
    [
        ({"allow": ["*@acme:status"]}, False, True),
        ({"allow": []}, False, False),
        ({"allow": ""}, False, False),
        ({"allow": [], "own-sites": "allow"}, True, False),
        ({"allow": ["*@acme:status"], "own-sites": "deny"}, False, False),
        ({"own-sites": "DENY"}, False, False),
        ({"allow": ["*@acme:status"], "own-sites": "allow"}, True, False),
        ({"allow": ["8:status"], "own-sites": "allow"}, True, False),
        ({}, True, False),
    ],
)
async def test_a_closed_gateway_opens_only_if_the_settings_say_so(apply, settings, is_open, is_held):
    await (gateway := Gateway()).start(allow=["7,*@acme:status"])
    calls = await apply(gateway, **settings)
    assert ((7, "payroll") in calls, gateway.is_held(), (21, "payroll") in calls) == (is_open, is_held, False)
    assert (gateway.rules.exposure()["open"], gateway.stored) == ((["*"], "") if is_open else ([], "*"))
    assert (7, "payroll") in await apply(gateway)


@pytest.mark.parametrize("apply", [Gateway.reload, Gateway.start])
async def test_an_empty_list_closes_a_gateway_that_was_never_closed(apply):
    assert (7, "payroll") in await (gateway := Gateway()).start()
    assert not await apply(gateway, allow=[])
    assert not list(gateway.rules.problems()) and not list(examine_rules(config(allow=[])))


async def test_rules_for_partners_leave_an_open_gateway_open_and_warn(caplog):
    allow = ["*@acme:status"]
    assert (7, "payroll") in await Gateway().start(allow=allow)
    assert UNSTATED in caplog.text
    assert [one.text for one in examine_rules(config(allow=allow))] == [UNSTATED]


async def test_a_rejected_reload_is_a_problem_until_one_succeeds():
    await (gateway := Gateway()).start(allow=["7,8:*"])
    gateway.reloads.reload(lambda: config(allow=["7,:*"]))
    (text,) = (problem.cause for problem in gateway.rules.problems())
    assert "the old rules still apply" in text and "'7,:*'" in text
    await gateway.reload(allow=["7:*"])
    assert not list(gateway.rules.problems())


def test_own_sites_has_two_values():
    with pytest.raises(BadRequest, match="own-sites must be allow or deny"):
        config(own_sites="no")


@pytest.mark.parametrize("other_rule", ["", '"8:vm.*"'])
async def test_a_bridge_stays_closed_across_a_reload_and_a_restart(tmp_path, other_rule):
    def read(who, more=""):
        (file := tmp_path / "bridge.toml").write_text(
            f'registry = "{REGISTRY}"\nallow = ["{who}:bridge.*", {other_rule}]\n{more}\n'
            '[[bridge.publish.subjects]]\nsubject = "plant.>"\nstream = "PLANT"\nreaders = "*"'
        )
        return BridgeFile(file).named.read()

    async def started():
        made = Admission(lambda: settings)
        await made.closed.sync(FilePositions(tmp_path / "bridge.json"))
        return made

    settings = read("*@acme")
    assert not (await started()).excludes(8)
    settings = read("*@acme", 'own-sites = "deny"')
    assert Admission(lambda: settings).excludes(8)
    settings = read("7,*@acme")
    admission = await started()
    with admission.unless_regrouped(7), admission.reloading():
        settings = read("7,9,*@acme")
    with pytest.raises(ErrorAnswer, match="have changed"), admission.unless_regrouped(7), admission.reloading():
        settings = read("*@acme")  # while a read waits for data
    for one in (admission, await started()):
        assert one.excludes(7) and one.closed.problems()
        with pytest.raises(NotAllowed):
            one.check(8, "bridge.messages", 1)
    for settings in (read("*@acme", 'own-sites = "allow"'), read("*,*@acme")):
        admission.closed.update(settings.rules)
        assert not (admission.excludes(8) or admission.closed.problems())


async def test_a_denied_group_that_never_existed_is_an_error_but_an_emptied_one_is_not():
    await (gateway := Gateway()).start(deny=["@contracters,@trial:*"])
    gateway.view.tell(Membership(7, "trial", False))
    (problem,) = gateway_problems({"access": gateway.rules.exposure()}, None)
    assert (problem.code, "@contracters" in problem.cause) == ("deny_group_unknown", True)


@pytest.mark.parametrize(
    ("settings", "text", "is_open"),
    [
        ({}, "every own site may call every command", True),
        ({"own_sites": "deny"}, "own sites may call nothing", False),
        ({"allow": ["*@acme:pg"]}, "every own site may call every command; *@acme may call pg", True),
        ({"allow": ["@ops,7:*", "*:up"]}, "every own site may call up; 7, @ops may call every command", False),
        ({"allow": ["*:p*"], "deny": ["7,8:*"]}, "every own site may call p*; 7, 8 are denied every command", True),
        ({"deny": ["*:*"]}, "no other site may call anything", False),
        ({"deny": ["*:pg"]}, "every own site may call every command; every site is denied pg", False),
    ],
)
def test_one_line_says_who_may_call_what(settings, text, is_open):
    found = exposure(config(**settings).access)
    assert (found["text"], restricting_rule(found, "pg") is not None) == (text, is_open)


def test_many_rules_do_not_hide_the_one_for_everybody():
    text = exposure(config(allow=[*(f"{twin}:vm" for twin in range(1, 500)), "*:pg"]).access)["text"]
    assert text.startswith("every own site may call pg; ") and text.endswith("and 494 more rules")
