"""What local programs are told, in a cluster of one."""

from rmb_peer.px.core import events as ev
from rmb_peer.px.core import submissions
from rmb_peer.px.core.entries import Submission
from rmb_peer.px.core.member import Member


def of_x(seq: int, *data: bytes) -> Submission:
    return Submission(b"x", seq, data, "a#1")


class Alone:
    """A member without others, whose disk is at once ready."""

    def __init__(self) -> None:
        self.member = Member("a#1", {"a"}, lambda: 7)
        self.now_s = 0.0
        while not self.member.leads or not self.member.replica.acceptor.mark:
            self.now_s += 0.1
            self.run(self.member.expire(self.now_s))

    def run(self, actions: list[ev.Action]) -> list[ev.Action]:
        seen = list(actions)
        for action in actions:
            if type(action) is ev.Write:
                seen += self.run(self.member.handle(ev.Synced(action.token), self.now_s))
        return seen

    def submit(self, submission: Submission) -> list[ev.Action]:
        submitted = ev.Submitted((submission,))
        return [a for a in self.run(self.member.handle(submitted, self.now_s)) if type(a) is not ev.Write]


def test_a_message_gets_its_number_and_keeps_it() -> None:
    """Asking again gives the same answer and no second message."""
    alone = Alone()
    first, longer = of_x(1, b"hello"), of_x(1, b"hello", b"again")
    assert alone.submit(first) == [ev.Deliver(1, 1, (first,), 7), ev.Agreed(first, (1,))]
    assert alone.submit(first) == [ev.Agreed(first, (1,))]
    assert alone.submit(longer) == [ev.Deliver(2, 2, (of_x(2, b"again"),), 7), ev.Agreed(longer, (1, 2))]


def test_a_gap_is_told() -> None:
    """The client hears from where to send again."""
    assert Alone().submit(of_x(3, b"too early")) == [ev.Gap(of_x(3, b"too early"), 1)]


def test_what_does_not_fit_is_not_taken(monkeypatch) -> None:
    """The client hears that it has to wait."""
    member = Member("a#1", {"a", "b"}, lambda: 7)
    monkeypatch.setattr(submissions, "WAITING_BYTES_MAX", 1)
    messages = tuple(of_x(seq, b"") for seq in (1, 2))
    assert member.handle(ev.Submitted(messages), 0) == [ev.Busy(messages[1])]


def test_a_read_sees_what_was_confirmed() -> None:
    """In a cluster of one at once."""
    alone = Alone()
    alone.submit(of_x(1, b"hello"))
    assert alone.run(alone.member.handle(ev.Read(4), alone.now_s)) == [ev.AnswerRead(4, 1)]
