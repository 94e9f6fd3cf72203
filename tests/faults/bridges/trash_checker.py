"""The rule for a copy with a trash: every version that was ever copied is still in the target or in its trash.

This module has no I/O and no clock, and imports nothing from the product.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from tests.faults.bridges.checker import Status
from tests.faults.bridges.copy_checker import CopyChecker, Version


@dataclass
class TrashChecker(CopyChecker):
    """Checks a bucket whose target only the bridge changes. A deletion or a loss at the origin excuses nothing."""

    _ever_copied: set[Version] = field(default_factory=set)

    def sample(self, now_s: float, status: Status, origin: Mapping[str, str], target: Mapping[str, str]) -> None:
        self._ever_copied.update(target.items())
        super().sample(now_s, status, origin, target)

    def check_trash(self, now_s: float, target: Mapping[str, str], trash: Mapping[str, str]) -> None:
        """Judge the final contents. `trash` has a digest for each `FOLDER/KEY`, and must be read after `target`."""
        in_trash = {(path.partition("/")[2], digest) for path, digest in trash.items()}
        lost = sorted(self._ever_copied - target.items() - in_trash)
        self._report("lost version", now_s, lost, "was copied, but is neither in the target nor in its trash")
