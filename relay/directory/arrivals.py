"""This relay's notes of when each value of the directory arrived. Unlike versions, no key can forge them."""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import orjson

from relay.directory.store import EVERY_CHANNEL, DirectoryStore
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.protocol.directory.entry import Entry, Place, Version

OWN = "own"
RECEIVED = "received"
UNKNOWN = "unknown"


class Arrival(NamedTuple):
    """A value that a place has or had.

    Attributes:
        at_us: Unix microseconds by the clock of Redis, equal for the entries of one merge.
        until_us: when it was replaced, or 0.
        origin: `OWN` if this relay wrote it. For `UNKNOWN`, `at_us` is only the earliest possible time.
        entry: without a signature.
    """

    at_us: int
    until_us: int
    origin: str
    entry: Entry


class Arrivals(NamedTuple):
    """The values of each place, the present one last; when the notes begin; and the last `replace-key` here."""

    places: dict[Place, list[Arrival]]
    start_us: int
    replaced_us: int


async def read_arrivals(redis: Any) -> Arrivals:
    """Return the whole directory with its notes, or raise `RegistryUnavailable`."""
    store = DirectoryStore(redis)
    places = dict[Place, list[Arrival]]()
    after = 0
    more = True
    while more:
        numbered, after, more = await store.page(EVERY_CHANNEL, after)
        start, *stored = await answer_of(redis.hmget(keys.ARRIVALS, ["start", *(str(e.place) for _, e in numbered)]))
        places |= {entry.place: _values(entry, notes) for (_, entry), notes in zip(numbered, stored, strict=True)}
    return Arrivals(places, int(start or await clock_us(redis)), await key_replaced_us(redis))


async def own_entries(redis: Any, held: Sequence[Entry]) -> list[Entry]:
    """Return those of the directory's entries that this relay wrote, as opposed to received."""
    return [entry for entry, values in zip(held, await values_of(redis, held), strict=True) if values[-1].origin == OWN]


async def values_of(redis: Any, held: Sequence[Entry]) -> list[list[Arrival]]:
    """Return for each of the directory's entries the values that its place has had, the present one last."""
    stored = await answer_of(redis.hmget(keys.ARRIVALS, [str(entry.place) for entry in held])) if held else []
    return [_values(entry, notes) for entry, notes in zip(held, stored, strict=True)]


async def key_replaced_us(redis: Any) -> int:
    """Return the time of the last `replace-key` at this relay, or 0."""
    return int(await answer_of(redis.hget(keys.ARRIVALS, "replaced")) or 0)


async def clock_us(redis: Any) -> int:
    """Return the time by the clock of the notes."""
    seconds, microseconds = await answer_of(redis.time())
    return int(seconds * 10**6 + microseconds)


def stored_form(arrivals: Arrivals) -> dict[str, str]:
    """Return the fields of `keys.ARRIVALS`."""
    fields = {str(place): _notes(values) for place, values in arrivals.places.items()}
    return fields | {"start": str(arrivals.start_us), "replaced": str(arrivals.replaced_us)}


def _notes(values: Iterable[Arrival]) -> str:
    notes = [
        [str(at), str(until), origin, f"{entry.version.epoch:08x}{entry.version.sequence:016x}", entry.value]
        for at, until, origin, entry in values
    ]
    return orjson.dumps(notes).decode()


def _values(present: Entry, stored: bytes | None) -> list[Arrival]:
    values = []
    for at, until, origin, order, value in orjson.loads(stored or "[]"):
        version = Version(int(order[:8], 16), int(order[8:], 16))
        values.append(Arrival(int(at), int(until), origin, Entry(present.place, version, value, b"")))
    if not values or values[-1].entry.value != present.value:  # the present value has no note
        values.append(Arrival(values[-1].at_us if values else 0, 0, UNKNOWN, present._replace(signature=b"")))
    return values
