"""Partners' sites in the settings of a gateway and of a bridge, with a view that the tests fill."""

import pytest

from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.transports.admission import Admission
from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.guests import REJECTED_MAX, Guests
from rmb_peer.endpoint.policy import NOBODY
from rmb_peer.protocol.directory.facts import Membership
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.name_pins import NamePin, StoredName
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.configuration.reloads import Reloads
from tests.gateway.test_network_groups import OWN, REGISTRY, config
from tests.support.endpoints import lone_gate
from tests.support.gateway_parts import new_rules
from tests.support.guests import ACME, INITECH, PartnerView, export, guest

SHOP, WAREHOUSE, DEPOT, OTHER = TWINS = 7, 21, 22, 31
GUESTS = guest(WAREHOUSE, "warehouse"), guest(DEPOT, "depot"), guest(OTHER, "warehouse", INITECH)


class Site:
    def __init__(self, **settings):
        self.view, self.reloads = PartnerView(OWN), Reloads(config(**settings), "gateway")
        self.names = names = SiteNames(MemoryRegistry(), {"alias": WAREHOUSE})
        self.gate = lone_gate(NOBODY, Guests(self.view, OWN))
        self.rules = new_rules(self.reloads, lambda: names)
        self.rules.groups.attach(self.view)
        self.rules.enforce_at(self.gate, OWN)
        self.view.tell(*GUESTS, Membership(WAREHOUSE, "shops"), Membership(SHOP, "shops"))
        # Every holder of a name counts as accepted here. test_rule_holders.py tests the pins.
        names.changes.is_accepted = lambda name, twin: True
        self.rules.groups.accept_by(names.changes)

    def allowed(self, command="stock.count"):
        allowed = [twin for twin in TWINS if self.rules.permits(twin, command)]
        assert all(self.gate.policy.admits_guest(twin, command) == (twin in allowed) for twin in TWINS[1:])
        return allowed

    def problems(self):
        return [f"{problem.cause}: {problem.remedy}" for problem in self.rules.problems()]


@pytest.mark.parametrize("allow", [None, ["*:*"], ["7,21:*"], ["7,alias:*"], ["@shops:*"]])
def test_only_a_full_name_allows_a_guest(allow):
    site = Site(allow=allow)
    assert site.allowed() == site.allowed("rmb.commands") == [SHOP]
    assert [twin for twin in TWINS if twin not in site.gate.outsiders] == [SHOP]


@pytest.mark.parametrize(
    ("settings", "allowed"),
    [
        ({"allow": ["warehouse@acme:stock.*"]}, [SHOP, WAREHOUSE]),
        ({"allow": ["warehouse@acme:vm.*"]}, [SHOP]),
        ({"allow": ["*@acme:*"]}, [SHOP, WAREHOUSE, DEPOT]),
        ({"allow": ["8,depot@acme:*"]}, [DEPOT]),
        ({"allow": ["*,depot@acme:*"]}, [SHOP, DEPOT]),
        ({"allow": ["buyers:*"], "group": ["buyers=depot@acme,*@initech"]}, [SHOP, DEPOT, OTHER]),
        ({"allow": ["*@acme:*"], "deny": ["depot@acme:stock.*"]}, [SHOP, WAREHOUSE]),
        ({"allow": ["*@acme:*"], "deny": ["22:*"]}, [SHOP, WAREHOUSE]),
        ({"allow": ["*@acme:*"], "deny": ["*:stock.*"]}, []),
        ({"allow": ["*@acme,*@initech:*"], "deny": ["renamed@acme:*"]}, [SHOP, OTHER]),
        ({"allow": ["*@acme:*"], "deny": ["*@acne:*"]}, [SHOP]),
    ],
)
def test_rules_for_guests(settings, allowed):
    assert Site(**settings).allowed() == allowed


def test_a_rule_follows_the_name_to_an_accepted_holder():
    site = Site(allow=["warehouse@acme:*"])
    site.view.tell(guest(WAREHOUSE, "old"), guest(DEPOT, "warehouse"))
    assert site.allowed() == [SHOP, DEPOT]


def test_a_renamed_guest_keeps_its_rule_until_another_has_the_name():
    site = Site(allow=["warehouse@acme:*"])
    site.view.tell(guest(WAREHOUSE, "store")._replace(former=("warehouse",)))
    assert (site.allowed(), "which is now store@acme" in site.problems()[0]) == ([SHOP, WAREHOUSE], True)
    site.view.tell(guest(DEPOT, "warehouse"))
    assert (site.allowed(), site.problems()) == ([SHOP, DEPOT], [])


def test_rules_follow_the_directory_and_reloads_and_warn_of_what_is_missing():
    site = Site(allow=["warehouse@acme,*@acne,shop@acme:*"])
    digest = site.rules.digest()
    assert [text.split(", but ")[1].split(":")[0] for text in site.problems()] == [
        "the network has no partner acne",
        "acme shares no such site",
    ]
    site.view.tell(guest(WAREHOUSE, "warehouse", is_shared=False))
    assert site.allowed() == [SHOP]
    site.reloads.reload(lambda: config(allow=["*@acme:*"]))
    assert (site.allowed(), site.problems(), site.rules.digest() == digest) == ([SHOP, DEPOT], [], False)
    site.view.tell(export(OWN, is_shared=False))
    assert "rmb-relay partner share acme 1" in site.problems()[0]
    site.view.tell(ACME._replace(is_active=False))
    assert (site.allowed(), "has ended" in site.problems()[0]) == ([SHOP], True)


def test_the_operator_is_told_which_rule_would_allow_a_call():
    site = Site(deny=["*@initech:*"])
    for twin, command in ((WAREHOUSE, "stock.count"), (DEPOT, 'a,*"\x1b'), (OTHER, "stock.count")):
        site.gate.guests.rejection(twin, command)
    assert [text.split('"')[1] for text in site.problems()] == ["warehouse@acme:stock.count", "depot@acme:COMMAND"]
    site.reloads.reload(lambda: config(allow=["*@acme:*"]))
    assert site.problems() == []
    for number in range(100):
        site.gate.guests.rejection(OTHER, f"stock.{number}")
    assert len(site.problems()) == REJECTED_MAX


def test_a_probe_of_a_partners_gateway_is_no_problem():
    site = Site(allow=["*@acme:stock.*"])
    site.gate.guests.rejection(WAREHOUSE, "rmb.version")
    assert site.problems() == []


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"registry": "relay:", "allow": ["warehouse@acme:*"]}, "only a named network has partners"),
        ({"registry": "relay:", "topic_members": ["news=1,*@acme"]}, "only a named network has partners"),
        ({"allow": ["*@*:*"]}, "not a twin id"),
        ({"topic_members": ["news=*@acme"]}, "also list those that take part"),
        ({"topic_members": ["news=1,*@acme", "news=depot@initech"]}, "one topic for each partner"),
    ],
)
def test_invalid_settings(settings, text):
    with pytest.raises(BadRequest, match=text):
        config(**settings)


def test_a_member_list_allows_the_commands_of_topics_and_changes_no_other_rule():
    site = Site(topic_members=["news=1,depot@acme"], topic_peers="warehouse@acme")
    assert (site.allowed(), site.allowed("rmb.topic"), site.allowed("rmb.topic.data")) == ([SHOP], *[[SHOP, DEPOT]] * 2)
    assert site.rules.topic_peers() == [WAREHOUSE]


class Bridge:
    def __init__(self, folder, lines, rules=""):
        (file := folder / "bridge.toml").write_text(
            f"registry = '{REGISTRY}'\n{rules}\n[[bridge.publish.subjects]]\nsubject = 'a.>'\nstream = 'A'\n{lines}"
        )
        self.settings = BridgeFile(file).named.outline()[0]
        self.view, self.admission, live = PartnerView(OWN), Admission(lambda: self.settings), self.settings.rules.live
        self.gate = lone_gate(NOBODY, Guests(self.view, OWN))
        self.gate.enforce(self.admission.policy(OWN, lambda request: None, self.gate.outsiders.is_awaited))
        self.admission.use_guests(self.gate.guests)
        live.use(self.settings.rules.groups)
        live.attach(self.view)
        live.on_change = self.admission.regroup
        self.view.tell(*GUESTS, Membership(WAREHOUSE, "shops"), Membership(SHOP, "shops"))


@pytest.mark.parametrize(
    ("lines", "rules", "readers"),
    [
        ("readers = '*'", "allow = ['*@acme:*']", [SHOP]),
        ("readers = [7, 21]", "", [SHOP]),
        ("readers = '@shops'", "", [SHOP]),
        ("readers = 'warehouse@acme'", "", [WAREHOUSE]),
        ("readers = 'warehouse@acme'\ndurable = true", "", [WAREHOUSE]),
        ("readers = ['*', '*@acme']", "", [SHOP, WAREHOUSE, DEPOT]),
        ("readers = ['*', '*@acme']", "deny = ['depot@acme:*']", [SHOP, WAREHOUSE]),
        ("readers = ['*', '*@acme']", "allow = ['8:vm.*', 'depot@acme:bridge.*']", [SHOP, DEPOT]),
    ],
)
def test_the_readers_of_a_bridge(tmp_path, lines, rules, readers):
    bridge = Bridge(tmp_path, lines, rules)
    assert [twin for twin in TWINS if not bridge.admission.excludes(twin)] == readers
    assert not bridge.gate.policy.admits_guest(OTHER, "bridge.author")


@pytest.mark.parametrize("readers", ["'*@acme'", "['*', 'warehouse@acme']"])
def test_a_durable_publication_needs_a_fixed_list(tmp_path, readers):
    with pytest.raises(BadSetting, match="list of"):
        Bridge(tmp_path, f"readers = {readers}\ndurable = true")


@pytest.mark.parametrize("fact", [guest(DEPOT, "depot", is_shared=False), export(OWN, is_shared=False), None])
def test_a_waiting_read_of_a_guest_gets_no_data_after_a_change(tmp_path, fact):
    bridge = Bridge(tmp_path, "readers = ['*', '*@acme']")
    admission = bridge.admission
    with admission.unless_regrouped(DEPOT):
        bridge.view.tell(guest(DEPOT, "depot", record=2), export(SHOP))
    with admission.unless_regrouped(SHOP), pytest.raises(ErrorAnswer), admission.unless_regrouped(DEPOT):
        bridge.view.tell(fact) if fact else admission.recheck_guests()


def pin(site, name, twin):
    site.names._note(name, StoredName(NamePin(twin, b""), used_for=frozenset([twin])))


def test_a_name_that_is_pinned_to_another_twin_allows_nobody_until_it_is_accepted():
    site = Site(allow=["warehouse@acme:*"], topic_members=["news=7,warehouse@acme"])
    pin(site, "warehouse@acme", 20)
    assert site.allowed() == [SHOP]
    assert site.gate.policy.advise(WAREHOUSE, "warehouse@acme", "stock.count") is None
    assert not site.rules.groups.set_of("warehouse@acme").has(WAREHOUSE)
    site.names.changes.follows = True
    assert site.allowed() == [SHOP, WAREHOUSE]
    site.names.changes.follows = False
    pin(site, "warehouse@acme", WAREHOUSE)
    assert site.allowed() == [SHOP, WAREHOUSE]


def test_a_name_that_is_pinned_to_another_twin_still_denies_its_new_holder():
    site = Site(allow=["*@acme:*"], deny=["warehouse@acme:*"])
    pin(site, "warehouse@acme", 20)
    assert site.allowed() == [SHOP, DEPOT]


def test_a_guests_command_cannot_put_a_shell_command_into_the_remedy():
    advice = Site(allow=[]).gate.policy.advise(WAREHOUSE, "warehouse@acme", "a`rmb-peer dead purge --all`")
    assert advice == 'to allow it, add "warehouse@acme:COMMAND" to `allow`'
