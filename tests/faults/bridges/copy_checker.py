"""The rules for a bucket's copy that concern ownership: what a bridge must not delete, overwrite or hand out.

This module has no I/O and no clock, and imports nothing from the product.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from tests.faults.bridges.checker import BucketChecker, Status

ABSENT_S = 4.0
"""How long an object must be absent to count as deleted. A server that is starting may omit it from a listing."""

CATCH_UP_S = 15.0
"""How long a bridge that has recovered may take to copy its backlog, before the second rule's own tolerance begins."""

Version = tuple[str, str]
"""A key and a digest."""


@dataclass
class CopyChecker(BucketChecker):
    """Checks one bucket while its settings change. A status that calls an object left out excuses only `restored`.

    Attributes:
        removable: versions that may vanish from the target, because they were deleted or a fault removed them.
        is_removing: whether a fault is removing objects now.
        local: objects of the target's owner, which must stay as they are.
        restored: versions that a restore left without a matching sidecar. The bridge may take them for the owner's.
        withheld: versions written while the subscriber is no reader.
        unpublished, unsubscribed: the key prefixes that each side excludes at present.
    """

    removable: set[Version] = field(default_factory=set)
    is_removing: bool = False
    local: dict[str, str] = field(default_factory=dict)
    restored: set[Version] = field(default_factory=set)
    withheld: set[Version] = field(default_factory=set)
    unpublished: tuple[str, ...] = ()
    unsubscribed: tuple[str, ...] = ()
    _last_error_s: float = -CATCH_UP_S
    _copied: dict[str, str] = field(default_factory=dict)
    _absent_since_s: dict[Version, float] = field(default_factory=dict)

    def sample(self, now_s: float, status: Status, origin: Mapping[str, str], target: Mapping[str, str]) -> None:
        self._check_deletions(now_s, origin, target)
        overwritten = [key for key, digest in self.local.items() if target.get(key, digest) != digest]
        self._report("overwritten", now_s, overwritten, "the bridge did not write the object that it replaced")
        self._report("leak", now_s, self.withheld & target.items(), "copied by a site that is no reader")
        origin = {key: digest for key, digest in origin.items() if not key.startswith(self.unpublished)}
        restored = {key for key, _ in self.restored & target.items()}
        ignored = self.local.keys() | (restored - origin.keys())

        def compared(contents: Mapping[str, str]) -> dict[str, str]:
            return {key: contents[key] for key in contents.keys() - ignored if not key.startswith(self.unsubscribed)}

        skipped = tuple((key, reason) for key, reason in status.skipped if key in restored)
        if status.error or now_s < self._last_error_s:  # the clock begins again with the faults
            self._last_error_s = now_s
        error = "catching up" if now_s - self._last_error_s < CATCH_UP_S else ""
        super().sample(now_s, Status(error, skipped), compared(origin), compared(target))

    def _check_deletions(self, now_s: float, origin: Mapping[str, str], target: Mapping[str, str]) -> None:
        self._copied.update(target)
        if self.is_removing:
            return
        self.removable.update(one for one in self._copied.items() if one[0] not in origin)
        removable = self.removable - self.local.items()
        absent = [one for one in self._copied.items() if one[0] not in target and one not in removable]
        self._absent_since_s = {one: self._absent_since_s.get(one, now_s) for one in absent}
        deleted = [one for one, since_s in self._absent_since_s.items() if now_s - since_s > ABSENT_S]
        self._report("wrong deletion", now_s, deleted, "gone from the target, although nobody deleted it")
