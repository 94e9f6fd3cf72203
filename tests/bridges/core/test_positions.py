"""Positions: whatever answers do, each record is stored once and in order."""

from dataclasses import dataclass, field

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from rmb_peer.bridges.core.positions import Position, VerifiedResponse, step
from rmb_peer.bridges.core.records import Record


def record(incarnation, sequence):
    return Record("n", bytes(32), "S", incarnation, sequence, 0, "a", (), b"")


@dataclass
class Stream:
    """An origin stream, in which only every other message matches."""

    incarnation: int = 1
    last: int = 0
    first: int = 1
    matching: list[int] = field(default_factory=list)


def test_a_position_as_text():
    position = Position(1_767_225_600_000_000_000, 42)
    assert Position.from_text(position.to_text()) == position


def test_what_has_expired_is_named():
    answer = VerifiedResponse(5, 10, [record(5, 21)], through=21, first=21)
    made = step(Position(5, 10), answer)
    assert made is not None
    assert (made.missed, made.end) == (10, Position(5, 21))


class Positions(RuleBasedStateMachine):
    """Questions and answers that are lost, repeated and late; both sides restart; the stream is made again."""

    def __init__(self):
        super().__init__()
        self.stream = Stream()
        self.position = Position()  # in memory
        self.kept = Position()  # in the store
        self.target: list[tuple[int, int]] = []
        self.answers: list[VerifiedResponse] = []
        self.expected: list[tuple[int, int]] = []

    @initialize()
    def begin(self):
        self.publish(2)

    @rule(count=st.integers(1, 5))
    def publish(self, count):
        for _ in range(count):
            self.stream.last += 1
            if self.stream.last % 2:
                self.stream.matching.append(self.stream.last)
                self.expected.append((self.stream.incarnation, self.stream.last))

    @rule(most=st.integers(1, 3))
    def ask(self, most):
        same = self.position.incarnation_ns == self.stream.incarnation
        after = self.position.sequence if same else 0
        left = [sequence for sequence in self.stream.matching if sequence > after]
        through = left[most - 1] if len(left) > most else self.stream.last
        records = [record(self.stream.incarnation, sequence) for sequence in left[:most]]
        self.answers.append(VerifiedResponse(self.stream.incarnation, after, records, through, self.stream.first))

    @precondition(lambda self: self.answers)
    @rule(data=st.data(), again=st.booleans(), stored=st.integers(0, 3))
    def answer(self, data, again, stored):
        """An answer comes; the subscriber may be killed after it has stored some of its records."""
        place = data.draw(st.integers(0, len(self.answers) - 1))
        made = step(self.position, self.answers[place] if again else self.answers.pop(place))
        if made is None:
            return
        self.position = made.start
        for new in made.records[:stored]:
            key = (new.incarnation_ns, new.sequence)
            if key not in self.target:  # the server knows the message id
                self.target.append(key)
            self.position = self.position.stored(new)
        if stored >= len(made.records):
            self.position = made.end
            self.kept = self.position

    @rule()
    def restart(self):
        self.position = self.kept

    @precondition(lambda self: self.position == Position(self.stream.incarnation, self.stream.last))
    @rule()
    def make_again(self):
        self.stream = Stream(self.stream.incarnation + 1)

    @invariant()
    def in_order_and_without_holes(self):
        assert self.target == self.expected[: len(self.target)]

    @invariant()
    def nothing_is_skipped(self):
        stored = set(self.target)
        for incarnation, sequence in self.expected:
            if (incarnation, sequence) <= (self.position.incarnation_ns, self.position.sequence):
                assert (incarnation, sequence) in stored


TestPositions = pytest.mark.slow(Positions.TestCase)
TestPositions.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)
