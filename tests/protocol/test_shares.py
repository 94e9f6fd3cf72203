"""The sites 2 and 3 of one partner use one share of each quota; another partner's site and an own site do not."""

import pytest

from rmb_peer.connections.core import limits
from rmb_peer.connections.core.budget import PeerBudget, Usage
from rmb_peer.endpoint.guests import Guests
from rmb_peer.endpoint.in_flight_limit import InFlightLimit
from rmb_peer.gateway import cancel_marks
from rmb_peer.gateway.dead_letter_quota import DeadLetterQuota
from rmb_peer.gossip.quota import Quota
from rmb_peer.queues.cancel_search import mark_of
from rmb_peer.queues.dead_letters import DeadLetterLimits
from tests.support.guests import INITECH, OWN, PartnerView, guest


@pytest.mark.parametrize(("twin", "has_room"), [(3, False), (4, True), (5, True)])
def test_a_used_share_affects_only_the_same_partner(twin, has_room, monkeypatch):
    monkeypatch.setattr(cancel_marks, "MARKS_PER_TWIN_MAX", 1)
    (view := PartnerView(OWN)).tell(guest(2, "a"), guest(3, None), guest(4, "a", INITECH))
    share = Guests(view, OWN).share
    (in_flight := InFlightLimit(100, 100, share)).enter(100, sender=2)
    assert in_flight.enter(1, sender=twin) == has_room
    (letters := DeadLetterQuota(DeadLetterLimits(), lambda: 0, share=share)).take(2, 2**40)
    assert letters.take(twin, 1) == has_room
    (marks := cancel_marks.CancelMarks(share)).add(mark_of("2", "a"), 9, 0)
    assert (marks.add(mark_of(str(twin), "b"), 9, 0) == []) == has_room
    (topics := Quota(10_000, bool, share)).add("news", 2, 10_000)
    assert topics.has_capacity("news", twin) == has_room


def test_a_sender_that_turns_out_to_be_a_guest_frees_what_it_has_used():
    limit = InFlightLimit(100, 100, Guests(view := PartnerView(OWN), OWN).share)
    view.tell(guest(3, "b"))
    assert limit.enter(1, sender=2) and limit.enter(100, sender=3)
    view.tell(guest(2, "a"))
    limit.leave(1, sender=2)
    assert not limit.enter(1, sender=2)


def test_unread_bytes_of_one_site_close_the_windows_of_the_other():
    total, shared = Usage(), Usage()
    PeerBudget(total, shared).add(unread=limits.PEER_BYTES)
    assert PeerBudget(total, shared).window_bytes(0) == limits.WINDOW_BYTES_MIN < PeerBudget(total).window_bytes(0)
