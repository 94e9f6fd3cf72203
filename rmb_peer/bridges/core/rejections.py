"""When to pause downloads because the local bucket rejects them, and when to probe it with one object."""

REJECTIONS_MAX = 5
"""Number of downloads in a row that cannot be stored, from which on only probes are fetched."""

GROWTH_MAX = 128
PROBE_S_MAX = 600.0
"""Limits on the delay between probes: as a multiple of an object's first retry delay, and in seconds."""


class Rejections:
    """An unbroken series of downloads that could not be stored.

    First attempts and repeats have separate backoffs, so that objects that always fail do not delay new ones.
    """

    def __init__(self) -> None:
        self._count = 0
        self._growth = {False: 1, True: 1}
        self._due_s = {False: 0.0, True: 0.0}

    @property
    def is_paused(self) -> bool:
        """Whether objects may be fetched only one at a time, when `allows` says so."""
        return self._count >= REJECTIONS_MAX

    def add(self, now_s: float, delay_s: float, *, is_repeat: bool) -> None:
        """Record that an object with the first retry delay `delay_s` could not be stored."""
        self._count += 1
        if self.is_paused and self.allows(now_s, is_repeat=is_repeat):  # concurrent downloads count as one probe
            self._due_s[is_repeat] = now_s + min(delay_s * self._growth[is_repeat], PROBE_S_MAX)
            self._growth[is_repeat] = min(2 * self._growth[is_repeat], GROWTH_MAX)

    def allows(self, now_s: float, *, is_repeat: bool) -> bool:
        """Return whether an object may be fetched now."""
        return self._due_s[is_repeat] <= now_s
