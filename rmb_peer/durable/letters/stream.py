"""An operator's steps on the stream of dead letters. Each is short, and works while Redis is full."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from redis.exceptions import ResponseError

from rmb_peer.durable.letters.letter import FAILURE_GROUPS, Letter
from rmb_peer.durable.scripts import lua
from rmb_peer.queues import keys
from rmb_peer.queues.dead.dead_totals import INDEXED_FIELD
from rmb_peer.queues.keys import FILES
from rmb_peer.queues.received.formats import read_head
from rmb_peer.store.errors import cannot_save

NO_TARGET = (
    "it is from another gateway, has no content, or could undo later requests, so only its program can send it again, "
    "unless its reason in `dead show` names a site that has the content"
)

KEY_TAKEN = "another message with its idempotency key has arrived, so the work would be done twice: purge this letter"

LATE_COPY = (
    "its sender can retry it too, and it would then run twice; if the sender will not, or its retry has not run, "
    "use `dead retry --take-over`"
)

FILE_GONE = "its file was lost in a restore, so only its sender can send it again: purge this letter"

_PAGE_LETTERS = 500

_PAGE = lua("dead_page.lua")
_REMOVE = lua("dead_remove.lua")


_SET = 'redis.call("DEL", KEYS[2]) redis.call("HSET", KEYS[1], unpack(ARGV))'


class Moved(NamedTuple):
    """The result of one step of a retry.

    Attributes:
        handled: how many of the first ids need no further step.
        ids: those of them that still existed, and were moved.
        obstacle: why the list accepts no more, if it does not.
        is_full: whether that may pass: it is its length, or a disk that awaits a compaction.
        key_taken: the handled ids whose letters stay, because another message has their key.
    """

    handled: int
    ids: list[str]
    obstacle: str | None = None
    is_full: bool = False
    key_taken: Sequence[str] = ()


class DeadStream:
    """The dead letters in a gateway's Redis, through a synchronous client."""

    def __init__(self, redis: Any) -> None:
        self._redis = redis

    def entries(self) -> Iterator[tuple[str, dict[bytes, bytes]]]:
        """Yield the id and fields of each letter that exists now, oldest first. A few megabytes are read at a time."""
        newest = self._redis.xrevrange(keys.DEAD, count=1)
        first = "-"
        while newest and (rows := self._page("XRANGE", first, newest[0][0].decode(), _PAGE_LETTERS)):
            yield from rows
            first = "(" + rows[-1][0]

    def latest(self, count: int) -> list[tuple[str, dict[bytes, bytes]]]:
        """Return the newest `count` of the `entries`, oldest first; fewer if they exceed a few megabytes."""
        return self._page("XREVRANGE", "+", "-", count)[::-1]

    def _page(self, command: str, first: str, last: str, count: int) -> list[tuple[str, dict[bytes, bytes]]]:
        rows = self._redis.eval(_PAGE, 1, keys.DEAD, first, last, command, count)
        return [(entry.decode(), dict(zip(flat[::2], flat[1::2], strict=True))) for entry, flat in rows]

    def departure(self, target: str, raw: bytes) -> str | None:
        """Return why a letter should not go to the list `target`, if it is the request of a departed site."""
        sender = None if target.startswith(keys.SYSTEM_PREFIX) else read_head(raw)
        if sender is None or (reason := self._redis.hget(keys.DEPARTED, sender.twin)) is None:
            return None
        return f"{reason.decode(errors='replace')}; if you trust the request, use `dead retry --any-sender`"

    def lacks_file(self, letter: Letter) -> bool:
        """Return whether a letter is a received request whose file `restore` has not found."""
        head = read_head(letter.raw) if letter.file else None
        return bool(head and not self._redis.hexists(FILES, head.name))

    def retry(self, target: str, ids: Sequence[str]) -> Moved:
        """Atomically move the first of these letters to the list `target`."""
        try:
            handled, is_full, key_taken, *moved = self._remove(target, ids)
        except ResponseError as error:
            return Moved(0, [], f"the list {target!r} rejected the message: {error}", cannot_save(error))
        obstacle = f"the list {target!r} is full" if is_full else None
        return Moved(handled, _texts(moved), obstacle, bool(is_full), _texts(key_taken))

    def purge(self, ids: Sequence[str]) -> list[str]:
        """Delete letters, and return the ids of those that still existed."""
        return _texts(self._remove("", ids)[3:])

    def failures(self, after: str, ids_max: int, until: str | None = None) -> tuple[int, list[str]]:
        """Count the letters of durable messages after the id `after`, and up to the id `until`.

        Return their number, and the newest ids, the newest first.
        """
        unindexed = self._unindexed_failures(after, until)
        count = len(unindexed)
        end = f"{_sortable(until)}!" if until else "~"
        if unindexed:  # the gateway may have indexed them by now
            end = _sortable(unindexed[-1])
        members: list[bytes] = []
        with suppress(ResponseError):  # the key is not a sorted set; the gateway logs that
            for group in "drj":
                first = f"({group}{_sortable(after)}!"
                last = f"({group}{end}"
                count += self._redis.zlexcount(keys.DEAD_INDEX, first, last)
                members += self._redis.zrevrangebylex(keys.DEAD_INDEX, last, first, 0, ids_max)
        newest = sorted((member[1:] for member in members), reverse=True)[:ids_max]
        indexed = [b"-".join(re.findall(rb"\d+", member)[:2]).decode() for member in newest]
        return count, (unindexed + indexed)[:ids_max]

    def _unindexed_failures(self, after: str, until: str | None) -> list[str]:
        """Return the ids of the `failures` in the newest page of letters that are not indexed yet, the newest first."""
        try:
            indexed = self._redis.hget(keys.DEAD_TOTALS, INDEXED_FIELD) or b"0-0"
            known = max(indexed.decode(errors="replace"), after, key=_sortable)
            rows = self._page("XREVRANGE", until or "+", f"({known}", _PAGE_LETTERS)
        except ResponseError:  # a key is corrupt, or scripts are not permitted
            return []
        return [entry for entry, fields in rows if fields.get(b"group", b"").decode(errors="replace") in FAILURE_GROUPS]

    def acknowledge(self, fields: Mapping[str, int | str]) -> None:
        """Store fields of the totals that say what the operator has seen."""
        if fields:
            self._redis.eval(_SET, 2, keys.DEAD_TOTALS, keys.PROBE, *(word for one in fields.items() for word in one))

    def _remove(self, target: str, ids: Sequence[str]) -> Any:
        return self._redis.eval(_REMOVE, 1, keys.DEAD, target, keys.LIST_ENTRIES_MAX, *ids)


def _sortable(entry: str) -> str:
    """Return an id as `sortable` in `dead_index.lua` does."""
    return "".join(chr(64 + len(part)) + part for part in entry.split("-"))


def _texts(ids: Sequence[bytes]) -> list[str]:
    return [one.decode() for one in ids]
