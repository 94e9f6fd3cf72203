"""Evidence of what a target stream had received before it removed its newest copies, which no search can find. No I/O.

A target that is restored to such a moment, or a later one, needs nothing up to the position of that moment.
"""

from dataclasses import dataclass

from rmb_peer.bridges.core.positions import Position

REMOVED_ENDS_MAX = 8
"""Number of such moments that are remembered per stream. The oldest is forgotten first."""


@dataclass
class RemovedEnd:
    """A moment at which the stream `target` lacked the latest copy, whose sequence there was `written`.

    Attributes:
        generation, position: those of the subscription then.
        last, last_ns: the sequence and time of the target's last write then, by any writer.
        until_ns: the time of its last write when it was last seen unrestored, before the next copy.
    """

    target: str
    written: int
    generation: int
    position: Position
    last: int
    last_ns: int
    until_ns: int

    def is_proven_by(self, sequence: int, time_ns: int) -> bool:
        """Return whether this write to a restored target shows that its backup includes this moment.

        Writes after the restore use the same sequences again, but have later times.
        """
        if sequence == self.last:
            return time_ns == self.last_ns
        return sequence > self.last and self.last_ns < time_ns <= self.until_ns
