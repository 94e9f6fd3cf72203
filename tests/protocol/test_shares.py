"""The sites 2 and 3 of one partner use one share of each quota; another partner's site and an own site do not."""

import pytest

from rmb_peer.connections.core import limits
from rmb_peer.connections.core.budget import PeerBudget, Usage
from rmb_peer.endpoint.guests import Guests
from rmb_peer.endpoint.in_flight_limit import InFlightLimit
from rmb_peer.endpoint.outsiders import BURST
from rmb_peer.endpoint.policy import ALL_OWN_SITES
from rmb_peer.gateway.cancellation import cancel_marks
from rmb_peer.gateway.receiving.dead_letter_quota import DeadLetterQuota
from rmb_peer.gossip.quota import Quota
from rmb_peer.queues.dead.dead_letters import DeadLetterLimits
from rmb_peer.queues.received.formats import name_of
from rmb_peer.registry.cached import NOT_CACHED
from rmb_peer.registry.lookup_queue import LookupQueue
from tests.support.endpoints import lone_gate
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
    (marks := cancel_marks.CancelMarks(share)).add(name_of("2", "a"), 9, 0)
    assert (marks.add(name_of(str(twin), "b"), 9, 0) == []) == has_room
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
    PeerBudget(total, shared).add(unread=int(limits.WITH_RESERVE * limits.PEER_BYTES))
    assert PeerBudget(total, shared).window_bytes(0) == limits.WINDOW_BYTES_MIN < PeerBudget(total).window_bytes(0)


def test_unacknowledged_bytes_of_a_partner_leave_room_for_own_sites():
    total, shared = Usage(), Usage()
    for budget in [PeerBudget(total, shared) for _ in range(100)]:
        assert budget.may_send  # only its own acknowledgements wake a site's connections
        while budget.may_send:
            budget.add(unacknowledged=budget.part_bytes)
    (own := PeerBudget(total)).add(unacknowledged=limits.PATH_BYTES_MIN)
    assert own.may_send


@pytest.fixture
def guests():
    (view := PartnerView(OWN)).tell(guest(2, "a"), guest(3, None), guest(4, "a", INITECH))
    return Guests(view, OWN)


def test_a_partner_has_one_flood_budget(guests):
    blocks = []
    outsiders = lone_gate(ALL_OWN_SITES, guests, block=blocks.append).outsiders
    assert all(outsiders.charge(2, 0) for _ in range(BURST))
    assert [outsiders.charge(twin, 0) for twin in (3, 4, 5)] == [False, True, True]
    assert [block.twin for block in blocks] == [3]
    outsiders.pardon(3)
    assert outsiders.charge(3, 0)


@pytest.mark.parametrize("limit", [{"items_max": 8}, {"bytes_max": 80}])
async def test_a_partner_fills_only_half_of_the_lookup_queue(guests, limit):
    class Uncached:
        def peek(self, twin):
            return NOT_CACHED

        async def get(self, twin):
            return None

    lookups, released = [], []
    queue = LookupQueue(Uncached(), lambda twin, _: released.append(twin), lookups.append, share=guests.share, **limit)
    for _ in range(2):  # the share is free again after the lookups
        released.clear()
        for twin in (2, 2, 2, 2, 3, 4, 5):
            queue.submit(twin, twin, 10)
        rejected = released.copy()
        while lookups:
            await lookups.pop()
        assert rejected == [3]
