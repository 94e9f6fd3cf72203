"""Each kind of change ends the decisions that the gate has cached, before the next message."""

from collections import Counter
from dataclasses import replace

import pytest

from rmb_peer.endpoint import gate as gate_module
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.policy import NOBODY
from rmb_peer.gateway.access_control.access import Access
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.directory.facts import Membership
from rmb_peer.protocol.errors import NotAllowed
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import UnknownName
from rmb_peer.registry.exclusions import Exclusion
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.configuration.reloads import Reloads
from rmb_peer.runtime.tunnel_reports import Outline
from tests.gateway.test_network_groups import OWN, config
from tests.gateway.test_partner_rules import DEPOT, SHOP, WAREHOUSE, Site
from tests.support.endpoints import lone_gate
from tests.support.gateway_parts import new_rules
from tests.support.guests import guest


def may_call(gate, twin, command="pg"):
    try:
        gate.check_request(Arrival(Envelope(request={"command": command}), Address(twin), "request", 60, (), 100))
    except NotAllowed:
        return False
    return True


def decisions(gate, twin):
    return {may_call(gate, twin), twin not in gate.outsiders}


def restated(twin, name, **changes):
    return guest(twin, name)._replace(stated=(9, 9), **changes)


@pytest.mark.parametrize(
    ("rule", "twin", "change"),
    [
        ("7:pg", SHOP, lambda site: site.reloads.reload(lambda: config(allow=["8:pg"]))),
        ("@shops:pg", SHOP, lambda site: site.view.tell(Membership(SHOP, "shops", False))),
        ("@shops:pg", SHOP, lambda site: site.rules.groups.attach(Site(allow=["@other:*"]).view)),
        ("*@acme:pg", DEPOT, lambda site: site.view.tell(restated(DEPOT, "depot", is_shared=False))),
        ("depot@acme:pg", DEPOT, lambda site: site.view.tell(restated(DEPOT, "old"), restated(WAREHOUSE, "depot"))),
    ],
    ids=["rule", "group", "unloaded", "unshared", "renamed"],
)
def test_a_change_of_the_settings_or_the_directory(rule, twin, change):
    site = Site(allow=[rule])
    assert decisions(site.gate, twin) == {True}
    change(site)
    assert not may_call(site.gate, twin)
    assert (twin in site.gate.outsiders) == site.gate.policy.is_outsider(twin)


def test_a_change_of_a_table():
    site = Site()
    for words, allowed_as in (("7",), ["7", "*"]), (("@shops",), ["@shops", "*"]), (("8",), []):
        changed = replace(config(), tables=Outline(("serve pg",), (("pg", words),)))
        site.reloads.reload(lambda changed=changed: changed)
        site.view.tell(Membership(SHOP, "shops"))
        assert (may_call(site.gate, SHOP), site.gate.allowed_as(SHOP, "pg")) == (bool(allowed_as), allowed_as)


async def test_a_removal():
    gate = Site(allow=["7:pg"]).gate
    assert may_call(gate, SHOP) and not gate.shuts_out(SHOP)
    await gate.exclusions.apply([Exclusion(SHOP, b"", "deleted")])
    assert gate.shuts_out(SHOP) and not gate._allowed


@pytest.mark.parametrize("setting", ["allow", "deny"])
async def test_a_name_that_moves_or_ends(setting):
    class Registry(MemoryRegistry):
        async def get_by_name(self, name):
            return holder and Twin(holder, bytes(32), frozenset(), None)

    names, gate = SiteNames(Registry(), {}), lone_gate(NOBODY)  # as a gateway starts
    new_rules(Reloads(config(**{setting: ["porto:*"]}), "gateway"), lambda: names).enforce_at(gate, OWN)
    for holder in 7, 8:
        assert await names.resolve("porto") == holder
        assert [decisions(gate, twin) for twin in (7, 8)] == [
            {(twin == holder) == (setting == "allow")} for twin in (7, 8)
        ]
        names.expire_names()
    holder = None
    with pytest.raises(UnknownName):
        await names.resolve("porto")
    assert decisions(gate, 7) == decisions(gate, 8) == {False}


def test_rules_are_evaluated_once_for_a_bounded_number_of_calls(monkeypatch):
    monkeypatch.setattr(gate_module, "DECISIONS_MAX", 2)
    gate, asked = Site(allow=["7:*"]).gate, Counter()
    monkeypatch.setattr(Access, "permits", lambda self, twin, command: asked.update([command]) or True)
    assert all(may_call(gate, SHOP, command) for command in "aababca")
    assert asked == {"a": 2, "b": 1, "c": 1}


def test_the_check_of_an_unstable_policy_sees_every_request():
    site, seen = Site(), []
    assert may_call(site.gate, SHOP)
    site.gate.enforce(replace(site.gate.policy, check=seen.append, is_stable=False))
    assert may_call(site.gate, SHOP) and may_call(site.gate, SHOP)
    assert len(seen) == 2
