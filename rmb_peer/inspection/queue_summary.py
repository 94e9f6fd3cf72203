"""What `status` and `queues` know of one queue."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Self


@dataclass(frozen=True, slots=True)
class Queue:
    """The depth and age of one Redis list, stream or sorted set.

    Attributes:
        name: the Redis key.
        what: its role: "service", "answers", "outbox" and so on.
        entries: the number of entries.
        oldest_s: the age of the oldest entry, if known.
        left_s: the time until the earliest known deadline.
        used_ratio: the largest known share of an entry's lifetime that has passed.
        oldest_uid: the `ref` of a service's oldest request, as its sender has chosen it.
    """

    name: str
    what: str
    entries: int
    oldest_s: float | None = None
    left_s: float | None = field(default=None, kw_only=True)
    used_ratio: float | None = field(default=None, kw_only=True)
    oldest_uid: str | None = field(default=None, kw_only=True)

    def with_lifetimes(self, lifetimes: Sequence[tuple[float, float]], now_s: float) -> Self:
        """Return a copy with `left_s` and `used_ratio`, given the Unix times at which entries began and expire."""
        left = (max(0, round(end_s - now_s)) for _, end_s in lifetimes)
        used = (round((now_s - began_s) / max(1, end_s - began_s), 3) for began_s, end_s in lifetimes)
        return replace(self, left_s=min(left, default=None), used_ratio=max(used, default=None))
