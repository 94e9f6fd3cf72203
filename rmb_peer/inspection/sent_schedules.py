"""The scheduled messages that this site has sent, for `where` and `queues`. They outlive the journal's events."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from google.protobuf.message import DecodeError

from rmb_peer.durable import keys
from rmb_peer.durable.letters.reader import PAGE
from rmb_peer.inspection.durable_messages import site_text
from rmb_peer.inspection.retries import ScheduledQueue
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.protocol.pb.durable_pb2 import Record


class SentSchedule(NamedTuple):
    """A message that the site `twin` has stored, and runs at the Unix time `due_s`."""

    uid: str
    reference: str
    twin: int
    due_s: int


@dataclass(frozen=True, slots=True)
class SentQueue(ScheduledQueue):
    """The scheduled messages that wait at another site."""

    site: str = ""
    twin: int = 0


def time_before_sending(store: StoreReader, uid: str) -> int:
    """Return the scheduled Unix time of a message that is still stored here, or 0."""
    ids = store.call("ZRANGE", keys.INDEX, f"[{uid} ", f"({uid}!", "BYLEX", "LIMIT", 0, 1)
    return _parse(store.call("GET", keys.MESSAGE_PREFIX.encode() + ids[0])).message.not_before_s if ids else 0


def sent_schedules(store: StoreReader) -> Iterator[SentSchedule]:
    """Yield the delivered messages that are not yet due, some possibly twice."""
    now_s = store.now_s()
    cursor = None
    while cursor != 0:
        cursor, rows = store.call("ZSCAN", keys.AWAITED_DEADLINES, cursor or 0, "COUNT", PAGE)
        values = store.call("MGET", *(keys.AWAITED_PREFIX.encode() + name for name, _ in rows)) if rows else ()
        for (name, _), record in zip(rows, map(_parse, values), strict=True):
            if (due_s := record.message.not_before_s) > now_s and not record.duplicate:
                yield SentSchedule(record.message.uid, record.reference, int(name.split()[0]), due_s)


def awaited_messages(store: StoreReader, uid: str, sites: Iterable[str]) -> Iterator[SentSchedule]:
    """Yield a message for each of `sites` that has it and has not reported on it. `due_s` is 0 for no schedule."""
    for site in filter(str.isdecimal, sites):
        if value := store.call("GET", f"{keys.AWAITED_PREFIX}{site} {uid}"):
            record = _parse(value)
            yield SentSchedule(uid, record.reference, int(site), 0 if record.duplicate else record.message.not_before_s)


def sent_queues(schedules: Iterable[SentSchedule], names: dict[int, str]) -> list[SentQueue]:
    """Return a summary for each site at which scheduled messages wait."""
    times = defaultdict(list)
    for one in set(schedules):
        times[one.twin].append(one.due_s)
    return [
        SentQueue(f"{keys.AWAITED_PREFIX}{twin}", "scheduled at site", len(due), None, min(due), max(due),
                  site_text(twin, names), twin)
        for twin, due in sorted(times.items())
    ]  # fmt: skip


def _parse(value: bytes | None) -> Record:
    with suppress(DecodeError):
        return Record.FromString(value or b"")
    return Record()
