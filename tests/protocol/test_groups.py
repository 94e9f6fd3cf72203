"""What a word means where a twin may stand."""

import pytest

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.groups import Groups
from rmb_peer.protocol.live_sets import LiveSet


def test_groups_nest_in_any_order_and_to_any_depth():
    groups = Groups(["staff=@ops,lisbon,7", "ops=7,Night_shift", "Night_shift=porto", "empty="])
    assert groups.expand(["staff", 9, "empty", "@ops"], "here") == (7, "porto", "lisbon", 9)
    assert Groups([*(f"g{n}=g{n + 1}" for n in range(1500)), "g1500=7"]).expand(["g0"], "here") == (7,)


@pytest.mark.parametrize(
    ("definitions", "words"),
    [
        (["ops=ops,7"], "ops contains ops"),
        (["a=b", "b=@c", "c=a"], "a contains b contains c contains a"),
        (["ops=@opps"], "there is no group '@opps'; known are ops$"),
        (["ops=0"], "'0' is not a twin id"),
        (["ops=@7"], "'@7' is not a twin id"),
        (["@ops=7"], "expected NAME=TWINS"),
    ],
)
def test_invalid_groups_are_rejected(definitions, words):
    with pytest.raises(BadRequest, match=words):
        Groups(definitions)


@pytest.mark.parametrize(("word", "hint"), [("@Shops", "did you mean @shops"), ("@_", "rmb-peer peers")])
def test_an_error_does_not_deny_the_groups_of_a_network(word, hint):
    with pytest.raises(BadRequest, match=hint) as caught:
        Groups(live=LiveSet).members([word], "dst")
    assert "none" not in str(caught.value)


def test_a_site_name_may_resemble_a_group():
    groups = Groups(["ops=7", "Night_shift=8"])
    found = [groups.resembling(name) for name in ("osp", "opps", "night-shift", "porto", "lisbon")]
    assert found == ["ops", "ops", "Night_shift", None, None]
