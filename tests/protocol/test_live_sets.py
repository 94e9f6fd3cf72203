"""Sets whose members change."""

from rmb_peer.protocol.live_sets import LiveSet, TwinSet, listed


def test_a_union_follows_its_live_sets_and_keeps_its_identity():
    members = {7, 9}
    twins = TwinSet(frozenset([9]), frozenset([LiveSet("@shops", lambda: members), LiveSet("@unknown")]))
    before = hash(twins)
    members.add(8)
    assert (sorted(twins), 8 in twins, 6 in twins) == ([7, 8, 9], True, False)
    assert (hash(twins), listed(twins)) == (before, [9, "@shops", "@unknown"])
