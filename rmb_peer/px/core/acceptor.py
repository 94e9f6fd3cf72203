"""The Paxos acceptor: a member's promise and accepted entries, which must survive a crash."""

from collections.abc import Iterable, Iterator

from rmb_peer.px.core.ballot import FINAL, NO_BALLOT, Ballot
from rmb_peer.px.core.entries import Entry, size_bytes
from rmb_peer.px.core.events import Checkpoint, Marked, Promised, Record, Stored
from rmb_peer.px.core.messages import Report

AHEAD_MAX = 64
"""Maximum distance, in log positions, between a member's last committed entry and a proposal that it accepts.

A member that lags further must first fetch the committed entries.
"""

KEPT_SLOTS = 1024
KEPT_BYTES = 8 << 20
"""Maximum total size of the committed entries that are cached in memory for lagging members.

Older entries are read from the journal.
"""


class MissingSlot(ValueError):
    """Error at startup: the member's on-disk log marks a log position as committed, but holds no entry for that
    position.
    """


class Acceptor:
    """Paxos acceptor state. Slots up to `mark` (the commit index) are final; a higher ballot may overwrite later ones.

    Methods that change the state return journal records, which must be durable before the member responds.
    """

    def __init__(self) -> None:
        self.promised = NO_BALLOT
        self.mark = 0
        self._slots: dict[int, tuple[Ballot, Entry]] = {}
        self._first = 1
        self._chosen_bytes = 0

    def promise(self, ballot: Ballot) -> list[Record] | None:
        """Promise to reject ballots lower than `ballot` (Paxos phase 1; DESIGN.md, R1).

        Return the records to write to disk before replying, or None if a higher ballot is already promised.
        """
        if ballot < self.promised:
            return None
        if ballot == self.promised:
            return []
        self.promised = ballot
        return [Promised(ballot)]

    def accept(self, ballot: Ballot, slot: int, entry: Entry) -> list[Record] | None:
        """Accept the entry that the leader of `ballot` proposes for a log position (Paxos phase 2; DESIGN.md, R2).

        Return the records to write to disk before replying, or None if a higher ballot is already promised.
        """
        records = self.promise(ballot)
        if records is None:
            return None
        if slot > self.mark and not self._holds(slot, ballot):
            self._slots[slot] = (ballot, entry)
            records.append(Stored(slot, ballot, entry))
        return records

    def adopt(self, reports: Iterable[Report]) -> list[Record]:
        """Copy the log entries that another voter has accepted. Return the records to write to disk.

        This member may lack those entries if its on-disk log is an old copy (DESIGN.md, R11). A local uncommitted entry
        is replaced only by an entry with a higher ballot. No vote is sent.
        """
        records: list[Record] = []
        for slot, ballot, entry in reports:
            if slot > self.mark and (slot not in self._slots or self._slots[slot][0] < ballot):
                self._slots[slot] = (ballot, entry)
                records.append(Stored(slot, ballot, entry))
        return records

    def last_slot(self) -> int:
        """Return the highest slot that this member has committed or accepted."""
        return max(self.mark, max(self._slots, default=0))

    def is_chosen(self, slot: int, ballot: Ballot) -> bool:
        """Return whether the local entry for `slot` is the committed one.

        Call this when the leader of `ballot` reports the slot as committed. The local entry matches if it was accepted
        under that ballot, or is already known to be committed (DESIGN.md, R5).
        """
        return self._holds(slot, ballot)

    def _holds(self, slot: int, ballot: Ballot) -> bool:
        held = self._slots.get(slot)
        return held is not None and held[0] in (ballot, FINAL)

    def advance(self) -> Entry:
        """Mark the entry at the first uncommitted log position as committed, and return that entry."""
        self.mark += 1
        entry = self._slots[self.mark][1]
        self._chosen_bytes += size_bytes(entry)
        while self.mark - self._first >= KEPT_SLOTS or self._chosen_bytes > KEPT_BYTES:
            self._chosen_bytes -= size_bytes(self._slots.pop(self._first)[1])
            self._first += 1
        return entry

    def forget_chosen(self) -> None:
        """Empty the in-memory cache of committed log entries, from which lagging members are served."""
        for slot in range(self._first, self.mark + 1):
            del self._slots[slot]
        self._first = self.mark + 1
        self._chosen_bytes = 0

    def learn(self, entry: Entry) -> list[Record]:
        """Store `entry`, which another member reports as committed, at this member's first uncommitted log position.

        Return the records that the caller must write to the on-disk log.
        """
        slot = self.mark + 1
        held = self._slots.get(slot)
        if held is not None and held[0] == FINAL:
            return []
        self._slots[slot] = (FINAL, entry)
        return [Stored(slot, FINAL, entry)]

    def skip_to(self, mark: int) -> None:
        """Move the commit index to `mark`, the last slot that a snapshot covers, and drop the entries up to that slot.

        The promised ballot and the entries accepted for later slots are kept.
        """
        self._slots = {slot: held for slot, held in self._slots.items() if slot > mark}
        self.mark = mark
        self._first = mark + 1
        self._chosen_bytes = 0

    def open(self) -> tuple[Report, ...]:
        """Return the entries that are accepted but not yet committed, in slot order."""
        return tuple(Report(slot, *held) for slot, held in sorted(self._slots.items()) if slot > self.mark)

    def chosen(self, first: int) -> list[Entry] | None:
        """Return the committed entries from slot `first` on, or None if they are no longer in memory."""
        if first < self._first:
            return None
        return [self._slots[slot][1] for slot in range(first, self.mark + 1)]

    def restore(self, record: Record) -> Iterator[int]:
        """Replay one record of the on-disk log at startup. Yield each slot that the record shows to be committed.

        After each yielded slot, the caller must call `advance` to move the commit index to that slot.
        """
        marked = 0
        match record:
            case Stored(slot, ballot, entry):
                self._slots[slot] = (ballot, entry)
                if ballot != FINAL:
                    self.promised = max(self.promised, ballot)
            case Marked(slot):
                marked = slot
            case Promised(ballot):
                self.promised = max(self.promised, ballot)
            case Checkpoint(snapshot, promised, accepted):
                self.promised = promised
                self._slots = {slot: (ballot, entry) for slot, ballot, entry in accepted}
                self.skip_to(snapshot.slot)
        while self.mark < marked or self._holds(self.mark + 1, FINAL):
            if self.mark + 1 not in self._slots:
                raise MissingSlot(f"slot {self.mark + 1} is marked as committed, but its entry is missing")
            yield self.mark + 1
