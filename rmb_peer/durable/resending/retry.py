"""The retry of many dead letters: in their original order, and only as fast as lists, quotas and disk have room.

The letters are chosen first, so one that fails again is not retried twice. One that finds no room stays a dead letter,
and so do the later ones for its list or site.
"""

import math
import struct
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import NamedTuple

from rmb_peer.durable.allowance import OVERHEAD_BYTES, Allowance
from rmb_peer.durable.keys import TOTALS
from rmb_peer.durable.letters.letter import Letter, fields_of, sites_of
from rmb_peer.durable.letters.reader import PAGE, LetterReader
from rmb_peer.durable.letters.stream import FILE_GONE, KEY_TAKEN, LATE_COPY, NO_TARGET
from rmb_peer.durable.quota import copy_bytes_by_twin
from rmb_peer.durable.resending.waiting_cancellations import WaitingCancellations
from rmb_peer.embedded.disk_space import DiskSpace
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues import keys
from rmb_peer.queues.codec.durable_fields import durability_of
from rmb_peer.queues.dead.dead_totals import RESTORED_FIELD

POLL_S = 0.05

DISK_STEPS = 160
DISK_STEP_S = 0.25
"""A step retries this part of the disk's space. The pause after it lets the gateway measure its disk, and compact."""

REREAD_FACTOR = 4
"""The waiting cancellations are read again after this many times the duration of their last reading."""

WRITES = 4
"""The bytes that the retry of one byte adds to the append-only file, at most."""

_NO_DISK = "the disk has no room to write it again: enlarge the disk, then repeat this command"

RESTORED = (
    "it is from before a restore, and may have run since the backup; if it has not, name its id or add --restored"
)

CANCELLED = "a cancellation or a newer version of it waits for this gateway; if the letter remains after that, retry it"

OUTDATED = "it is outdated, because a later replacement for it got error 409; to resend it anyway, name its id"

NOT_FAILURES = (LATE_COPY, CANCELLED, OUTDATED)
"""The reasons for which a letter may stay without failing `dead retry`: its retry is not wanted here."""

_STEP = struct.Struct(">22sQQII")
"""What is kept in memory of a letter: its order, the two parts of its id, its size and its route. It sorts as bytes."""


class _Route(NamedTuple):
    """Where a letter goes: its list and, for a durable message, the destinations whose quotas it needs."""

    target: str
    sites: tuple[str, ...]


class Retry:
    """One bulk retry: `add` each letter, and then iterate over `run`."""

    def __init__(self, store: LetterReader, patience_s: float, on_stay: Callable[[str, str], None]) -> None:
        """`patience_s` is how long to wait for room. `on_stay` gets the id of each letter that stays, and why."""
        self._store = store
        self._patience_s = patience_s
        self._on_stay = on_stay
        self._twins = {name: str(twin) for twin, name in store.site_names().items()}
        self._restored_s = store.dead_totals().number(RESTORED_FIELD)
        self._cancellations = WaitingCancellations(store)
        self._reread_s = -math.inf
        self._steps: list[bytes] = []
        self._routes: dict[_Route, int] = {}
        self._obstacles: dict[str, str] = {}
        """Why nothing more is retried, by list or by site."""
        self._allowance: Allowance | None = None
        self._step_bytes = -1.0
        """What may still be retried before the disk is measured again."""
        self._pushed: deque[tuple[_Route, int]] = deque(maxlen=2 * keys.LIST_ENTRIES_MAX)
        """The routes and sizes of the latest durable messages, which the gateway may not have queued yet."""

    def __len__(self) -> int:
        return len(self._steps)

    def add(self, letter: Letter, *, any_sender: bool = False, restored: bool = True, take_over: bool = False) -> None:
        """Choose a letter.

        Without `any_sender`, the request of a removed or unshared site stays. Without `restored`, a message from before
        the latest restore stays. Without `take_over`, the receiver's copy of a late failure stays.
        A message whose cancellation is waiting always stays.
        """
        if (target := letter.goes_back_to) is None:
            self._on_stay(letter.id, NO_TARGET)
            return
        if self._cancellations.names(letter):
            self._on_stay(letter.id, CANCELLED)
            return
        if not any_sender and (reason := self._store.dead.departure(target, letter.raw)):
            self._on_stay(letter.id, reason)
            return
        if self._store.dead.lacks_file(letter):
            self._on_stay(letter.id, FILE_GONE)
            return
        if not restored and letter.predates(self._restored_s):
            self._on_stay(letter.id, RESTORED)
            return
        if letter.is_late_copy and not take_over:
            self._on_stay(letter.id, LATE_COPY)
            return
        sites, size_bytes = self._quota_use(letter) if target == keys.LOCAL_REQUESTS else ((), len(letter.raw))
        route = self._routes.setdefault(_Route(target, sites), len(self._routes))
        self._steps.append(_STEP.pack(letter.place.encode(), *map(int, letter.id.split("-")), size_bytes, route))

    def ids(self) -> Iterator[str]:
        """Yield the ids of the chosen letters, in the order of their retry."""
        return (name for name, _, _ in self._in_order())

    def run(self) -> Iterator[str]:
        """Retry the chosen letters, and yield the id of each that was moved."""
        batch: list[str] = []
        target = ""
        for name, route, size_bytes in self._in_order():
            if route.target != target or len(batch) == PAGE:
                yield from self._push(target, batch)
                target = route.target
            if size_bytes > self._step_bytes and self._obstacle(route) is None:
                pause_s = DISK_STEP_S if batch else 0
                yield from self._push(target, batch)
                time.sleep(pause_s)
                self._wait_for_disk(target, size_bytes)
            obstacle = self._obstacle(route)
            if obstacle is None and route.sites and self._take(route, size_bytes) is not None:
                yield from self._push(target, batch)
                obstacle = self._obstacle(route) or self._wait_for_quota(route, size_bytes)
            if obstacle is None:
                batch.append(name)
                self._step_bytes -= size_bytes
            else:
                self._on_stay(name, obstacle)
        yield from self._push(target, batch)

    def _in_order(self) -> Iterator[tuple[str, _Route, int]]:
        self._steps.sort()
        routes = list(self._routes)
        for _, ms, number, size_bytes, route in map(_STEP.unpack, self._steps):
            yield f"{ms}-{number}", routes[route], size_bytes

    def _quota_use(self, letter: Letter) -> tuple[tuple[str, ...], int]:
        """Return the destinations of a durable request, and a little more than the size of its record."""
        fields = fields_of(letter)
        try:
            if durability_of(fields) is None:
                return (), len(letter.raw)
        except BadRequest:
            return (), len(letter.raw)
        sites = tuple(dict.fromkeys(self._twins.get(site, site) for site in sites_of(letter, fields)))
        return sites, len(letter.raw) - len(str(fields.get("dat") or "")) // 4

    def _obstacle(self, route: _Route) -> str | None:
        return next(filter(None, map(self._obstacles.get, (route.target, *route.sites))), None)

    def _push(self, target: str, batch: list[str]) -> Iterator[str]:
        """Move the letters of a batch to their list, and empty the batch."""
        moved_s = time.monotonic()
        checked = None
        while batch and target not in self._obstacles:
            if target == keys.LOCAL_REQUESTS and self._latest_cancellations() is not checked:
                checked = self._cancellations
                self._leave_cancelled(batch)
                if not batch:
                    break
            moved = self._store.dead.retry(target, batch)
            del batch[: moved.handled]
            yield from moved.ids
            for name in moved.key_taken:
                self._on_stay(name, KEY_TAKEN)
            if moved.handled:
                moved_s = time.monotonic()
            if moved.is_full and time.monotonic() - moved_s < self._patience_s:
                time.sleep(POLL_S)
            elif moved.obstacle is not None:
                self._obstacles[target] = moved.obstacle
        for name in batch:
            self._on_stay(name, self._obstacles[target])
        batch.clear()

    def _latest_cancellations(self) -> WaitingCancellations:
        """Return the waiting cancellations. Reading a long input list for every batch would cost the square."""
        if (began_s := time.monotonic()) >= self._reread_s:
            self._cancellations = WaitingCancellations(self._store)
            self._reread_s = began_s + REREAD_FACTOR * (time.monotonic() - began_s)
        return self._cancellations

    def _leave_cancelled(self, batch: list[str]) -> None:
        """Take the letters out of a batch that have been cancelled since they were chosen."""
        for name in batch.copy() if self._cancellations else ():
            if (letter := self._store.letter(name)) and self._cancellations.names(letter):
                batch.remove(name)
                self._on_stay(name, CANCELLED)

    def _wait_for_disk(self, target: str, size_bytes: int) -> None:
        """Begin a step with a letter of this size, or note the obstacle if the disk gets no room in time."""
        end_s = time.monotonic() + self._patience_s
        while (step_bytes := self._next_step_bytes(size_bytes)) is None:
            if time.monotonic() >= end_s:
                self._obstacles[target] = _NO_DISK
                return
            time.sleep(DISK_STEP_S)
        self._step_bytes = step_bytes

    def _next_step_bytes(self, size_bytes: int) -> float | None:
        """Return the size of the next step, or `None` if it would fill the disk and leave no room for a compaction.

        That needs a store beyond its limit, or a letter that is large for its disk. Others compact between the steps.
        """
        if not (disk_bytes := self._store.dead_totals().number("disk_bytes")):
            return None if self._store.is_disk_full() else math.inf
        _, used = self._measure()
        info = self._store.call("INFO")
        now = DiskSpace(
            disk_bytes=disk_bytes,
            room_bytes=disk_bytes - info.get("aof_current_size", 0),
            file_bytes=info.get("aof_current_size", 0),
            data_bytes=info["used_memory"] - info["used_memory_startup"],
            outgoing_bytes=sum(used.values()),
            keys=info.get("db0", {}).get("keys", 0),
            was_full=self._store.is_disk_full(),
        )
        if now.was_full and not now.is_full:  # other files have filled the disk since its last measurement
            return None
        # Steps shrink with the room for a compaction, so that the gateway sees its last chance for one.
        step_bytes = max(size_bytes, min(disk_bytes // DISK_STEPS, abs(now.slack_bytes) // (4 * WRITES)))
        new_bytes = step_bytes + sum(size for _, size in self._pushed)
        after = replace(
            now,
            room_bytes=now.room_bytes - WRITES * new_bytes,
            file_bytes=now.file_bytes + WRITES * new_bytes,
            outgoing_bytes=sum(used.values()) + new_bytes,
            inherited_bytes=now.data_bytes,
        )
        return None if after.is_full and after.slack_bytes <= 0 else step_bytes

    def _take(self, route: _Route, size_bytes: int) -> str | None:
        """Count a durable message against the last measurement, or return why it does not fit."""
        if self._allowance is None:
            self._allowance, _ = self._measure()
        why = next(filter(None, (self._allowance.take(site, size_bytes) for site in route.sites)), None)
        if why is None:
            self._pushed.append((route, size_bytes))
        return why

    def _wait_for_quota(self, route: _Route, size_bytes: int) -> str | None:
        """Like `_take`, but measure again, and wait as long as the messages ahead become fewer."""
        least_bytes = None
        moved_s = time.monotonic()
        while True:
            self._allowance, waiting = self._measure()
            used = Counter(waiting) + self._allowance.kept_bytes
            if (why := self._take(route, size_bytes)) is None:
                return None
            if not any(used.values()):  # no wait can help, so the gateway decides
                self._pushed.append((route, size_bytes))
                return None
            used_bytes = sum(used[site] for site in route.sites) or sum(used.values())
            if least_bytes is None or used_bytes < least_bytes:
                least_bytes = used_bytes
                moved_s = time.monotonic()
            if time.monotonic() - moved_s >= self._patience_s:
                self._obstacles.update(dict.fromkeys(route.sites, why))
                return why
            time.sleep(POLL_S)

    def _measure(self) -> tuple[Allowance, dict[str, int]]:
        """Return the room in the durable queues, and the bytes that wait for each site or are on their way there."""
        store = self._store
        on_the_way = sum(store.call("LLEN", name) for name in (keys.LOCAL_REQUESTS, keys.TAKING_REQUESTS))
        on_the_way += store.call("XLEN", keys.OUTBOX)
        while len(self._pushed) > on_the_way:
            self._pushed.popleft()
        used = {site: 0 for route in self._routes for site in route.sites}
        for one in store.backlogs():
            site = self._twins.get(str(one.destination), str(one.destination))
            used[site] = used.get(site, 0) + one.size_bytes + one.messages * OVERHEAD_BYTES
        for route, size_bytes in self._pushed:
            for site in route.sites:
                used[site] += size_bytes + OVERHEAD_BYTES
        totals = store.dead_totals()
        bytes_max = totals.number("queue_bytes_max")
        share = totals.number("queue_share")
        allowance = Allowance(bytes_max, share, sum(used.values()), used.copy(), lanes={}, on_rejected=lambda _: None)
        allowance.kept_bytes = copy_bytes_by_twin(store.call("HGETALL", TOTALS))
        allowance.total_kept_bytes = allowance.kept_bytes.total()
        return allowance, used
