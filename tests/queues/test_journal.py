"""Notes about messages: cheap, bounded, and never in the way of a message."""

import asyncio
import os
import time

import pytest

from rmb_peer.queues.base import JournalFailed, JournalLimits
from rmb_peer.queues.records import journal as journal_module
from rmb_peer.queues.records.journal import CODES, Journal, named
from rmb_peer.queues.records.journal_chunks import unpack
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.memory_queues import MemoryQueues
from tests.support.waiting import until

LIMITS = JournalLimits(10**6, 3600)


def queues() -> MemoryQueues:
    return MemoryQueues(now=time.monotonic, random_bytes=os.urandom)


async def test_notes_are_written_in_batches() -> None:
    """Many notes, few chunks, nothing missing, in order."""
    store, journal = queues(), Journal(LIMITS, lambda: 12.3456)
    for number in range(journal_module.CHUNK_EVENTS_MAX + 1):
        journal.note(f"u{number}", "taken", ref=None)
    await journal.flush(store)
    events = [event for chunk in store.journal for event in unpack(chunk) or ()]
    assert len(store.journal) == 2
    assert [event.uid for event in events] == [f"u{n}" for n in range(journal_module.CHUNK_EVENTS_MAX + 1)]
    assert (events[0].at_ms, events[0].code, events[0].fields) == (12345, "taken", {"ref": None})


async def test_notes_that_come_during_a_write_wait_for_the_next(monkeypatch) -> None:
    """Else a busy gateway would write a small chunk for each round trip to its store."""
    store, journal = queues(), Journal(LIMITS)
    append, uids = store.append_journal, ["two\nlines"]

    async def busy(*chunk) -> None:
        if uids:
            journal.note(uids.pop(), "taken")
        await append(*chunk)

    monkeypatch.setattr(store, "append_journal", busy)
    journal.note("first", "taken")
    for written in (["first"], ["first", "two\nlines"]):
        await journal.flush(store)
        assert [event.uid for chunk in store.journal for event in unpack(chunk)] == written


@pytest.mark.parametrize(("uids", "chunks"), [("a", ["a", "a"]), ("abcd", ["ab", "cdd"])])
async def test_under_load_the_newest_messages_wait_for_one_more_write(monkeypatch, uids, chunks) -> None:
    for name, value in ("WRITE_EVERY_S", 0), ("HELD_MIN", 2), ("HELD_MAX", 2):
        monkeypatch.setattr(journal_module, name, value)
    store, journal = queues(), Journal(LIMITS)
    append = store.append_journal

    async def busy(*chunk) -> None:
        if not store.journal:
            journal.note(uids[-1], "answered")
        await append(*chunk)

    monkeypatch.setattr(store, "append_journal", busy)
    for uid in uids:
        journal.note(uid, "taken")
    writing = asyncio.create_task(journal.run(store))
    try:
        await until(lambda: len(store.journal) == 2)
    finally:
        await end_tasks([writing])
    assert ["".join(event.uid for event in unpack(chunk)) for chunk in store.journal] == chunks


async def test_without_a_journal_notes_are_counted() -> None:
    """0 bytes: nothing is kept or written, and the numbers are there all the same."""
    store, journal = queues(), Journal(JournalLimits(0, 3600))
    journal.note("u", "taken")
    journal.note("u", "refused", why="because")
    await journal.flush(store)
    assert store.journal == []
    assert journal.counts == {"taken": 1, "refused": 1}
    assert journal.last_error is not None
    assert journal.last_error[1] == "because"


async def test_pending_notes_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """At the limit all are kept; beyond it the oldest go, and are counted."""
    monkeypatch.setattr(journal_module, "PENDING_EVENTS_MAX", 3)
    store, journal = queues(), Journal(LIMITS)
    for number in range(3):
        journal.note(str(number), "taken")
    assert journal.dropped == 0
    journal.note("3", "taken")
    assert journal.dropped == 1
    await journal.flush(store)
    assert [event.uid for event in unpack(store.journal[0]) or ()] == ["1", "2", "3"]


async def test_a_store_that_does_not_take_them_is_no_obstacle(caplog: pytest.LogCaptureFixture) -> None:
    """The notes are dropped and counted, with one line in the log; later ones are written."""

    class Refusing(MemoryQueues):
        refuses = True

        async def append_journal(self, chunk: bytes, limits: JournalLimits, now_s: float) -> None:
            if self.refuses:
                raise JournalFailed("full")
            await super().append_journal(chunk, limits, now_s)

    store, journal = Refusing(now=time.monotonic, random_bytes=os.urandom), Journal(LIMITS)
    for _ in range(2):
        journal.note("lost", "taken")
        await journal.flush(store)
    assert journal.dropped == 2
    assert caplog.text.count("the journal cannot be written") == 1
    store.refuses = False
    journal.note("kept", "taken")
    await journal.flush(store)
    assert [event.uid for event in unpack(store.journal[0]) or ()] == ["kept"]


async def test_what_others_choose_is_cut() -> None:
    """A uid of a megabyte does not fill the journal."""
    store, journal = queues(), Journal(LIMITS)
    journal.note("u" * 10**6, "received", source="7:" + "s" * 10**6)
    await journal.flush(store)
    events = unpack(store.journal[0])
    assert events
    event = events[0]
    assert len(event.uid) == len(event.fields["source"]) == journal_module.TEXT_CHARS_MAX


def test_many_destinations_are_named_by_number() -> None:
    """At the limit all are named; beyond it the rest is counted."""
    full = tuple(range(journal_module.NAMED_MAX))
    assert named(full) == list(full)
    assert named((*full, 99)) == [*full, "and 1 more"]


def test_every_code_says_something() -> None:
    """Codes are machine-readable, texts are for people."""
    assert all(code == code.lower() and " " not in code and " " in f"{text} " for code, text in CODES.items())


async def test_the_events_of_a_message_are_stored_together_each_with_its_time_and_fields() -> None:
    times = iter([1.0, 1.0004, 1.0015, 0.5])
    store, journal = queues(), Journal(LIMITS, lambda: next(times, 2.0))
    for uid, ref in ("a\0", "\0"), ("b", "\0"), ("a\0", "y"), ("b", "y"):
        journal.note(uid, "taken", ref=ref)
    await journal.flush(store)
    found = [(event.uid, event.at_ms, event.fields["ref"]) for event in unpack(store.journal[0]) or ()]
    assert found == [("a\0", 1000, "\0"), ("a\0", 1001, "y"), ("b", 1000, "\0"), ("b", 500, "y")]


async def test_an_event_that_cannot_be_encoded_is_dropped_alone() -> None:
    store, journal = queues(), Journal(LIMITS)
    journal.note("bad", "taken", ref="\ud800")
    journal.note("good", "taken")
    await journal.flush(store)
    assert [event.uid for event in unpack(*store.journal)] == ["good"]
    assert (journal.dropped, journal.counts["taken"]) == (1, 2)
