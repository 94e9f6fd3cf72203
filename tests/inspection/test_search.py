"""Finding single messages among many."""

from collections.abc import Iterator, Sequence
from typing import Any

from rmb_peer.inspection.search import in_order, traces_of, uids_of
from rmb_peer.inspection.store_reader import Letter, OutboxEntry, PendingState
from rmb_peer.queues.base import PendingRequest
from rmb_peer.queues.keys import LATER
from rmb_peer.queues.records.journal_chunks import Event


class Store:
    """Counts how often each part is read."""

    def __init__(self) -> None:
        self.read: list[str] = []

    def journal(self, names: Sequence[str]) -> Iterator[Event]:
        self.read.append("journal")
        events = [Event(at_ms, f"u{at_ms % 2}", "taken", {"ref": "mine"}) for at_ms in range(4)]
        return reversed([event for event in events if event.uid in names or "mine" in names])

    def outbox(self) -> Iterator[OutboxEntry]:
        self.read.append("outbox")
        yield OutboxEntry("1-0", 1.0, "request", "u1", "mine", 10)

    def letters(self) -> Iterator[Letter]:
        self.read.append("letters")
        yield Letter("2-0", 2.0, "request", "full", b"x", "u2", "")

    def leased(self) -> Iterator[Any]:
        self.read.append("leased")
        return iter(())

    def call(self, *words: object) -> tuple[int, list[object]]:
        self.read.append("retries" if words[1] == LATER else "awaited")
        return 0, []

    def now_s(self) -> float:
        return 0

    def waiting(self, uid: str) -> list[object]:
        return []

    def pending(self, uid: str) -> PendingState:
        return PendingState(None, None, ())

    def all_pending(self) -> Iterator[PendingRequest]:
        yield PendingRequest("u3", "quiet", "ret", 60, (7,))


def test_each_part_is_read_once() -> None:
    """However many messages have the reference."""
    store: Any = Store()
    uids = uids_of(store, "mine")
    assert uids == ["u1", "u0"]
    store.read.clear()
    first, second = traces_of(store, uids)
    assert [event.at_ms for event in first.events] == [1, 3]
    assert [event.at_ms for event in second.events] == [0, 2]
    assert [entry.id for entry in first.outbox] == ["1-0"]
    assert sorted(store.read) == ["awaited", "journal", "leased", "letters", "outbox", "retries"]


def test_what_only_one_part_knows() -> None:
    """A dead letter, and a request of which the journal has nothing."""
    store: Any = Store()
    assert uids_of(store, "u2") == ["u2"]
    assert uids_of(store, "quiet") == ["u3"]
    assert uids_of(store, "never") == uids_of(store, "\udcff") == []


def test_order_and_repeats() -> None:
    """Events of one millisecond stay as they were noted; one that was written twice is shown once."""
    taken, sealed, resumed = (Event(at, "u", code) for at, code in ((1, "taken"), (1, "sealed"), (0, "resumed")))
    assert in_order([resumed, sealed, sealed, taken]) == [resumed, taken, sealed]
