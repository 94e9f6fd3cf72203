"""What one member has promised and accepted: the part of the agreement that must survive every crash."""

from collections.abc import Iterable, Iterator

from rmb_peer.px.core.ballot import FINAL, NO_BALLOT, Ballot
from rmb_peer.px.core.entries import Entry, size_bytes
from rmb_peer.px.core.events import Checkpoint, Marked, Promised, Record, Stored
from rmb_peer.px.core.messages import Report

AHEAD_MAX = 64
"""Slots above the mark that are accepted. Who lags by more fetches what is chosen first."""

KEPT_SLOTS = 1024
KEPT_BYTES = 8 << 20
"""Chosen entries that stay in memory for members that lag; older ones are read from the journal."""


class MissingSlot(ValueError):
    """A journal marks a slot as committed for which it holds no entry."""


class Acceptor:
    """Slots above the mark may change with a higher ballot; those up to the mark are chosen.

    Every change is returned as the records that must be durable before anybody hears of it.
    """

    def __init__(self) -> None:
        self.promised = NO_BALLOT
        self.mark = 0
        self._slots: dict[int, tuple[Ballot, Entry]] = {}
        self._first = 1
        self._chosen_bytes = 0

    def promise(self, ballot: Ballot) -> list[Record] | None:
        """R1. None: a higher ballot is promised."""
        if ballot < self.promised:
            return None
        if ballot == self.promised:
            return []
        self.promised = ballot
        return [Promised(ballot)]

    def accept(self, ballot: Ballot, slot: int, entry: Entry) -> list[Record] | None:
        """R2. None: a higher ballot is promised."""
        records = self.promise(ballot)
        if records is None:
            return None
        if slot > self.mark and not self._holds(slot, ballot):
            self._slots[slot] = (ballot, entry)
            records.append(Stored(slot, ballot, entry))
        return records

    def adopt(self, reports: Iterable[Report]) -> list[Record]:
        """R11: hold another voter's entries where they bind a leader more than ours. No vote is sent for them."""
        records: list[Record] = []
        for slot, ballot, entry in reports:
            if slot > self.mark and (slot not in self._slots or self._slots[slot][0] < ballot):
                self._slots[slot] = (ballot, entry)
                records.append(Stored(slot, ballot, entry))
        return records

    def last_slot(self) -> int:
        """Return the highest slot that is chosen or accepted here."""
        return max(self.mark, max(self._slots, default=0))

    def is_chosen(self, slot: int, ballot: Ballot) -> bool:
        """Whether the entry of a slot is the chosen one, if the leader of this ballot says that the slot is (R5)."""
        return self._holds(slot, ballot)

    def _holds(self, slot: int, ballot: Ballot) -> bool:
        held = self._slots.get(slot)
        return held is not None and held[0] in (ballot, FINAL)

    def advance(self) -> Entry:
        """The entry after the mark is the chosen one. Returns it."""
        self.mark += 1
        entry = self._slots[self.mark][1]
        self._chosen_bytes += size_bytes(entry)
        while self.mark - self._first >= KEPT_SLOTS or self._chosen_bytes > KEPT_BYTES:
            self._chosen_bytes -= size_bytes(self._slots.pop(self._first)[1])
            self._first += 1
        return entry

    def forget_chosen(self) -> None:
        """Keep none of the chosen entries in memory."""
        for slot in range(self._first, self.mark + 1):
            del self._slots[slot]
        self._first, self._chosen_bytes = self.mark + 1, 0

    def learn(self, entry: Entry) -> list[Record]:
        """The chosen entry for the slot after the mark, from another member."""
        slot = self.mark + 1
        held = self._slots.get(slot)
        if held is not None and held[0] == FINAL:
            return []
        self._slots[slot] = (FINAL, entry)
        return [Stored(slot, FINAL, entry)]

    def skip_to(self, mark: int) -> None:
        """A snapshot stands for everything up to this slot. The promise, and what is accepted above, stay."""
        self._slots = {slot: held for slot, held in self._slots.items() if slot > mark}
        self.mark, self._first, self._chosen_bytes = mark, mark + 1, 0

    def open(self) -> tuple[Report, ...]:
        """What was accepted above the mark."""
        return tuple(Report(slot, *held) for slot, held in sorted(self._slots.items()) if slot > self.mark)

    def chosen(self, first: int) -> list[Entry] | None:
        """The chosen entries from a slot on; None if memory does not reach back so far."""
        if first < self._first:
            return None
        return [self._slots[slot][1] for slot in range(first, self.mark + 1)]

    def restore(self, record: Record) -> Iterator[int]:
        """Take a record of the journal again. Yields the slots that it shows to be chosen; `advance` after each."""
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
