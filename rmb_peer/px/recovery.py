"""Recovery from a damaged journal, and disaster recovery of a cluster that has lost its quorum."""

from collections import deque
from collections.abc import Iterable

from rmb_peer.px.api.pipes import read_note
from rmb_peer.px.application import Application
from rmb_peer.px.core.ballot import FINAL, NO_BALLOT
from rmb_peer.px.core.entries import Batch, Configuration, Entry, Nothing, member_id
from rmb_peer.px.core.events import Checkpoint, Deliver, Marked, Stored
from rmb_peer.px.core.member import Member
from rmb_peer.px.core.state import cluster_id
from rmb_peer.px.storage.history import onlooker
from rmb_peer.px.storage.reader import Damaged, JournalError
from rmb_peer.px.storage.writer import Journal, new_storage_id

OPEN_SLOTS_MAX = 1 << 16
"""Maximum distance, in log positions, between a journal's commit index and its last uncommitted entry.

Recovery rejects a journal with a larger distance as damaged. A working member stays far below this limit.
"""


def keep_what_is_whole(journal: Journal, member: Member, application: Application | None) -> None:
    """Repair a damaged journal (write-ahead log) by keeping only the committed state that could still be read.

    `member` holds that state after replaying the journal. The state of `application`, if any, is kept too.

    Some of the member's votes may be lost. The data directory therefore gets a new id, so that the cluster treats the
    member as new (DESIGN.md, R9).
    """
    journal.identify(journal.identity._replace(storage=new_storage_id()))
    journal.go_on_from(chosen_part(member, application.snapshot()() if application is not None else b""))


def chosen_part(member: Member, application_state: bytes) -> Checkpoint:
    """Return a checkpoint (a journal record of the full state) that holds only what `member` has committed.

    It includes `application_state`, the serialised state machine, but not the member's promised Paxos ballot or
    uncommitted entries.
    """
    snapshot = member.replica.state.snapshot(member.replica.acceptor.mark)
    return Checkpoint(snapshot._replace(application=application_state), NO_BALLOT, (), installed=True)


class Recovery:
    """A plan to create a new cluster from one member's journal. Nothing is changed until `carry_out` is called.

    Attributes:
        agreed: the last message number that the member knew to be committed.
        open: the later messages that the member had voted for, with their numbers in the new cluster. The old cluster
            may have confirmed them to their senders, so they are kept.
        last: the last message number, including `open`.
        others: the names of the other voters.
    """

    def __init__(self, journal: Journal) -> None:
        """Read the journal without modifying it.

        Raises:
            JournalError: the journal is damaged, or was never part of a cluster.
        """
        self._journal = journal
        member = onlooker()
        try:
            deque(member.restore(journal.read(mend=False)), 0)
        except Damaged as damaged:
            raise JournalError(
                f"{damaged}; use another survivor, or start this one once so that it keeps the intact part"
            ) from None
        state = member.replica.state
        acceptor = member.replica.acceptor
        accepted = {report.slot: report.entry for report in acceptor.open()}
        if max(accepted, default=0) > acceptor.mark + OPEN_SLOTS_MAX:
            raise JournalError(f"the journal is damaged: slot {max(accepted)} is far beyond its last committed one")
        configuration = state.configuration or accepted.get(1)
        if not isinstance(configuration, Configuration):
            raise JournalError(f"{journal.folder} has never been part of a cluster: there is nothing to recover")
        self._removed = set(state.removed())
        for proposed in accepted.values():
            if type(proposed) is Configuration:  # the old cluster may have committed it
                self._removed.update(proposed.removed or ())
        members = configuration.voter_names().union(configuration.invited)
        self.others = sorted(members - self._removed - {journal.identity.member})
        self.agreed = state.number
        self._mark = acceptor.mark
        self.open: list[Deliver] = []
        self._entries: list[Entry] = []
        for entry in map(accepted.get, range(acceptor.mark + 1, max(accepted, default=0) + 1)):
            first = state.number + 1
            self._entries.append(entry if type(entry) is Batch else Nothing())
            if type(entry) is Batch and (new := state.apply(entry)):
                self.open.append(Deliver(first, state.number, tuple(new), state.time_ms))
        self.last = state.number

    def carry_out(self, name: str, invited: Iterable[str]) -> str:
        """Turn this journal into that of a new cluster whose only voter is the member `name`; return the cluster id.

        The members named in `invited` become voters once they have caught up with the log. If this is interrupted, the
        member votes in neither the old nor the new cluster, and the recovery can be repeated. Removed members stay
        removed, except for `name`.
        """
        journal = self._journal
        storage = new_storage_id()
        founding = Configuration((member_id(name, storage),), tuple(sorted(invited)), recovers=True)
        if self._removed:
            founding = founding.removing(self._removed)
        journal.mend()
        journal.identify(journal.identity._replace(member=name, storage=storage, cluster=cluster_id(founding)))
        read_note(journal.folder, printed_max=self.last)
        stored = [Stored(slot, FINAL, entry) for slot, entry in enumerate((founding, *self._entries), self._mark + 1)]
        journal.append([*stored, Marked(stored[-1].slot)])
        journal.append([])
        return journal.identity.cluster
