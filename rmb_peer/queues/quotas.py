"""How much of what waits for services each twin has sent, so that none takes the room of all. Pure.

The store is not asked: each push tells how long its list is then, and services take the oldest entries first. What is
taken from a list into which nothing is pushed any more is noticed when it is measured, which happens before anybody is
refused.
"""

import math
from collections import Counter, OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field

from rmb_peer.protocol.lifetime import LIFETIME_S_MAX
from rmb_peer.queues.base import DeliveryResult
from rmb_peer.queues.keys import LIST_ENTRIES_MAX

ENTRY_BYTES = 4096
"""Counted for each request beside its JSON: keys, marks and expiries in the store, and our own notes."""

MARKS_BYTES = 256
"""What the store needs to recognise a request as long as it lives, also when a service has taken it."""

LONG_LIFE_S = LIFETIME_S_MAX + 60
"""Marks of requests that live longer count. Gateways give at most this life; at the rate that one gateway can serve,
the marks of these need some hundred megabytes. A stranger may choose a life fifty times as long."""

FORGET_EVERY = 64
"""After so many requests twice as many lists are looked at, so that those whose time is over go without a pause."""

OVERDUE_AT_ONCE = 10_000
"""Lists looked at before somebody is refused; a millisecond."""

HOUR_S = 3600


@dataclass(frozen=True, slots=True)
class WaitingLimits:
    """How much may wait for services.

    Attributes:
        bytes_max: in all lists together; 0: no limit.
        share_percent: of that, and of the entries of each list, that one twin may have; 100: everything.
        keep_overdue: whether requests stay when their time is over, until a service takes them.
    """

    bytes_max: int = 1024 * 1024 * 1024
    share_percent: int = 25
    keep_overdue: bool = False


@dataclass(slots=True)
class _ServiceList:
    """What we know of one list.

    Attributes:
        until_s: when the last request ends that was ever pushed to it. Until then one may come back from a worker.
        entries: twin and counted bytes of each, the oldest first; twin 0 for what an earlier run pushed.
        under_way: how many of the youngest are still being pushed.
        of_twin: how many each twin has.
    """

    until_s: float = 0.0
    entries: list[tuple[int, int]] = field(default_factory=list)
    of_twin: dict[int, int] = field(default_factory=dict)
    under_way: int = 0


class SenderQuotas:
    """Counts what waits. Times are seconds of any clock that does not go back."""

    def __init__(self, limits: WaitingLimits) -> None:
        """Nothing waits yet."""
        self._keep_overdue = limits.keep_overdue
        self._bytes_max = limits.bytes_max
        self._twin_bytes_max = limits.bytes_max * limits.share_percent // 100
        self._twin_entries_max = max(1, LIST_ENTRIES_MAX * limits.share_percent // 100)
        self._lists: OrderedDict[str, _ServiceList] = OrderedDict()
        self._of_twin: dict[int, int] = {}
        self._added = 0
        self._marks: dict[int, Counter[int]] = {}
        """Bytes of marks that count, for each twin, by the hour in which they are gone."""
        self.bytes = 0

    def refusal(self, name: str, twin: int, size_bytes: int) -> DeliveryResult | None:
        """Why a request cannot wait; `None` when it can."""
        found = self._lists.get(name)
        if found is not None and found.of_twin.get(twin, 0) >= self._twin_entries_max:
            return DeliveryResult.SHARE_USED
        if not self._bytes_max:
            return None
        size_bytes += ENTRY_BYTES
        has = self._of_twin.get(twin, 0)
        if has and has + size_bytes > self._twin_bytes_max:  # one may always wait, however large
            return DeliveryResult.SHARE_USED
        return DeliveryResult.NO_ROOM if self.bytes and self.bytes + size_bytes > self._bytes_max else None

    def add(self, name: str, twin: int, size_bytes: int, until_s: float, now_s: float) -> float:
        """Count a request that is about to be pushed, or an answer, whose `until_s` is infinite.

        Returns:
            how long its list has to live, in seconds; infinite if overdue requests are kept.
        """
        self._added += 1
        if self._added % FORGET_EVERY == 0:
            for _ in self._look_around(2 * FORGET_EVERY, now_s):
                pass
        found = self._list(name, until_s)
        self._count(found, twin, size_bytes + ENTRY_BYTES)
        found.entries.append((twin, size_bytes + ENTRY_BYTES))
        found.under_way += 1
        if LONG_LIFE_S < until_s - now_s < math.inf:
            self._marks.setdefault(int(until_s // HOUR_S) + 1, Counter())[twin] += MARKS_BYTES
            self._add(twin, MARKS_BYTES)
        return found.until_s - now_s

    def pushed(self, name: str, length: int) -> None:
        """The oldest request under way is in its list, which then had this many entries."""
        found = self._lists.get(name)
        if found is not None:
            found.under_way -= 1
            self.measured(name, length)

    def not_pushed(self, name: str, twin: int, size_bytes: int) -> None:
        """Take back what `add` counted."""
        found, entry = self._lists.get(name), (twin, size_bytes + ENTRY_BYTES)
        if found is not None and entry in found.entries:
            found.under_way -= 1
            found.entries.remove(entry)
            self._count(found, twin, -entry[1])

    def measured(self, name: str, length: int) -> None:
        """Take note of how many entries a list has: the others were taken, the oldest first."""
        found = self._lists.get(name)
        taken = 0 if found is None else len(found.entries) - found.under_way - length
        if found is not None and taken > 0:
            for twin, size_bytes in found.entries[:taken]:
                self._count(found, twin, -size_bytes)
            del found.entries[:taken]

    def found(self, name: str, length: int, size_bytes: int, until_s: float, expires: bool = True) -> None:
        """Count what an earlier run of the gateway pushed: for nobody, but as a part of the whole.

        Lists without an expiry may come from a release without a quota, and may have no service. They count up to
        half of the quota, so that they cannot block all other commands.
        """
        known = self._list(name, until_s)
        older = length - len(known.entries) + known.under_way
        if older > 0:
            each = size_bytes // length + ENTRY_BYTES
            if not expires and not self._keep_overdue:
                each = max(1, min(each, (self._bytes_max // 2 - self._of_twin.get(0, 0)) // older))
            known.entries[:0] = [(0, each)] * older
            self._count(known, 0, each, older)

    def to_measure(self, count: int, now_s: float) -> list[str]:
        """Lists that may have fewer entries than we know of, those first that were measured longest ago."""
        names: list[str] = []
        for name in self._look_around(OVERDUE_AT_ONCE, now_s):
            if self._lists[name].entries:
                names.append(name)
            if len(names) == count:
                break
        return names

    def _list(self, name: str, until_s: float) -> _ServiceList:
        found = self._lists.get(name)
        if found is None:
            found = self._lists[name] = _ServiceList()
        if found.until_s < until_s:
            found.until_s = math.inf if self._keep_overdue else until_s
        return found

    def _look_around(self, count: int, now_s: float) -> Iterator[str]:
        """Forget what is over; the other lists, each once, go to the end of the line."""
        for hour in [hour for hour in self._marks if hour * HOUR_S <= now_s]:
            for twin, size_bytes in self._marks.pop(hour).items():
                self._add(twin, -size_bytes)
        for _ in range(min(count, len(self._lists))):
            name, found = next(iter(self._lists.items()))
            is_over = found.until_s <= now_s
            if is_over or (found.until_s == math.inf and not found.entries):
                del self._lists[name]
                for twin, size_bytes in found.entries:
                    self._count(found, twin, -size_bytes)
            else:
                self._lists.move_to_end(name)
                yield name

    def _count(self, of: _ServiceList, twin: int, size_bytes: int, times: int = 1) -> None:
        entries = of.of_twin.get(twin, 0) + (times if size_bytes > 0 else -times)
        if entries:
            of.of_twin[twin] = entries
        else:
            of.of_twin.pop(twin, None)
        self._add(twin, size_bytes * times)

    def _add(self, twin: int, size_bytes: int) -> None:
        self.bytes += size_bytes
        size_bytes += self._of_twin.get(twin, 0)
        if size_bytes:
            self._of_twin[twin] = size_bytes
        else:
            self._of_twin.pop(twin, None)
