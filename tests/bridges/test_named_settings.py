"""Site names in a bridge's `twin`, `readers` and `also-ask`."""

import pytest

from rmb_peer.bridges import toml_settings
from rmb_peer.bridges.fields import BadSetting
from rmb_peer.bridges.named_settings import with_ids

ENTRY = {"subject": "plant.>", "stream": "PLANT"}


def read(kind, **entry):
    table = with_ids({kind: {"subjects": [ENTRY | entry]}}, {"lisbon": 7, "ghent": 8}.get)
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
