"""Finds received requests and takes them out, for commands and pages. It blocks, and needs no running gateway."""

from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Any, NamedTuple, Protocol, TypeVar

from rmb_peer.queues import keys
from rmb_peer.queues.codec.program_side import Request, UnreadableRequest, read_request
from rmb_peer.queues.leasing.leases import LeaseList, parse_lease
from rmb_peer.queues.received.formats import Head, Member, State, read_head, read_member
from rmb_peer.queues.received.places import places, state_of_list
from rmb_peer.queues.scripts import lua
from rmb_peer.store import exceptions

T = TypeVar("T")

_PAGE = 16
"""Requests per Redis command. Each may be a large message."""

_TEXT_SEARCH = lua("text_search.lua")
_TAKE_OUT = lua("take_out.lua")


class Store(Protocol):
    """A blocking client; see `LetterReader`."""

    def call(self, *words: object) -> Any:
        """Send one command, and return its reply."""

    def run(self, function: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
        """Run an async function that awaits only its first argument, which is like `call`."""


class Stored(NamedTuple):
    """A value of a list, or a member of the retry set with its score. It may be damaged, or a program's own job."""

    place: str
    value: bytes
    member: Member | None = None
    score: float = 0

    @property
    def entry(self) -> bytes:
        """The value as a worker gets it."""
        return self.value[self.member.entry_at :] if self.member else self.value

    @property
    def head(self) -> Head | None:
        """The start of its request."""
        return read_head(self.value, self.member.entry_at if self.member else 0)

    def read(self) -> tuple[Request, State] | None:
        """Parse the whole request, and return it with its state."""
        try:
            request = read_request(self.entry)
        except UnreadableRequest:
            return None
        expires_s = request.timestamp_s + request.expiration_s
        state = self.member.state(self.score, expires_s) if self.member else state_of_list(self.place)
        return (request, state) if state else None


def walk(store: Store, *states: State) -> Iterator[Stored]:
    """Yield all that the places of these states hold, some possibly twice. Dead letters have a reader of their own."""
    for place in store.run(places, states):
        yield from _members(_scanned(store)) if place == keys.LATER else _entries(store, place)


def leased(store: Store) -> Iterator[tuple[LeaseList, bytes]]:
    """Yield each registered lease list that holds an entry, with its newest one."""
    for name in store.call("SMEMBERS", keys.LEASES):
        with suppress(exceptions.ResponseError):  # the key is not a list
            if (lease := parse_lease(name.decode(errors="backslashreplace"))) and (
                entry := store.call("LINDEX", name, 0)
            ):
                yield lease, entry


def due_first(store: Store, count_max: int) -> Iterator[Stored]:
    """Yield the first members of the retry set. Unlike a sample, these include the retries among many for tomorrow."""
    with suppress(exceptions.ResponseError):
        for at in range(0, count_max, _PAGE):
            if not (rows := store.call("ZRANGE", keys.LATER, at, min(at + _PAGE, count_max) - 1, "WITHSCORES")):
                return
            is_flat = isinstance(rows[0], bytes)  # RESP 2
            yield from _members(zip(rows[::2], rows[1::2], strict=True) if is_flat else rows)


def matching(store: Store, place: str, texts: Callable[[], Sequence[bytes]]) -> Iterator[Stored]:
    """Yield the values that contain one of `texts`, until there is no text left. They come without their payloads.

    The value of a dead letter is its id.
    """
    kind = {keys.LATER: "set", keys.DEAD: "letters"}.get(place, "list")
    position = None
    while position != b"" and (wanted := texts()):
        position, *rows = store.call("EVAL", _TEXT_SEARCH, 1, place, kind, position or "", *wanted)
        found = _members(rows) if kind == "set" else (Stored(place, value) for (value,) in rows)
        yield from takewhile(lambda _: texts(), found)


def take_out(store: Store, one: Stored, reply_list: str, response: bytes, *, is_declined: bool) -> bool:
    """Replace a request by an error response, and return whether it was still there.

    If the operator has declined it, its sender learns whether a worker has had it. Otherwise it may have run.
    """
    ending = "declined" if is_declined else ""
    return bool(store.call("EVAL", _TAKE_OUT, 2, one.place, reply_list, one.value, response, ending))


def _entries(store: Store, name: str) -> Iterator[Stored]:
    """Read from the newest entry, so that pushes and pops hide none."""
    at = 0
    while entries := store.call("LRANGE", name, at, at + _PAGE - 1):
        yield from (Stored(name, entry) for entry in entries)
        at += _PAGE


def _scanned(store: Store) -> Iterator[Sequence[Any]]:
    cursor = None
    with suppress(exceptions.ResponseError):  # the key is not a sorted set; the gateway logs that
        while cursor != 0:
            cursor, rows = store.call("ZSCAN", keys.LATER, cursor or 0, "COUNT", _PAGE)
            yield from rows


def _members(rows: Iterable[Sequence[Any]]) -> Iterator[Stored]:
    return (Stored(keys.LATER, value, member, float(score)) for value, score in rows if (member := read_member(value)))
