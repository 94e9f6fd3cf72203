"""A relay's copy of its network's directory, in Redis. It merges entries by the same rule as `Directory`.

Entries are numbered by the counter of the registry's change feed, so one position covers records and entries.
A merge also applies them to the registry: a site gets its id, and loses its record or its signed name.
"""

import heapq
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import groupby, islice
from typing import Any, NamedTuple

import orjson

from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from relay.store.disk import sync_to_disk
from relay.store.script_keys import DELETION_KEYS
from rmb_peer.protocol.directory.entry import BEFORE_ALL, DIGEST_MODULUS, Entry, Place, Version
from rmb_peer.protocol.directory.facts import (
    SITES,
    Fact,
    Removal,
    Site,
    Suspension,
    fact_of,
    is_final,
    labels_of,
    rank,
    removal_place,
    site_place,
    wins,
)
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.keys_fact import Keys
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.store.lua_folder import LuaFolder

EVERY_CHANNEL = "*"

SITE_CHANNEL = "#"
"""With a twin id after it, this selects that site's `Site` and `Membership` entries, as if they were a channel."""

PAGE = 500

PAGE_BYTES_MAX = 512 * 1024
"""Maximum size of the JSON on a `StoredPage`."""

MERGE_KEYS = (
    *DELETION_KEYS,
    keys.REGISTRY_CLAIMS,
    keys.DIRECTORY_ENTRIES,
    keys.DIRECTORY_FEED,
    keys.DIRECTORY_DIGESTS,
    keys.DIRECTORY_LABELS,
    keys.DIRECTORY_STATE,
    keys.ARRIVALS,
)
"""The keys of `MERGE_SCRIPT`."""

KEY_REPLACED = "the network's signing key was replaced, and this relay serves nobody until it has the new directory"

_lua = partial(LuaFolder("relay/directory"), MODULUS=DIGEST_MODULUS)
MERGE_SCRIPT = _lua("merge.lua")


class Position(NamedTuple):
    """The state of a copy: how many merges have changed it, and its greatest version."""

    merges: int
    latest: Version


class Merged(NamedTuple):
    """An entry that was added, and the one that it replaced."""

    entry: Entry
    replaced: Entry | None


class Page(NamedTuple):
    """Entries in the order in which this copy got them, each with its change number.

    Attributes:
        next: the number after which the next page starts.
        more: whether there may be further entries.
    """

    numbered: list[tuple[int, Entry]]
    next: int
    more: bool


class Stored(NamedTuple):
    """An unparsed entry, with its change number."""

    number: int
    place: str
    json: bytes

    @property
    def channel(self) -> str:
        """The entry's channel."""
        return self.place.partition(" ")[0]


class StoredPage(NamedTuple):
    """Like `Page`, with unparsed entries."""

    entries: list[Stored]
    next: int
    more: bool


def first_page(entries: list[Stored], until: int, limit: int) -> StoredPage:
    """Return the first page of `entries`, which are in order and complete up to the change number `until`."""
    size = 0
    for at, entry in enumerate(entries):
        size += len(entry.json)
        if at == limit or size > PAGE_BYTES_MAX:
            return StoredPage(entries[:at], entry.number - 1, True)
    return StoredPage(entries, until, False)


def _numbered_place(member: bytes) -> tuple[int, str]:
    """Parse a member of `keys.DIRECTORY_FEED`."""
    channel, number, rest = member.decode().split(" ", 2)
    return int(number, 16), rest if channel == EVERY_CHANNEL else f"{channel} {rest}"


class DirectoryStore:
    """The directory in Redis. Any process may read and merge. Any method may raise `RegistryUnavailable`."""

    def __init__(self, redis: Store, on_change: Callable[[], None] = lambda: None, *, merge_script: Any = None) -> None:
        """Use `redis`, which the caller owns; `on_change` is called after this object has added entries.

        `merge_script` runs `MERGE_SCRIPT` for a replica of a shared registry.
        """
        self._redis: Any = redis
        self._on_change = on_change
        self.after_merge: list[Callable[[list[Merged]], Awaitable[None]]] = []
        self.before_receive: list[Callable[[list[Entry]], Awaitable[None]]] = []
        self.after_receive: list[Callable[[list[Merged], list[Entry]], Awaitable[None]]] = []
        self._merge = merge_script or self._redis.register_script(MERGE_SCRIPT)
        self._labelled = self._redis.register_script(_lua("labelled.lua"))

    async def merge(self, entries: Sequence[Entry], *, seen: Position | None = None) -> list[Merged] | None:
        """Atomically add verified entries, at most about `PAGE`, and return those that were new.

        With `seen`, return `None` and add nothing if the copy has changed since that position was read.
        Entries of a replaced signing key raise `RegistryUnavailable`: the caller may not have heard of that yet.
        """
        held = await self.get({entry.place for entry in entries if is_final(entry.place)})
        arguments = _arguments(entries, held, seen, b"")
        while isinstance(added := await answer_of(self._merge(keys=MERGE_KEYS, args=arguments)), bytes):
            _check_signed(entries, added)
            arguments = _arguments(entries, held, seen, added)
        if added is None:
            return None
        if added:
            self._on_change()
        merged = [Merged(entries[at - 1], Entry.from_json(orjson.loads(old)) if old else None) for at, old in added]
        for listener in self.after_merge:
            await listener(merged)
        return merged

    async def receive(self, entries: Sequence[Entry]) -> list[Merged]:
        """Like `merge`, for entries from another party. Those with an impossible version are left out.

        `before_receive` gets the others. `after_receive` gets the added entries and those left out.
        """
        now_s = time.time()
        possible = [one for one in entries if one.version.is_possible(now_s)]
        for prepare in self.before_receive:
            await prepare(possible)
        merged = await self.merge(possible) or []
        for listener in self.after_receive:
            await listener(merged, [one for one in entries if not one.version.is_possible(now_s)])
        return merged

    async def reset(self, signed_by: NetworkKeys, entries: Sequence[Entry]) -> bool:
        """Atomically replace all entries and their effects, if the key is later. See `reset_directory`."""
        script = self._redis.register_script(_lua("reset.lua"))
        arguments = _arguments(entries, (), None, _generation_of(signed_by))
        return await answer_of(script(keys=[*MERGE_KEYS, keys.REGISTRY_FEED], args=arguments)) is not None

    async def has_key(self, signed_by: NetworkKeys) -> bool:
        """Return whether the last `reset` was for this signing key."""
        return bool(await answer_of(self._redis.hget(keys.DIRECTORY_STATE, "generation")) == _generation_of(signed_by))

    async def note_later(self, signed_by: NetworkKeys, entries: Sequence[Entry]) -> None:
        """Make this copy void until a `reset`, if the key is later. The first of its entries states the keys."""
        listed = orjson.dumps([entry.to_json() for entry in entries])
        arguments = [_generation_of(signed_by), (signed_by.recovery or b"").hex(), listed]
        await answer_of(self._redis.register_script(_lua("later.lua"))(keys=MERGE_KEYS, args=arguments))
        await self.sync_to_disk()

    async def later(self) -> list[Entry]:
        """Return the entries of `note_later`; none unless this copy is void."""
        stored = await answer_of(self._redis.hget(keys.DIRECTORY_STATE, "later"))
        return list(map(Entry.from_json, orjson.loads(stored.partition(b" ")[2]))) if stored else []

    async def note_rival(self) -> bool:
        """Store that a second recovery key was seen, until a `reset`. Return whether that is new."""
        return bool(await answer_of(self._redis.hsetnx(keys.DIRECTORY_STATE, "rival", 1)))

    async def sync_to_disk(self) -> None:
        """Wait until all merged entries are on disk, if Redis is the embedded one."""
        try:
            await answer_of(sync_to_disk(self._redis))
        except RegistryUnavailable as error:
            raise RegistryUnavailable(f"the change is made, but may not be on disk: {error.__cause__}") from error

    async def position(self) -> Position:
        """Return the copy's current position."""
        merges, latest = await answer_of(self._redis.hmget(keys.DIRECTORY_STATE, ["merges", "latest"]))
        return Position(int(merges or 0), Version(int(latest[:8], 16), int(latest[8:], 16)) if latest else BEFORE_ALL)

    async def get(self, places: Iterable[Place | str]) -> list[Entry]:
        """Return the entries of those places that have one."""
        return [entry for _, entry in await self.numbered(places)]

    async def not_held(self, entries: Sequence[Entry]) -> list[Entry]:
        """Return those of the entries that a merge would add."""
        held = {entry.place: entry for entry in await self.get({entry.place for entry in entries})}
        return [entry for entry in dict.fromkeys(entries) if wins(entry, held.get(entry.place))]

    async def numbered(self, places: Iterable[Place | str]) -> list[tuple[int, Entry]]:
        """Like `get`, with the change number of each entry."""
        stored = await self._stored(list(map(str, places)))
        return [(one.number, Entry.from_json(orjson.loads(one.json))) for one in stored]

    async def _stored(self, places: list[str]) -> list[Stored]:
        values = await answer_of(self._redis.hmget(keys.DIRECTORY_ENTRIES, places)) if places else []
        parts = ((place, *value.split(b" ", 2)) for place, value in zip(places, values, strict=True) if value)
        return [Stored(int(number, 16), place, text) for place, _, number, text in parts]

    async def _listed(self, channels: Collection[str], after: int, limit: int) -> list[tuple[int, str]]:
        """Return the change numbers and places of the first entries of the channels after a change number."""
        pipe = self._redis.pipeline(transaction=False)
        own: list[str] = []
        for channel in channels:
            if twin_id := channel.partition(SITE_CHANNEL)[2]:
                own += [str(site_place(int(twin_id))), *await self._places(f"groups:{twin_id}")]
                continue
            pipe.zrangebylex(keys.DIRECTORY_FEED, f"[{channel} {after + 1:016x}", f"({channel}!", start=0, num=limit)
        of_channels = [map(_numbered_place, found) for found in await answer_of(pipe.execute())]
        of_sites = sorted((one.number, one.place) for one in await self._stored(own) if one.number > after)
        return [one for one, _ in islice(groupby(heapq.merge(of_sites, *of_channels)), limit)]

    async def stored_page(self, channels: Collection[str], after: int, until: int, limit: int) -> StoredPage:
        """Return entries of the channels between two change numbers. The feed must have reached `until` already."""
        listed = [one for one in await self._listed(channels, after, limit + 1) if one[0] <= until]
        end = until if len(listed) <= limit else listed[limit][0] - 1
        current = await self._stored([place for _, place in listed[:limit]])
        page = first_page([one for one in current if one.number <= end], end, limit)  # others were just replaced
        return page._replace(more=page.next < until)

    async def page(self, channel: str, after: int, limit: int = PAGE) -> Page:
        """Return the entries of a channel, or of `EVERY_CHANNEL`, that this copy got after a change number."""
        listed = await self._listed([channel], after, limit)
        last = listed[-1][0] if listed else after
        current = await self.numbered([place for _, place in listed])
        kept = [one for one in current if one[0] <= last]  # an entry may have been replaced between the two reads
        return Page(kept, last, len(listed) == limit or len(kept) < len(current))

    async def catch_up(self, directory: Directory, channel: str, after: int = 0) -> tuple[list[Entry], int]:
        """Merge a channel's entries after a change number into `directory`; return the new ones and the last number."""
        added: list[Entry] = []
        while True:
            numbered, after, more = await self.page(channel, after)
            added += (entry for _, entry in numbered if directory.merge(entry))
            if not more:
                return added, after

    async def digests(self, channels: Sequence[str] = ()) -> dict[str, int]:
        """Return the digest of each of the channels; by default, of each one that has entries."""
        if channels:
            found = await answer_of(self._redis.hmget(keys.DIRECTORY_DIGESTS, channels))
            return {channel: int(digest or 0) for channel, digest in zip(channels, found, strict=True)}
        stored = await answer_of(self._redis.hgetall(keys.DIRECTORY_DIGESTS))
        return {channel.decode(): int(digest) for channel, digest in stored.items()}

    async def labelled(self, *labels: str) -> list[Entry]:
        """Return the current entries of all places that have or ever had one of the labels; see `labels_of`."""
        return await self.get(await self._places(*labels))

    async def _places(self, *labels: str) -> list[str]:
        found = await answer_of(self._labelled(keys=[keys.DIRECTORY_LABELS], args=labels)) if labels else []
        return [member.decode().partition(" ")[2] for member in found]

    async def invited(self, digests: Sequence[str], limit: int = -1) -> list[set[int]]:
        """Return the ids of up to `limit` sites that have joined with each invitation, including removed ones."""
        pipe = self._redis.pipeline(transaction=False)
        for one in digests:
            pipe.zrangebylex(keys.DIRECTORY_LABELS, f"[invitation:{one} ", f"(invitation:{one}!", start=0, num=limit)
        found = await answer_of(pipe.execute())
        return [{int(member.split()[-1].removeprefix(b"removed/")) for member in members} for members in found]

    async def names(self, prefix: str = "", limit: int = PAGE) -> AsyncIterator[list[tuple[str, int]]]:
        """Yield pages of the names that sites have or ever had, each with the site's id, sorted by name."""
        start = f"[name:{prefix}".encode()
        while found := await answer_of(
            self._redis.zrangebylex(keys.DIRECTORY_LABELS, start, f"(name:{prefix}~", start=0, num=limit)
        ):
            words = (member.decode().removeprefix("name:").split() for member in found)
            yield [(name, int(twin_id)) for name, _, twin_id in words]
            start = b"(" + found[-1]

    async def about_site(self, *twin_ids: int) -> Directory:
        """Return the part of the directory that decides the membership, names and groups of up to `PAGE` sites."""
        own = (place for one in twin_ids for place in (site_place(one), removal_place(one), Suspension(one).place))
        part = Directory([*await self.get(own), *await self.labelled(*(f"groups:{one}" for one in twin_ids))])
        await self._add_claims(part, [site.name for one in twin_ids if (site := part.site(one)) and site.name])
        return part

    async def holder(self, name: str) -> int | None:
        """Return the id of the site that has a name."""
        await self._add_claims(part := Directory(), [name])
        return part.holder(name)

    async def _add_claims(self, part: Directory, names: list[str]) -> None:
        claims = [one for one in await self.labelled(*(f"name:{name}" for name in names)) if one != part.get(one.place)]
        ids = [fact.twin_id for fact in map(fact_of, claims) if isinstance(fact, Site)]
        for entry in (*claims, *await self.get(map(removal_place, ids))):
            part.merge(entry)

    async def count_sites(self, removed: Iterable[int]) -> int:
        """Return the number of sites, given the ids of the removed ones."""
        count = await answer_of(self._redis.zlexcount(keys.DIRECTORY_FEED, f"[{SITES} ", f"({SITES}!"))
        places = [str(site_place(twin_id)) for twin_id in removed]
        for start in range(0, len(places), PAGE):
            count -= sum(
                map(bool, await answer_of(self._redis.hmget(keys.DIRECTORY_ENTRIES, places[start : start + PAGE])))
            )
        return int(count)

    async def displaced(self) -> list[Site]:
        """Return the sites whose name a later site has. This reads all names."""
        found = dict[int, Site]()
        last = None
        async for page in self.names():
            names = [name for name, _ in page]
            repeated = {name for before, name in zip([last, *names], names, strict=False) if name == before}
            await self._add_claims(part := Directory(), list(repeated))
            last = names[-1]
            for site in map(fact_of, await self.labelled(*(f"name:{name}" for name in repeated))):
                if (
                    isinstance(site, Site)
                    and site.name in repeated
                    and site.twin_id not in part.removed
                    and not part.name_of(site.twin_id)
                ):
                    found[site.twin_id] = site
        return list(found.values())

    async def without_name(self, sites: Sequence[Site]) -> list[int]:
        """Return the ids of those of the sites that have no name, or whose name a later site has."""
        await self._add_claims(part := Directory(), [site.name for site in sites if site.name])
        return [site.twin_id for site in sites if not site.name or part.holder(site.name) != site.twin_id]


def _arguments(
    entries: Sequence[Entry], held: Sequence[Entry], seen: Position | None, generation: bytes
) -> list[str | bytes]:
    ranks = " ".join(f"{_order_of(entry)}={rank(entry)}" for entry in (*held, *entries) if is_final(entry.place))
    arguments: list[str | bytes] = ["" if seen is None else str(seen.merges), ranks, generation]
    for entry in entries:
        fact = fact_of(entry)
        text = orjson.dumps(entry.to_json())
        arguments += [*entry.place, _order_of(entry), " ".join(labels_of(fact)), text, _effect_of(fact)]
    return arguments


def _generation_of(signed_by: NetworkKeys) -> bytes:
    return f"{signed_by.generation:016x}{signed_by.signing.hex()}".encode()


def _check_signed(entries: Sequence[Entry], generation: bytes) -> None:
    if generation in (b"later", b""):
        raise KeyReplaced(KEY_REPLACED)
    try:
        for entry in entries:
            entry.verify(bytes.fromhex(generation[16:].decode()))
    except InvalidSignature:
        raise RegistryUnavailable("the network's signing key has just been replaced: try again") from None


def _order_of(entry: Entry) -> str:
    return f"{entry.version.epoch:08x}{entry.version.sequence:016x}{entry.signature.hex()}"


def _effect_of(fact: Fact | None) -> str:
    """Return the function of `projection.lua` that applies a fact, and its arguments."""
    match fact:
        case Site(twin_id, account, name):
            return f"site {twin_id} {account.hex()} {name or ''}"
        case Suspension(twin_id, is_suspended):
            return f"suspension {twin_id} {'suspended' if is_suspended else 'active'}"
        case Removal(twin_id, barred):
            return f"removal {twin_id} {' '.join(key.hex() for key in barred)}"
        case Keys(recovery):
            return f"pin {recovery.hex()}"
    return ""


class KeyReplaced(RegistryUnavailable):
    """This relay lacks the directory of the network's new signing key."""
