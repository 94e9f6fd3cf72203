"""After any sequence of reloads and changes of a group, a gateway decides as a small model of its rules does."""

import random
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from itertools import product

import pytest

from rmb_peer.gateway.configuration import live_rules
from rmb_peer.protocol.directory.facts import Membership
from rmb_peer.runtime.tunnel_reports import Outline, Report
from tests.gateway.test_cached_decisions import may_call
from tests.gateway.test_partner_rules import DEPOT, GUESTS, OTHER, OWN, WAREHOUSE, Site

OWN_SITES = {7, 8, 9}
WORDS = {"7": {7}, "8": {8}, "*": OWN_SITES, "depot@acme": {DEPOT}, "*@acme": {DEPOT, WAREHOUSE}}
CALLS = list(product((OWN, *OWN_SITES, DEPOT, WAREHOUSE, OTHER), ("db", "vm.stop", "status", "rmb.cancel")))


@dataclass(frozen=True)
class Model:
    own_sites: str
    allow: list[tuple[str, str]]
    deny: list[tuple[str, str]]
    table: list[str]
    shops: set[int]

    def names(self, word, twin):
        return twin in (self.shops if word == "@shops" else WORDS[word])

    def is_denied(self, twin, command):
        return any(fnmatchcase(command, what) for who, what in self.deny if who == "*" or self.names(who, twin))

    def is_granted(self, twin, command):
        is_listed = any(self.names(word, twin) for word in self.table)
        if command == "db" and self.table:
            return is_listed
        patterns = [what for who, what in self.allow if self.names(who, twin)]
        if self.own_sites == "allow" and twin in OWN_SITES:
            return True
        if command == "rmb.cancel":
            return is_listed or bool(patterns)
        return any(fnmatchcase(command, pattern) for pattern in patterns)

    def allowed(self):
        return {call for call in CALLS if call[0] == OWN or (self.is_granted(*call) and not self.is_denied(*call))}


def random_model(chance):
    words = [*WORDS, "@shops"]
    rules = list(product(words, ("*", "db", "vm.*")))
    return Model(
        own_sites=chance.choice(("allow", "deny", "deny")),
        allow=chance.sample(rules, chance.randint(1, 3)),
        deny=chance.sample(rules, chance.randrange(3)),
        table=chance.sample(words, chance.randrange(3)),
        shops=set(chance.sample(sorted(OWN_SITES), chance.randrange(3))),
    )


def apply(site, model):
    config = replace(
        site.reloads.config,
        own_sites=model.own_sites,
        allow=tuple(map(":".join, model.allow)),
        deny=tuple(map(":".join, model.deny)),
        tables=Outline(("serve db",), (("db", tuple(model.table)),)) if model.table else Outline(),
    )
    assert not site.reloads.reload(lambda: config).refused
    site.view.tell(*GUESTS, *(Membership(twin, "shops", twin in model.shops) for twin in (*OWN_SITES, WAREHOUSE)))
    site.rules.restrict(site.gate)


def passing(decide):
    return {call for call in CALLS if decide(*call)}


@pytest.mark.parametrize("seed", range(8))
def test_every_way_to_ask_agrees_with_the_model(seed, monkeypatch):
    monkeypatch.setattr(live_rules, "JOINING_S", 1e6)
    chance = random.Random(seed)
    site = Site()
    gate = site.gate
    site.rules.tunnels.on_report("any", Report("1", "other", "", {"serve db": ""}, False, ()).encode())
    last_table = []
    for _ in range(10):
        model = random_model(chance)
        apply(site, model)
        allowed = model.allowed()
        assert passing(lambda twin, command: may_call(gate, twin, command)) == allowed, model
        assert passing(gate.allows) == allowed, model

        last_table = model.table or last_table
        continuing = allowed | replace(model, table=last_table).allowed()
        assert passing(gate.policy.may_continue) == continuing, model
        assert not any(twin in gate.outsiders for twin, _ in continuing), model

        after_joining = passing(replace(model, shops=OWN_SITES).is_granted) - passing(model.is_denied)
        assert passing(gate.policy.is_undecided) - allowed == after_joining - allowed, model
