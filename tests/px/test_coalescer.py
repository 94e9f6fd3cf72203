"""What a leader holds back while one message follows the other, and for how long."""

import pytest

from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.entries import Batch, Submission
from rmb_peer.px.core.messages import Accept, Accepted, AskMark, Decided, Submit, TakeOver
from rmb_peer.px.transport.coalescer import ENTRIES_MAX, ENTRY_BYTES_MAX, SOON_S, Coalescer
from tests.support.waiting import until

BALLOT = Ballot(1, "leader")


def proposal(slot, data=b"", ballot=BALLOT):
    return Accept(ballot, slot, (Batch((Submission(b"client", slot, (data,), "leader"),), 0),), slot - 1)


class Leader:
    """Has had slot 1 chosen with the vote of b; c was late."""

    def __init__(self):
        self.now_s, self.got = 0.0, {"b": [], "c": []}
        self.gathering = Coalescer(lambda member, message: self.got[member].append(message), lambda: self.now_s)
        self.agree(1)
        assert self.take() == ([proposal(1), Decided(BALLOT, 1)],) * 2

    def tell(self, message):
        for member in self.got:
            self.gathering.send(member, message)

    def decide(self, slot, voter):
        self.gathering.heard(voter, Accepted(BALLOT, slot, slot))
        self.tell(Decided(BALLOT, slot))

    def agree(self, *slots):
        for slot in slots:
            self.tell(proposal(slot))
            self.decide(slot, "b")

    def take(self):
        got, self.got = self.got, {"b": [], "c": []}
        return got["b"], got["c"]


async def test_who_is_not_needed_gets_everything_together():
    leader = Leader()
    leader.agree(2, 3)
    assert leader.take() == ([proposal(2), proposal(3)], [])
    await until(lambda: leader.got["c"])
    both = Accept(BALLOT, 2, proposal(2).entries + proposal(3).entries, 1)
    assert leader.take() == ([Decided(BALLOT, 3)], [both, Decided(BALLOT, 3)])


async def test_a_message_after_a_pause_goes_to_all_at_once():
    leader = Leader()
    leader.now_s += 2 * SOON_S
    leader.agree(2)
    assert leader.take() == ([proposal(2), Decided(BALLOT, 2)],) * 2


async def test_a_silent_voter_is_waited_for_once():
    leader = Leader()
    leader.tell(proposal(2))
    await until(lambda: proposal(2) in leader.got["c"])
    leader.decide(2, "c")
    leader.take()
    leader.tell(proposal(3))
    assert leader.take() == ([], [proposal(3)])


@pytest.mark.parametrize("question", [Submit(()), AskMark(1)])
async def test_a_member_whose_clients_wait_hears_at_once(question):
    leader = Leader()
    leader.agree(2)
    leader.gathering.heard("c", question)
    leader.agree(3)
    assert leader.got["c"] == [proposal(2), Decided(BALLOT, 2), proposal(3), Decided(BALLOT, 3)]


@pytest.mark.parametrize(
    "other",
    [
        proposal(2),
        proposal(4),
        proposal(3, ballot=Ballot(2, "leader")),
        proposal(3, bytes(ENTRY_BYTES_MAX)),
        TakeOver(),
    ],
)
async def test_what_does_not_continue_the_row_is_never_joined_to_it(other):
    """An entry in another slot, or under another ballot, would break the agreement."""
    leader = Leader()
    leader.agree(2)
    leader.tell(other)
    assert [message for message in leader.got["c"] if type(message) is not Decided] == [proposal(2), other]


async def test_no_more_is_held_than_a_member_accepts_at_once():
    leader = Leader()
    leader.agree(*range(2, ENTRIES_MAX + 3))
    assert len(leader.got["c"][0].entries) == ENTRIES_MAX


async def test_a_leader_that_hands_over_holds_nothing_back():
    """Its proposals would be refused a moment later."""
    leader = Leader()
    leader.agree(2)
    leader.gathering.send("b", TakeOver())
    assert leader.got["c"] == [proposal(2), Decided(BALLOT, 2)]
