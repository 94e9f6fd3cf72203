"""Site names in a bridge's `twin`, `readers` and `also-ask`."""

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.named_settings import with_ids
from rmb_peer.commands.check_config import check_bridge
from rmb_peer.protocol.groups import Groups

ENTRY = {"subject": "plant.>", "stream": "PLANT"}


def read(kind, **entry):
    ids, groups = {"lisbon": 7, "ghent": 8, "ops": 66}, Groups(["ops=2,ghent", "Hub=lisbon"])
    table = with_ids({kind: {"subjects": [ENTRY | entry]}}, ids.get, groups=groups, earlier_id={"faro": 5}.get)
    (made,) = getattr(toml_settings.read({"bridge": table}), kind)
    return made


def test_names_become_ids_and_unresolved_ones_allow_nobody():
    made = read("subscribe", twin="lisbon", also_ask="ghent, 9, nobody", readers=["nobody", "ghent", 3])
    assert (made.twin, made.also, made.readers) == (7, (8, 9), {3, 8})
    assert read("publish", readers="nobody").readers == frozenset()


@pytest.mark.parametrize(
    ("kind", "entry"), [("subscribe", {"twin": "nobody"}), ("publish", {"readers": [7, "nobody"], "durable": True})]
)
def test_a_name_whose_absence_would_lose_messages_is_required(kind, entry):
    with pytest.raises(BadSetting, match="cannot resolve the site name nobody"):
        read(kind, **entry)


def test_a_group_stands_for_its_members_and_never_for_a_site():
    made = read("subscribe", twin="Hub", also_ask="@ops 9", readers=["ops"])
    assert (made.twin, made.also, made.readers) == (7, (2, 8, 9), {2, 8})
    with pytest.raises(BadSetting, match="expected one twin, but the group ops has 2"):
        read("subscribe", twin="ops")
    with pytest.raises(BadSetting, match="readers: there is no group '@opps'"):
        read("publish", readers=["@opps"])


def test_an_error_shows_the_name_before_it_is_resolved(tmp_path):
    entry = "[[bridge.subscribe.subjects]]\nsubject = 'a'\nstream = 'A'\ntwin = '{}'\n"
    (file := tmp_path / "bridge.toml").write_text("".join(map(entry.format, ("faro", "lisbon", "lisbon"))))
    with pytest.raises(BadSetting, match="a of lisbon is subscribed 2 times"):
        check_bridge(file)


def test_only_a_required_name_keeps_its_earlier_twin_during_a_conflict():
    made = read("subscribe", twin="faro", readers=["faro"])
    assert (made.twin, made.readers) == (5, frozenset())
