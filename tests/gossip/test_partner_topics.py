"""Who of a partner may take part in a topic, and what it gets to see."""

import pytest

from rmb_peer.gateway.access_control.access import topic_twins
from rmb_peer.gossip.closed_topics import ClosedTopics
from rmb_peer.gossip.core import messages as m
from rmb_peer.gossip.core.publication import topic_id
from rmb_peer.gossip.partner_topics import TopicBorder
from rmb_peer.protocol.groups import Groups
from rmb_peer.registry.live_groups import groups_without_pins
from tests.support.guests import INITECH, PartnerView, export, guest

ME, SHARED, PRIVATE, WAREHOUSE, OTHER = 1, 2, 3, 21, 31
NEWS = topic_id("news")


def closed_by(*lists):
    view, live = PartnerView(ME), groups_without_pins()
    view.tell(export(SHARED), guest(WAREHOUSE, "warehouse"), guest(OTHER, "depot", INITECH))
    live.attach(view)
    closed = ClosedTopics((), topic_twins(lists, Groups(live=live.set_of), lambda name: None))
    closed.guard_by(TopicBorder(view.directory, ME))
    return closed


@pytest.mark.parametrize(
    ("lists", "members", "reason"),
    [
        ([], [SHARED, PRIVATE], "does not name warehouse@acme"),
        (["news=2,21"], [SHARED], "does not name warehouse@acme"),
        (["news=2,warehouse@acme"], [SHARED, WAREHOUSE], None),
        (["news=2,31,*@acme"], [SHARED, WAREHOUSE], None),
        (["news=2,3,*@acme"], [SHARED, PRIVATE], "site 3, is not shared with acme"),
    ],
)
def test_a_guest_takes_part_only_if_it_is_named_and_all_members_are_shared(lists, members, reason):
    closed = closed_by(*lists)
    assert [twin for twin in (SHARED, PRIVATE, WAREHOUSE, OTHER) if closed.lists(NEWS, twin)] == members
    assert reason is None or reason in closed.why_not_guest(NEWS, WAREHOUSE)


def bodies_about(twin):
    stamp, node, held = m.Stamp(twin, 0, 0), m.PeerInfo(twin), m.Held(twin, 0, 0, 0)
    return [
        *(m.Gossip(stamp, b"", 0), m.Graft(stamp, 0), m.NotHeld(stamp), m.IHave((m.Announcement(stamp, 0),))),
        *(m.ForwardJoin(node, 0), m.Shuffle(twin, (), 0), m.Shuffle(ME, (node,), 0), m.ShuffleReply((node,))),
        *(m.Digest((held,)), m.Summary((held,)), m.Fetch((m.Wanted(twin, 0, 0, 0),))),
    ]


@pytest.mark.parametrize(("twin", "is_shown"), [(SHARED, True), (WAREHOUSE, True), (PRIVATE, False), (OTHER, False)])
def test_a_guest_sees_only_shared_sites_and_its_own(twin, is_shown):
    closed = closed_by("news=2,*@acme")
    for body in bodies_about(twin):
        message = m.Message(NEWS, body)
        assert closed.visible_to(SHARED, message) is message
        visible = closed.visible_to(WAREHOUSE, message)
        assert visible == message if is_shown else visible is None or f"={twin}" not in repr(visible.body)
