"""A network's groups in the settings of a gateway and of a bridge, with a view that the tests fill."""

from dataclasses import replace

import pytest

from relay.network.directory_routes import CHANNELS_MAX
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.transports.admission import Admission
from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.outsiders import BURST
from rmb_peer.endpoint.policy import NOBODY
from rmb_peer.gateway.configuration import live_rules
from rmb_peer.gateway.configuration.config import config_of
from rmb_peer.gateway.configuration.live_rules import PEERS_PER_GROUP
from rmb_peer.protocol.directory.facts import Membership, Removal
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.groups import LIVE_SETS_MAX
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.configuration.reloads import Reloads
from tests.support.directory import NETWORK, entry, key_of
from tests.support.endpoints import lone_gate
from tests.support.gateway_parts import new_rules
from tests.support.network_views import LoneView

REGISTRY = f"network:{NETWORK.account.hex()}"
OWN = 1


class Feed:
    def __init__(self):
        self.view, self.sequence = LoneView(), 0

    def tell(self, *facts):
        self.sequence += 1
        self.view.merge([entry(fact, self.sequence) for fact in facts], self.view.channels)


class Site(Feed):
    def __init__(self, **settings):
        super().__init__()
        names = SiteNames(MemoryRegistry(), {})
        self.blocks, self.reloads = [], Reloads(config(**settings), "gateway")
        self.gate = lone_gate(NOBODY, block=self.blocks.append)
        self.rules = new_rules(self.reloads, lambda: names)
        self.rules.groups.attach(self.view)
        self.rules.enforce_at(self.gate, OWN)

    def allowed(self, command="stock.count"):
        return [twin for twin in (7, 8, 9) if self.gate.allows(twin, command)]

    def problems(self):
        return [text for text, _ in self.rules.groups.problems()]


def config(**settings):
    return config_of([("test", {"registry": REGISTRY} | settings)])


def test_rules_follow_the_members_of_a_group():
    site = Site(allow=["staff:stock.*"], deny=["@trial:stock.set"], group=["staff=9,@shops"])
    assert site.view.groups == {"shops", "trial"}
    site.tell(Membership(7, "shops"), Membership(8, "shops"), Membership(8, "trial"))
    assert (site.allowed(), site.allowed("stock.set"), site.problems()) == ([7, 8, 9], [7, 9], [])
    site.tell(Membership(7, "shops", False))
    assert site.allowed() == [8, 9]


def test_a_group_that_is_not_loaded_allows_nobody_and_denies_everybody():
    site = Site(allow=["@shops:stock.*", "9:*"], deny=["@trial:stock.set"])
    assert (site.allowed(), site.allowed("stock.set")) == ([9], [])
    assert ["has not been loaded" in text for text in site.problems()] == [True, True]
    assert 7 not in site.gate.outsiders


def test_a_bare_word_is_a_site_name_and_other_sites_have_no_such_groups():
    assert config(allow=["shops:*"]).site_names() == {"shops"}
    assert not Site(allow=["shops:*"]).view.groups
    for settings in ({"registry": "relay:", "allow": ["@shops:*"]}, {"allow": ["@Shops:*"]}):
        with pytest.raises(BadRequest, match="there is no group"):
            config(**settings)
    with pytest.raises(BadRequest, match="rmb-relay invite --address"):
        config(registry="relay:", allow=["@shops:*"])
    with pytest.raises(BadRequest, match="legacy-twins: needs a fixed list"):
        config(legacy_twins="@shops")


def test_the_number_of_groups_is_limited_for_all_settings_together():
    allow = [f"@group-{number}:*" for number in range(LIVE_SETS_MAX)]
    assert len(Site(allow=[*allow, "@own:*"], group=["own=9"]).view.channels) == CHANNELS_MAX
    for more in ({"topic_peers": "@shops"}, {"topic_members": ["news=@shops"]}, {"deny": ["@shops:*"]}):
        with pytest.raises(BadRequest, match="at most 99"):
            config(allow=allow, **more)


def test_a_reload_follows_other_groups():
    site = Site(allow=["@shops:*"])
    site.tell(Membership(7, "shops"))
    site.reloads.reload(lambda: config(allow=["@trial:*"]))
    assert (site.view.groups, site.allowed()) == ({"trial"}, [])
    site.tell(Membership(8, "trial"))
    assert site.allowed() == [8]


def test_a_hidden_group_and_an_empty_one_are_reported():
    site = Site(allow=["@shops,@own,@shosp:*"], group=["shops=9", "own=9"])
    site.tell(Membership(7, "shops"))
    assert site.allowed() == [9]
    empty, hidden = site.problems()
    assert ("@shosp has no members" in empty, "@shops means the local group" in hidden) == (True, True)
    site.tell(Membership(8, "shosp"))
    assert site.problems() == [hidden]
    site.tell(Removal(8, (key_of(8),)))
    assert site.problems() == [empty, hidden]


def test_joining_lifts_a_block():
    site = Site(allow=["@shops:*"])
    site.tell()
    for _ in range(BURST + 1):
        site.gate.outsiders.charge(7, 0)
    site.tell(Membership(7, "shops"))
    assert [block.seconds > 0 for block in site.blocks] == [True, False]


def test_a_denial_is_undecided_until_the_group_is_loaded_and_for_a_while_after(monkeypatch):
    site = Site(allow=["@shops:stock.*"], deny=["8:*"])
    monkeypatch.setattr(live_rules, "JOINING_S", 0)
    asked = [(7, "stock.count"), (7, None), (7, "other"), (8, "stock.count"), (8, None)]
    assert [site.gate.policy.is_undecided(*one) for one in asked] == [True, True, False, False, False]
    site.tell()
    assert not any(site.gate.policy.is_undecided(*one) for one in asked)
    monkeypatch.setattr(live_rules, "JOINING_S", 1e6)
    assert [site.gate.policy.is_undecided(*one) for one in asked] == [True, True, False, False, False]


def test_topics_follow_a_group_and_contact_a_few_of_it():
    site = Site(topic_members=["news=9,@shops"], topic_peers="9,@shops")
    closed = site.rules.closed_topics
    assert ([closed.lists(closed.id_of("news"), twin) for twin in (10, 9)], site.rules.topic_peers()) == (
        [False, True],
        [9],
    )
    site.tell(*(Membership(twin, "shops") for twin in range(10, 30)))
    assert set(closed.members_of(closed.id_of("news"))) == set(range(9, 30))
    _, left, removed, *kept = site.rules.topic_peers()
    site.tell(Membership(left, "shops", False), Removal(removed, (key_of(removed),)))
    peers = site.rules.topic_peers()
    assert (len(peers), peers[1:-2], {left, removed} & set(peers)) == (1 + PEERS_PER_GROUP, kept, set())
    assert not closed.lists(closed.id_of("news"), left)


def test_the_digest_depends_on_the_group_and_not_on_its_members():
    first, second, other = (Site(allow=[f"@{name}:*"]) for name in ("shops", "shops", "trial"))
    first.tell(Membership(7, "shops"))
    assert first.rules.digest() == second.rules.digest() != other.rules.digest()
    assert Site(topic_members=["a=@shops"]).rules.digest() != Site(topic_members=["a=@trial"]).rules.digest()


def bridge(tmp_path, kind, lines):
    (file := tmp_path / "bridge.toml").write_text(
        f"registry = '{REGISTRY}'\ndeny = ['@trial:*']\n"
        f"[[bridge.{kind}.subjects]]\nsubject = 'a'\nstream = 'A'\n{lines}"
    )
    return BridgeFile(file).named.read()


def test_a_bridges_readers_follow_a_group(tmp_path):
    settings, feed = bridge(tmp_path, "publish", "readers = ['@shops', 9]"), Feed()
    admission, live = Admission(lambda: settings), settings.rules.live
    live.use(settings.rules.groups)
    live.attach(feed.view)
    live.on_change = admission.regroup
    assert all(map(admission.excludes, (7, 8, 9)))
    feed.tell(Membership(7, "shops"), Membership(8, "shops"), Membership(8, "trial"))
    assert list(map(admission.excludes, (7, 8, 9))) == [False, True, False]
    with admission.unless_regrouped(9), pytest.raises(ErrorAnswer), admission.unless_regrouped(7):
        feed.tell(Membership(7, "shops", False))
    assert admission.excludes(7)
    other = replace(settings, publish=bridge(tmp_path, "publish", "readers = ['@trial', 9]").publish)
    assert settings.canonical_access() != other.canonical_access()


@pytest.mark.parametrize(
    ("kind", "lines"),
    [
        ("publish", "readers = '@shops'\ndurable = true"),
        ("subscribe", "twin = '@shops'"),
        ("subscribe", "twin = 7\nalso-ask = '@shops'"),
    ],
)
def test_a_bridge_rejects_a_group_where_it_needs_a_fixed_list(tmp_path, kind, lines):
    with pytest.raises(BadSetting, match="needs a fixed list of sites, but @shops"):
        bridge(tmp_path, kind, lines)
