"""The records of the history, how they are encrypted, and which places they take. No I/O."""

import heapq
import secrets
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import NamedTuple

import orjson

from relay.directory.sealing import decrypt, encrypt
from rmb_peer.protocol.directory.entry import Entry, Place, Version
from rmb_peer.protocol.signatures import Ed25519Signer

BY_COMMANDS = "history"
BY_RELAY = "history.relay"
BY_PARTNERS = "history.partners"

KEPT = {BY_COMMANDS: 4000, BY_RELAY: 4000, BY_PARTNERS: 800}
"""Number of records that each channel keeps. Sites and partners thus cannot push out those of commands."""

RECORD_BYTES_MAX = 1200
"""Size from which a record is split. Its entry then has less than 2 KiB, so that a page of them can be posted."""

TIME_S_MAX = 2**33

_PURPOSE = b"rmb-history-1"


class Line(NamedTuple):
    """One change. `kind` is the type of its fact; `twin` and `site` are the id and name of the site concerned."""

    kind: str
    text: str
    twin: int | None = None
    site: str | None = None


class Record(NamedTuple):
    """The changes of one write, or a part of them.

    Attributes:
        user: who ran the command; `None` if the running relay wrote.
        first: the sequence of the write's first entry. The record's own entry has the version of the last.
            0 in a record that was written with an earlier signing key.
    """

    at_s: float
    relay: str
    user: str | None
    first: int
    lines: Sequence[Line]


def sign_record(record: Record, channel: str, held: Collection[Entry], version: Version, seed: bytes) -> list[Entry]:
    """Return the entries that add a record to a channel, which has the entries `held`."""
    parts = list(_split(record))[-KEPT[channel] :]
    places = sorted(_places(channel, held, len(parts)))
    return [_entry(part, place, version, seed) for part, place in zip(parts, places, strict=True)]


def read_record(entry: Entry, seed: bytes) -> Record | None:
    """Decrypt a record; return `None` if it is malformed."""
    with suppress(ValueError, TypeError, KeyError):
        match decrypt(orjson.loads(entry.value)["sealed"], _PURPOSE, seed):
            case [int() | float() as at_s, str(relay), str() | None as user, int(first), list(lines), *_]:
                return Record(at_s, relay, user, first, list(map(_line, lines))) if 0 <= at_s < TIME_S_MAX else None
    return None


def latest(entries: Iterable[Entry], count: int) -> list[Entry]:
    """Return the latest entries, oldest first."""
    return sorted(entries, key=_age)[-count:]


def by_channel(entries: Collection[Entry]) -> dict[str, list[Entry]]:
    """Return the records among `entries` that each channel keeps, oldest first."""
    return {name: latest((one for one in entries if one.place.channel == name), count) for name, count in KEPT.items()}


def lacks_record(entries: Collection[Entry], seed: bytes) -> Callable[[Version], bool]:
    """Return the test for whether a version has no record among `entries`, although it is recent enough for one."""
    kept = by_channel(entries)
    cuts = (kept[name][0].version for name in (BY_COMMANDS, BY_RELAY) if len(kept[name]) == KEPT[name])
    since = max(cuts, default=Version(0, -1))
    ordered = heapq.merge(*kept.values(), key=_age)
    spans = [(one.version, record.first) for one in ordered if (record := read_record(one, seed)) and record.first]
    lasts = [last for last, _ in spans]
    firsts = list(accumulate((Version(last.epoch, first) for last, first in reversed(spans)), min))[::-1]
    return lambda one: since < one and ((at := bisect_left(lasts, one)) == len(lasts) or one < firsts[at])


def carried_over(entries: Collection[Entry], former: bytes, seed: bytes) -> Iterator[Entry]:
    """Yield the records among `entries` for a new signing key, with versions below those of all its changes."""
    for sequence, entry in enumerate(heapq.merge(*by_channel(entries).values(), key=_age), 1):
        if record := read_record(entry, former):
            yield _entry(record._replace(first=0), entry.place, Version(1, sequence), seed)


def _age(entry: Entry) -> tuple[Version, Place]:
    return entry.version, entry.place


def _places(channel: str, held: Collection[Entry], count: int) -> list[Place]:
    """Choose at random, so that a restored primary, or one that is cut off, seldom takes another's places."""
    spare = KEPT[channel] // 4
    new = [Place(channel, secrets.token_hex(8)) for _ in range(min(count, KEPT[channel] + spare - len(held)))]
    if not (missing := count - len(new)):
        return new
    oldest = sorted(held, key=_age)[: max(spare, missing)]
    return new + [one.place for one in secrets.SystemRandom().sample(oldest, missing)]


def _split(record: Record) -> Iterator[Record]:
    lines: list[Line] = []
    for line in record.lines:
        if lines and len(_encoded(record._replace(lines=[*lines, line]))) > RECORD_BYTES_MAX:
            yield record._replace(lines=lines)
            lines = []
        lines.append(line)
    if lines:
        yield record._replace(lines=lines)


def _encoded(record: Record) -> bytes:
    return orjson.dumps(record, default=tuple)


def _entry(record: Record, place: Place, version: Version, seed: bytes) -> Entry:
    value = orjson.dumps({"type": "history", "sealed": encrypt(_encoded(record), _PURPOSE, seed)})
    return Entry.make(Ed25519Signer(seed), place, version, value.decode())


def _line(fields: object) -> Line:
    match fields:
        case [str(kind), str(text), int() | None as twin, str() | None as site, *_]:
            return Line(kind, text, twin, site)
    raise ValueError("not a line")
