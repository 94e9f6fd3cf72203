"""Going on with what is left: of a damaged journal, and of a cluster that has lost its majority."""

from collections import deque
from collections.abc import Iterable

from rmb_peer.px.api.pipes import read_note
from rmb_peer.px.application import Application
from rmb_peer.px.core.ballot import FINAL, NO_BALLOT
from rmb_peer.px.core.entries import Batch, Configuration, Entry, Nothing, member_id, name_of
from rmb_peer.px.core.events import Checkpoint, Deliver, Marked, Stored
from rmb_peer.px.core.member import Member
from rmb_peer.px.core.state import cluster_id
from rmb_peer.px.storage.history import onlooker
from rmb_peer.px.storage.writer import Damaged, Journal, JournalError, new_storage_id

OPEN_SLOTS_MAX = 1 << 16
"""Far more than a member accepts above its commit index."""


def keep_what_is_whole(journal: Journal, member: Member, application: Application | None) -> None:
    """Votes may be gone, so the member is another one from now on (R9). What it has read as chosen stays."""
    journal.identify(journal.identity._replace(storage=new_storage_id()))
    journal.go_on_from(chosen_part(member, application.snapshot()() if application is not None else b""))


def chosen_part(member: Member, application_state: bytes) -> Checkpoint:
    """What a member knows, without its promise and its votes."""
    snapshot = member.replica.state.snapshot(member.replica.acceptor.mark)
    return Checkpoint(snapshot._replace(application=application_state), NO_BALLOT, (), installed=True)


class Recovery:
    """A new cluster on the journal of one member. Nothing changes before `carry_out`.

    Attributes:
        agreed: the last number that the member knew to be agreed.
        open: what it had accepted beyond that, with the numbers that it gets. It may have been confirmed, so it stays.
        last: the last number with these.
        others: the names of the other voters.
    """

    def __init__(self, journal: Journal) -> None:
        """Read the journal.

        Raises:
            JournalError: it cannot be used for that.
        """
        self._journal = journal
        member = onlooker()
        try:
            deque(member.restore(journal.read(mend=False)), 0)
        except Damaged as damaged:
            raise JournalError(
                f"{damaged}; take another survivor, or start this one once: it keeps what is whole"
            ) from None
        state, acceptor = member.replica.state, member.replica.acceptor
        accepted = {report.slot: report.entry for report in acceptor.open()}
        if max(accepted, default=0) > acceptor.mark + OPEN_SLOTS_MAX:
            raise JournalError(f"the journal is damaged: slot {max(accepted)} is far beyond its last committed one")
        configuration = state.configuration or accepted.get(1)
        if not isinstance(configuration, Configuration):
            raise JournalError(f"{journal.folder} has never been part of a cluster: there is nothing to recover")
        self.others = sorted({*map(name_of, configuration.voters), *configuration.invited} - {journal.identity.member})
        self.agreed, self._mark = state.number, acceptor.mark
        self.open: list[Deliver] = []
        self._entries: list[Entry] = []
        for entry in map(accepted.get, range(acceptor.mark + 1, max(accepted, default=0) + 1)):
            first = state.number + 1
            self._entries.append(entry if type(entry) is Batch else Nothing())
            if type(entry) is Batch and (new := state.apply(entry)):
                self.open.append(Deliver(first, state.number, tuple(new), state.time_ms))
        self.last = state.number

    def carry_out(self, name: str, invited: Iterable[str]) -> str:
        """Make the member of this name the only voter, until the invited have caught up. Returns the cluster's id.

        When it is interrupted the member has no vote in either cluster, and it can be done again.
        """
        journal, storage = self._journal, new_storage_id()
        founding = Configuration((member_id(name, storage),), tuple(sorted(invited)), recovers=True)
        journal.mend()
        journal.identify(journal.identity._replace(member=name, storage=storage, cluster=cluster_id(founding)))
        read_note(journal.folder, printed_max=self.last)
        stored = [Stored(slot, FINAL, entry) for slot, entry in enumerate((founding, *self._entries), self._mark + 1)]
        journal.append([*stored, Marked(stored[-1].slot)])
        journal.append([])
        return journal.identity.cluster
