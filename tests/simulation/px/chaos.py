"""Safety: every fault at random, in any order that a network, a disk and a clock could ever produce."""

import random
from itertools import count
from unittest.mock import patch

from rmb_peer.px.core import acceptor
from rmb_peer.px.core import events as ev
from rmb_peer.px.core.entries import Configuration, Submission
from rmb_peer.px.core.messages import TakeOver
from tests.simulation.px.cluster import Cluster
from tests.simulation.px.referee import Referee

IN_FLIGHT_MAX = 150


class Chaos(Cluster):
    """One run: everything follows from the seed."""

    def __init__(self, seed: int, *, founded: bool | None = None, often: str = "", rollbacks: bool = False) -> None:
        """`often` names the kind of event that comes ten times as often."""
        self.random = random.Random(seed)
        super().__init__("abcde"[: self.random.choice((3, 3, 4, 5))])
        self.seqs = dict.fromkeys((b"x", b"y", b"z"), 0)
        self.lost: set[str] = set()
        r = self.random
        self.weights = {
            self.message_arrives: 100,
            self.disk_writes: r.choice((10, 30, 60)),
            self.clock_ticks: r.choice((1, 5, 15)),
            self.client_writes: 6,
            self.member_crashes: r.choice((0.3, 1, 2)),
            self.member_stands: r.choice((0.5, 2)),
            self.reader_asks: 1,
            self.operator_changes: 0.5,
            self.disk_is_lost: 0.2,
            self.byte_changes: 0.1,
            self.member_compacts: r.choice((0, 1, 4)),
            self.disk_fills: 0.5,
            self.clock_jumps: 0.2,
        }
        self.voters_min = 3 if rollbacks else 1  # a sole voter has nobody to ask
        self.copies: dict[str, tuple[str, list]] = {}
        if rollbacks:  # in place of lost disks: together they could take the votes of a majority
            del self.weights[self.disk_is_lost], self.weights[self.byte_changes]
            self.weights |= {self.journal_is_copied: 1, self.journal_goes_back: 1, self.member_verifies: 0.3}
        self.kept_slots = r.choice((1, 3, acceptor.KEPT_SLOTS))
        self.loss = r.choice((0.02, 0.1, 0.3))
        if often:
            self.weights[getattr(self, often)] *= 10
        if r.random() < 0.8 if founded is None else founded:
            self.found()  # so that the faults meet a cluster

    def run(self, steps: int) -> Referee:
        """Raises `Broken` at the step that breaks an invariant."""
        actions, weights = list(self.weights), list(self.weights.values())
        with patch.object(acceptor, "KEPT_SLOTS", self.kept_slots):  # so that who lags needs the others' journals
            for action in self.random.choices(actions, weights, k=steps):
                action()
        return self.referee

    # --- what can happen ----------------------------------------------------------------------------------------------

    def message_arrives(self) -> None:
        """Any message that is on its way: now, never, or once more later."""
        if not self.flying:
            return
        r = self.random
        index = r.randrange(len(self.flying))
        sender, receiver, message = self.flying[index]
        if r.random() > 0.05 and len(self.flying) <= IN_FLIGHT_MAX:
            self.flying[index] = self.flying[-1]
            self.flying.pop()
        elif len(self.flying) > IN_FLIGHT_MAX:
            del self.flying[: IN_FLIGHT_MAX // 2]
        if r.random() >= self.loss:
            for node in self.nodes:
                if node.id == receiver:
                    node.handle(ev.Received(sender, message))

    def disk_writes(self) -> None:
        node = self.random.choice(self.nodes)
        if node.unsynced():
            node.sync(self.random.randint(1, node.unsynced()))

    def clock_ticks(self) -> None:
        self.random.choice(self.nodes).expire()

    def client_writes(self) -> None:
        """A client writes its next messages, or old ones again, at any member."""
        r = self.random
        client = r.choice(list(self.seqs))
        unanswered = next(seq for seq in count(1) if (client, seq) not in self.referee.told)
        first = max(1, r.choice((unanswered, unanswered, unanswered - 2, self.seqs[client] + 1)))
        self.seqs[client] = first + r.randrange(3)
        data = {(client, seq): client + b"%d" % seq for seq in range(first, self.seqs[client] + 1)}
        self.referee.submitted |= data
        node = r.choice(self.nodes)
        node.handle(ev.Submitted((Submission(client, first, tuple(data.values()), node.id),)))

    def member_compacts(self) -> None:
        self.random.choice(self.nodes).compact(written=self.random.random() < 0.8)
        self.random.choice(self.nodes).truncate()

    def disk_fills(self) -> None:
        for node in self.nodes:
            node.handle(ev.DiskFull(self.random.random() < 0.1))

    def clock_jumps(self) -> None:
        """Also a process that was paused for a minute."""
        self.random.choice(self.nodes).now_s += 60

    def member_crashes(self) -> None:
        """Also by a sync that fails. A torn block is one of those that do not survive."""
        node = self.random.choice(self.nodes)
        node.crash(self.random.randint(0, node.unsynced()))
        self.link()

    def member_stands(self) -> None:
        """Whoever leads: another may always try."""
        node = self.random.choice(self.nodes)
        node.handle(ev.Received(node.id, TakeOver()))

    def reader_asks(self) -> None:
        self.random.choice(self.nodes).read()

    def operator_changes(self) -> None:
        """An operator wants any other set of voters."""
        voters = self.random.sample(self.nodes, self.random.randint(self.voters_min, len(self.nodes)))
        for node in self.nodes:
            node.handle(ev.Change(tuple(voter.id for voter in voters)))

    def journal_is_copied(self) -> None:
        node = self.random.choice(self.nodes)
        if any(type(record) is ev.Marked for record in node.records()):
            self.copies.setdefault(node.name, node.copy())

    def journal_goes_back(self) -> None:
        """Of one member at a time, which takes longer than any message is on its way."""
        node = self.random.choice(self.nodes)
        if node.name in self.copies and not any(other.suspect for other in self.nodes):
            self.flying.clear()
            node.roll_back(self.copies.pop(node.name))
            self.link()

    def member_verifies(self) -> None:
        """As after every start of a real member."""
        node = self.random.choice(self.nodes)
        node.crash(node.unsynced())
        node.handle(ev.Verify(strict=False))
        self.link()

    def disk_is_lost(self) -> None:
        self._votes_are_lost(lambda node: node.blank())

    def byte_changes(self) -> None:
        self._votes_are_lost(lambda node: node.damage(self.random.randint(0, node.synced)))

    def _votes_are_lost(self, strike) -> None:
        """Never of a majority of those that any member counts on."""
        node = self.random.choice(self.nodes)
        lost = self.lost | {node.id}
        if all(2 * len(lost.intersection(voters)) < len(voters) for voters in self.configurations()):
            self.lost = lost
            old = node.id
            strike(node)
            self.unlink(old)
            self.link()

    def configurations(self) -> list[tuple[str, ...]]:
        """Who votes as far as any member knows, or may soon vote."""
        found = []
        for node in self.nodes:
            replica = node.member.replica
            found.append(
                replica.state.configuration.voters if replica.state.configuration else tuple(n.id for n in self.nodes)
            )
            found += [r.entry.voters for r in replica.acceptor.open() if type(r.entry) is Configuration]
        return found
