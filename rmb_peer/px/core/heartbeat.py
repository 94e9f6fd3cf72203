"""When the next beat is due. A cluster in which nothing happens, and everybody answers, beats less often."""

from collections.abc import Iterable

CALM_BEATS = 15
"""Without anything but beats; longer than anything waits before it is repeated."""

REST_BEATS = 5
"""From one beat of a resting member to the next. With the four of an election it is less than ten."""


class Rhythm:
    """Safety never depends on this, and no client waits longer for it: whatever happens ends the rest."""

    def __init__(self, beat_s: float) -> None:
        self._beat_s = beat_s
        self._last_s = -beat_s
        self._calm = 0
        self._silent: set[str] = set()

    def deadline(self) -> float:
        """Of the next beat."""
        rests = self._calm > CALM_BEATS and not self._silent
        return self._last_s + self._beat_s * (REST_BEATS if rests else 1)

    def beat(self, now_s: float, asked: Iterable[str]) -> None:
        """A round begins."""
        self._calm = 0 if self._silent else self._calm + 1
        self._last_s, self._silent = now_s, set(asked)

    def answered(self, member: str) -> None:
        """A member has answered this round: it is well, and knows what we know."""
        self._silent.discard(member)

    def stir(self) -> None:
        """Something else than a beat has happened."""
        self._calm = 0
