"""Estimates how much of a backup's write pause is spent on the keys of other programs. No I/O."""

from dataclasses import dataclass

_LISTING = 200
_COPYING = 2000
"""The effort to list a key, and to copy it without its value. The unit is the effort to copy one byte."""


@dataclass(slots=True)
class Effort:
    """The work that a backup has done so far on one server.

    Attributes:
        own: the effort for the keys of the gateway or relay.
        foreign: the effort for the keys of other programs.
        foreign_keys: the number of those keys.
    """

    own: int = 0
    foreign: int = 0
    foreign_keys: int = 0

    def add_skipped(self) -> None:
        """Count a key of another program that was listed, but not copied."""
        self.foreign += _LISTING
        self.foreign_keys += 1

    def add_copied(self, value_bytes: int, *, is_foreign: bool) -> None:
        """Count a key that was listed and copied."""
        effort = _LISTING + _COPYING + value_bytes
        if is_foreign:
            self.foreign += effort
            self.foreign_keys += 1
        else:
            self.own += effort

    @property
    def is_mostly_foreign(self) -> bool:
        """Whether the keys of other programs took more than half of the effort."""
        return self.foreign > self.own
