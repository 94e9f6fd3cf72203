"""The registry's change feed in Redis: a sorted set with the number of each twin's latest change."""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, NamedTuple

import orjson

from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.errors import RegistryUnavailable

if TYPE_CHECKING:
    from relay.directory.store import StoredPage

ENTRIES_MAX = 1000
"""Maximum number of directory entries on a page. They do not count against the page's limit of twins."""

EXCLUDED_MAX = 1000
"""Maximum number of exclusions on a page of the feed. They do not count against the page's limit of twins."""


class ExclusionChange(NamedTuple):
    """A twin that was deleted, suspended or let in again: its id, the change number, and its state as JSON."""

    twin_id: int
    number: int
    entry: bytes


@dataclass(frozen=True, slots=True)
class Changes:
    """A page of the registry's change feed, in which each twin appears once, at its latest change.

    Attributes:
        feed: the feed's identifier; if it differs from the last one seen, start again from 0.
        next: the change number to pass as `after` for the next page.
        records: the current records, as JSON.
        restored: whether `after` is ahead of the feed because Redis was restored from a backup. `feed` then has another
            value, so that the caller starts again.
        numbers: the twin id and change number of each record; empty if the page was not read from Redis.
        more: whether Redis may have further changes.
        excluded: the changes of exclusions, if they were requested.
        entries: the requested entries of the network's directory, as JSON.
        latest: the feed's change number just before the page was read from Redis, otherwise 0.
    """

    feed: str
    next: int
    records: list[bytes]
    restored: bool = False
    numbers: tuple[tuple[int, int], ...] = ()
    more: bool = False
    excluded: tuple[ExclusionChange, ...] = ()
    entries: tuple[bytes, ...] = ()
    latest: int = 0

    @property
    def end(self) -> int:
        """The number up to which this page omits no twin. It is above `next` if only the directory has changed."""
        return self.next if self.more else max(self.next, self.latest)

    def with_entries(self, page: "StoredPage") -> "Changes":
        """Return this page with the entries up to `end`. If there are too many, see `with_excluded`."""
        entries = tuple(entry.json for entry in page.entries)
        return replace(self, next=page.next, more=self.more or page.more, entries=entries)

    def with_excluded(self, excluded: Sequence[ExclusionChange]) -> "Changes":
        """Return this page with exclusions, which are in the order of their numbers.

        If there are too many, `next` is lowered, and the next page repeats some records. Leaving those out here would
        let a client miss an essential change that it takes for routine.
        """
        if len(excluded) > EXCLUDED_MAX:
            kept = tuple(excluded[:EXCLUDED_MAX])
            return replace(self, next=kept[-1].number, more=True, excluded=kept)
        return replace(self, next=max(self.next, excluded[-1].number), excluded=tuple(excluded)) if excluded else self

    @property
    def twins(self) -> list[SignedTwin]:
        """The twin records on this page of the registry's change feed, parsed from JSON."""
        return read_records(self.records)


async def read_changes(redis: Any, after: int | None, limit: int, *, excluded: bool = False) -> Changes:
    """Read one page of the feed from Redis; see `RegistryStore.changes`."""
    pipe = redis.pipeline(transaction=False)
    pipe.get(keys.REGISTRY_FEED)
    pipe.get(keys.REGISTRY_LAST_CHANGE)
    if after is not None:
        pipe.zrangebyscore(keys.REGISTRY_CHANGES, f"({after}", "+inf", start=0, num=limit, withscores=True)
        if excluded:
            first = {"start": 0, "num": EXCLUDED_MAX + 1}
            pipe.zrangebyscore(keys.EXCLUSION_CHANGES, f"({after}", "+inf", withscores=True, **first)
    feed, last, *found = await answer_of(pipe.execute())
    if feed is None:  # a full Redis would reject even a write that changes nothing
        await answer_of(redis.set(keys.REGISTRY_FEED, secrets.token_hex(8), nx=True))
        return await read_changes(redis, after, limit, excluded=excluded)
    name = feed.decode() if isinstance(feed, bytes) else str(feed)
    last_change = int(last or 0)
    if after is None:
        return Changes(name, last_change, [])
    if after > last_change:
        return Changes(f"{name}-restored", after, [], restored=True)
    page = replace(await _record_page(redis, name, after, limit, found[0]), latest=last_change)
    end = page.end  # a record may have changed between the two reads
    if not (excluded and (numbered := [(int(one), int(number)) for one, number in found[1] if number <= end])):
        return page
    entries = await answer_of(redis.hmget(keys.EXCLUSIONS, [twin_id for twin_id, _ in numbered]))
    pairs = zip(numbered, entries, strict=True)
    return page.with_excluded([ExclusionChange(*change, entry) for change, entry in pairs if entry is not None])


async def _record_page(redis: Any, name: str, after: int, limit: int, found: list[tuple[bytes, float]]) -> Changes:
    numbered = [(int(twin_id), int(number)) for twin_id, number in found]
    if not numbered:
        return Changes(name, after, [])
    stored = await answer_of(redis.hmget(keys.REGISTRY_RECORDS, [twin_id for twin_id, _ in numbered]))
    records = {change: record for change, record in zip(numbered, stored, strict=True) if record is not None}
    return Changes(name, numbered[-1][1], list(records.values()), numbers=tuple(records), more=len(numbered) == limit)


def is_routine(record: bytes, mark: bytes | None, seen: int) -> bool:
    """Return whether a changed record can matter to no cache that knows all changes up to the number `seen`.

    That is true for a twin's first version, and if only the prekey has been replaced since. `mark` is the twin's entry
    in `keys.PREKEY_MARKS`. If it is missing or stale, a change is not routine.
    """
    try:
        fields = orjson.loads(record)
        if fields["version"] == 1:
            return True
        version, since = map(int, (mark or b"").split())
        return bool(fields.get("prekey")) and version == fields["version"] and since <= seen
    except (ValueError, KeyError, TypeError):
        return False


def read_records(stored: Sequence[bytes]) -> list[SignedTwin]:
    """Parse stored JSON records, or raise `RegistryUnavailable`."""
    try:
        return [SignedTwin.from_json(orjson.loads(record)) for record in stored]
    except (orjson.JSONDecodeError, BadRequest) as error:
        raise RegistryUnavailable(f"a stored record cannot be read: {error}") from error
