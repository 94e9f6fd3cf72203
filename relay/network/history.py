"""Lists and logs the changes of a network. Any function may raise `RegistryUnavailable`."""

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, NamedTuple

import orjson

from relay.directory.history.records import (
    KEPT,
    TIME_S_MAX,
    Line,
    by_channel,
    lacks_record,
    latest,
    read_record,
)
from relay.directory.history.wording import DERIVED, describe_all, named_places
from relay.directory.store import EVERY_CHANNEL, DirectoryStore
from relay.directory.writer import DirectoryWriter
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.protocol.directory.entry import Entry, Version
from rmb_peer.protocol.directory.facts import Fact, Relay, Site, Slot, fact_of
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.runtime.concurrency.ticks import next_tick
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.logs import event, get_logger

HEADS = ("time", "relay", "user", "change")

NO_KEY = "this relay runs without the signing key, so it cannot decrypt the history: use the primary relay"

LOG_S = 1.0
"""Seconds between two checks for records to log. Each costs one Redis command."""

_TIME_S_MIN = 10**9
_UNREADABLE = Line("unreadable", "a record cannot be read: someone else may have used the signing key")
_LOG = get_logger("relay.network")


class Change(NamedTuple):
    """A change as it is shown. Without a record, `relay` is `None`, and `at_s` comes from its version, or is 0."""

    at_s: float
    relay: str | None
    user: str | None
    line: Line

    @property
    def time(self) -> str | None:
        """The time in ISO 8601, in UTC."""
        return datetime.fromtimestamp(self.at_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ") if self.at_s else None

    def cells(self) -> Sequence[str]:
        """Return the printable columns `HEADS`."""
        user = "(no record)" if self.relay is None else self.user or "(relay)"
        return [printable(cell or "-") for cell in (self.time, self.relay, user, self.line.text)]

    def fields(self) -> dict[str, Any]:
        """Return an object of `rmb-relay history --json`."""
        kind, text, twin, site = self.line
        author = {"time": self.time, "relay": self.relay, "user": self.user, "recorded": self.relay is not None}
        return author | {"kind": kind, "twin": twin, "site": site, "change": text}


async def all_changes(writer: DirectoryWriter) -> tuple[list[Change], bool]:
    """Return the changes, oldest first, and whether older ones were dropped. Raises `RegistryRefused` without a key."""
    if (seed := writer.network.seed) is None:
        raise RegistryRefused(NO_KEY)
    until = (await writer.store.position()).latest
    channels = by_channel(held := await writer.history.entries())
    kept = latest((one for own in channels.values() for one in own), len(held))
    is_cut = any(len(own) == KEPT[name] for name, own in channels.items())
    is_missing = lacks_record(held, seed)
    others = await _stated(writer.store, lambda version: version <= until and is_missing(version), seed)
    return sorted([*_recorded(kept, seed), *others], key=lambda one: one.at_s), is_cut


async def recent_changes(writer: DirectoryWriter, count: int) -> list[Change] | None:
    """Return the latest recorded changes, newest first; `None` without the signing key."""
    if (seed := writer.network.seed) is None:
        return None
    return list(_recorded(latest(await writer.history.entries(), count), seed))[::-1][:count]


async def log_changes(redis: Any, writer: DirectoryWriter) -> None:
    """Log each record that arrives, and first those since the last one logged, until cancelled."""
    digests = None
    seen = None
    while True:
        with suppress(RegistryUnavailable):  # the registry logs the outage
            seed = writer.network.seed
            generation = writer.network.keys.generation
            if seed and (now := await writer.store.digests(list(KEPT))) != digests:
                held = set(await writer.history.entries())
                if seen is None:
                    last = orjson.loads(await answer_of(redis.get(keys.NETWORK_LOGGED)) or b"[]")
                    seen = {one for one in held if [generation, *one.version] <= last}
                _log(latest(held - seen, len(held)), seed)
                if held:  # an emptied Redis gets the same entries again
                    seen = held
                    last = [generation, *max(one.version for one in held)]
                    await answer_of(redis.set(keys.NETWORK_LOGGED, orjson.dumps(last)))
                digests = now
        await next_tick(LOG_S)


def _log(entries: Iterable[Entry], seed: bytes) -> None:
    for change in _recorded((one for one in entries if (record := read_record(one, seed)) and record.first), seed):
        at, relay, user, text = change.cells()
        event(_LOG, logging.INFO, "the network has changed", at=at, relay=relay, user=user, change=text)


def _recorded(entries: Iterable[Entry], seed: bytes) -> Iterator[Change]:
    for entry in entries:
        if record := read_record(entry, seed):
            yield from (Change(record.at_s, record.relay, record.user, line) for line in record.lines)
        else:
            yield _without_record(entry, _UNREADABLE)


def _without_record(entry: Entry, line: Line) -> Change:
    at_s = entry.version.sequence / 1000
    return Change(at_s if _TIME_S_MIN < at_s < TIME_S_MAX else 0, None, None, line)


async def _stated(store: DirectoryStore, is_wanted: Callable[[Version], bool], seed: bytes) -> list[Change]:
    """Describe the present entries that have certain versions, apart from those that may lack a record."""
    found = dict[Entry, Fact]()
    names = Directory()
    after = 0
    more = True
    while more:
        numbered, after, more = await store.page(EVERY_CHANNEL, after)
        facts = [(one, fact) for _, one in numbered if is_wanted(one.version) and (fact := fact_of(one))]
        for entry in await store.get({place for _, fact in facts for place in named_places(fact)}):
            names.merge(entry)
        for entry, fact in facts:
            is_ending = isinstance(fact, Slot) and not fact.sealed  # a restore writes these
            if not is_ending and not isinstance(fact, DERIVED):
                found[entry] = fact
    pairs = ((one, one if isinstance(one, Site | Relay) else None) for one in found.values())  # may or may not be new
    lines = describe_all(pairs, names, seed)
    return [_without_record(entry, line) for entry, line in zip(found, lines, strict=True) if line]
