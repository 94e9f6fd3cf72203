"""The invariants, checked after each step. Knows every disk, which no member does.

It counts votes by itself, so that a mistake in `quorum.py` cannot hide.
"""

from collections import defaultdict

from rmb_peer.px.core import events as ev
from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.acceptor import AHEAD_MAX, KEPT_SLOTS
from rmb_peer.px.core.ballot import FINAL, NO_BALLOT
from rmb_peer.px.core.entries import Configuration


class Broken(AssertionError):
    """An invariant does not hold."""


class Referee:
    """Everything that was ever said, and whether it fits together."""

    def __init__(self) -> None:
        self.chosen = {}  # slot -> entry, from 1 on without a gap
        self.voters = frozenset()
        self.votes = defaultdict(set)  # (slot, ballot) -> members that have it on their disks
        self.proposals = {}  # (slot, ballot) -> entry
        self.open = defaultdict(set)  # slot -> ballots with votes
        self.messages = {}  # number -> message
        self.numbers = {}  # (client, seq) -> number
        self.submitted = {}  # (client, seq) -> data
        self.handed_out = {}  # member -> last number since its last start
        self.promised = defaultdict(lambda: NO_BALLOT)
        self.durable_promise = defaultdict(lambda: NO_BALLOT)
        self.strict = True  # whether a message that leaves too early is a fault already, before it does harm
        self.told = set()  # (client, seq) of every answer
        self.gaps = []  # (seq, expected seq) of every rejection
        self.confirmed = 0
        self.answered = 0
        self.reads = {}
        self.states = {}  # slot -> what it has built
        self.forgetful = set()  # members whose disks went back
        self.installed = 0  # snapshots that came from other members

    # --- I1 agreement -------------------------------------------------------------------------------------------------

    def durable(self, node, record) -> None:
        """A record is on a disk."""
        self.installed += type(record) is ev.Checkpoint and record.installed
        if type(record) is ev.Promised:
            self.durable_promise[node.id] = max(self.durable_promise[node.id], record.ballot)
        if type(record) is ev.Stored and record.ballot < self.durable_promise[node.id]:
            self.propose(record.slot, record.ballot, record.entry)  # adopted (R11): it binds leaders, but is no vote
        elif type(record) is ev.Stored and record.ballot != FINAL:
            key = (record.slot, record.ballot)
            self.propose(record.slot, record.ballot, record.entry)
            self.votes[key].add(node.id)
            self.open[record.slot].add(record.ballot)
            self.count(record.slot)

    def count(self, slot: int) -> None:
        """Whether a majority has a slot in one ballot; then it is chosen, though perhaps nobody knows."""
        while slot <= len(self.chosen) + 1:
            for ballot in self.open[slot]:
                entry = self.proposals[slot, ballot]
                if slot == 1 and type(entry) is not Configuration:
                    raise Broken(f"I1: the first slot holds {entry}")
                voters = set(entry.voters) if slot == 1 else self.governing(slot)
                if 2 * len(voters & self.votes[slot, ballot]) > len(voters):
                    self.choose(slot, entry)
            if slot != len(self.chosen):
                return
            slot += 1

    def governing(self, slot: int) -> set[str]:
        return set(next(self.chosen[s].voters for s in range(slot - 1, 0, -1) if type(self.chosen[s]) is Configuration))

    def choose(self, slot: int, entry) -> None:
        if self.chosen.setdefault(slot, entry) != entry:
            raise Broken(f"I1: slot {slot} holds {self.chosen[slot]} and {entry}")

    def applied(self, node, entry) -> None:
        """A member takes an entry for the chosen one."""
        slot = node.member.replica.acceptor.mark
        if self.chosen.get(slot) != entry:
            raise Broken(f"I1: {node.id} takes {entry} for slot {slot}, chosen is {self.chosen.get(slot)}")
        self.same_state(node, slot)

    # --- I5 ballots, I6 bounds ----------------------------------------------------------------------------------------

    def propose(self, slot: int, ballot, entry) -> None:
        if self.proposals.setdefault((slot, ballot), entry) != entry:
            raise Broken(f"I5: {ballot} stands for {entry} and {self.proposals[slot, ballot]} in slot {slot}")

    def sent(self, node, message) -> None:
        """A message has left a member."""
        if self.strict and type(message) in (msg.Prepare, msg.Promise, msg.Accepted):
            self.on_disk(node, message)
        if type(message) is msg.Accept:
            for slot, entry in enumerate(message.entries, message.first):
                self.propose(slot, message.ballot, entry)
        elif type(message) in (msg.Promise, msg.Accepted):
            self.promised[node.id] = max(self.promised[node.id], message.ballot)
            if len(node.member.replica.acceptor._slots) > KEPT_SLOTS + AHEAD_MAX + 1:
                raise Broken("I6: too many slots in memory")

    def on_disk(self, node, message) -> None:
        """What a message claims must be durable before it leaves."""
        if self.durable_promise[node.id] < message.ballot:
            raise Broken(f"disk first: {node.id} sends {message} before its promise is durable")
        if type(message) is msg.Accepted:
            for slot in range(max(message.first, node.member.replica.acceptor.mark + 1), message.last + 1):
                if node.id not in self.votes[slot, message.ballot]:
                    raise Broken(f"disk first: {node.id} sends {message} before slot {slot} is durable")

    def rolled_back(self, node) -> None:
        """A disk is an earlier copy. What was chosen stays chosen, and its votes may still be counted."""
        self.promised[node.id] = NO_BALLOT
        self.durable_promise[node.id] = node.promise_on_disk()
        self.forgetful.add(node.id)

    def restarts(self, node) -> None:
        self.handed_out[node.id] = 0

    def restarted(self, node) -> None:
        if node.member.replica.acceptor.promised < self.promised[node.id]:
            raise Broken(f"I5: {node.id} has forgotten its promise")
        acceptor = node.member.replica.acceptor
        for (slot, _), members in self.votes.items():
            if slot > acceptor.mark and node.id in members - self.forgetful and slot not in acceptor._slots:
                raise Broken(f"I4: {node.id} has forgotten its vote on slot {slot}")

    # --- I2 validity, I3 same output, I4 durable ----------------------------------------------------------------------

    def delivered(self, node, deliver: ev.Deliver) -> None:
        """A member hands out messages."""
        if deliver.first != self.handed_out[node.id] + 1:
            raise Broken(f"I3: {node.id} jumps from {self.handed_out[node.id]} to {deliver.first}")
        messages = [(one.client, *pair) for one in deliver.messages for pair in enumerate(one.data, one.seq)]
        for number, message in zip(range(deliver.first, deliver.last + 1), messages, strict=True):
            if self.messages.setdefault(number, message) != message:
                raise Broken(f"I3: message {number} is {message} and {self.messages[number]}")
            client, seq, data = message
            if self.submitted.get((client, seq)) != data:
                raise Broken(f"I2: {message} was never submitted")
            if self.numbers.setdefault((client, seq), number) != number:
                raise Broken(f"I2: {message} comes out as {number} and {self.numbers[client, seq]}")
            if seq > 1 and (client, seq - 1) not in self.numbers:
                raise Broken(f"I2: {message} comes out before its client's previous one")
        self.handed_out[node.id] = deliver.last

    def loaded(self, node, snapshot) -> None:
        """A member announces a gap."""
        if snapshot.number < self.handed_out[node.id]:
            raise Broken(f"I3: {node.id} goes back from {self.handed_out[node.id]} to {snapshot.number}")
        self.same_state(node, snapshot.slot)
        self.handed_out[node.id] = snapshot.number

    def same_state(self, node, slot: int) -> None:
        state = node.member.replica.state
        seen = (state.number, state.digest, state.configuration, state.eras)
        if self.states.setdefault(slot, seen) != seen:
            raise Broken(f"I3: after slot {slot} {node.id} has {seen}, another member {self.states[slot]}")

    def agreed(self, node, answer: ev.Agreed) -> None:
        """A client hears its numbers. `applied` has seen that the slot is on a majority of disks."""
        client, first, data = answer.submission.client, answer.submission.seq, answer.submission.data
        for seq, number in zip(range(first, first + len(data)), answer.numbers, strict=True):
            if self.numbers.get((client, seq)) != number:
                raise Broken(f"I4: {answer} is wrong")
            self.told.add((client, seq))
            self.confirmed = max(self.confirmed, number)

    # --- reads --------------------------------------------------------------------------------------------------------

    def asked(self, node, query: int) -> None:
        self.reads[node.id, query] = max(self.confirmed, self.answered)

    def read(self, node, answer: ev.AnswerRead) -> None:
        """A read sees everything that was confirmed, or read by others, before it was asked."""
        if answer.number < self.reads.pop((node.id, answer.query), 0):
            raise Broken(f"a read at {node.id} is stale: {answer}")
        self.answered = max(self.answered, answer.number)
