"""Keeps commands closed to own sites after the last of them has left the `allow` rules. No I/O.

Rules that name only partners do not restrict own sites. Without this memory, shortening a rule could open everything.
"""

from collections.abc import Iterable


class ClosedCommands:
    """The commands for which an own site needs an `allow` rule. The caller stores `text` across restarts."""

    def __init__(self) -> None:
        self._closed = self._restricted = self._named = frozenset[str]()

    @property
    def held(self) -> frozenset[str]:
        """The commands that are closed only because earlier settings closed them."""
        return self._closed - self._restricted

    @property
    def text(self) -> str:
        """The stored form; empty if nothing is closed."""
        return " ".join(sorted(self._closed))

    def update(self, restricted: Iterable[str], named: Iterable[str]) -> None:
        """Apply new settings.

        Args:
            restricted: the commands that the settings close by themselves.
            named: the commands that stay closed if they were, because `allow` still concerns them.
        """
        self._restricted = frozenset(restricted)
        self._named = frozenset(named)
        self._closed = self._restricted | (self._closed & self._named)

    def recall(self, text: str) -> None:
        """Add what an earlier run has stored. Call `update` first."""
        self._closed |= self._named.intersection(text.split())
