"""The deadlines of a lock's lease: when to renew it, and when to stop or kill the holder's command.

The server measures the lease from storing a renewal, the holder from the earlier moment of sending it. So a holder that
stops at a fraction of the lease has stopped before the server can give the lock to another.
"""

from dataclasses import dataclass

LEASE_S_MIN = 1
"""Minimum lease: NATS message TTLs are whole seconds."""

LEASE_S_MAX = 24 * 3600
"""Maximum lease (an estimate). A lock that a dead holder blocks for longer is useless."""

RENEW_AT = 1 / 3
LET_GO_AT = 2 / 3
"""Fraction of an unrenewed lease at which the command gets SIGTERM. Leaves time to retry the renewal."""
KILL_AT = 5 / 6
"""Fraction of an unrenewed lease at which the command gets SIGKILL. The rest allows for slowness and clock drift."""


@dataclass(frozen=True, slots=True)
class Lease:
    """A lease of `length_s` seconds whose last confirmed renewal was sent at `sent_s` (monotonic time)."""

    length_s: int
    sent_s: float

    @property
    def renew_s(self) -> float:
        """The time at which to send the next renewal."""
        return self.sent_s + self.length_s * RENEW_AT

    @property
    def let_go_s(self) -> float:
        """The time at which the command gets SIGTERM, unless a renewal is confirmed first."""
        return self.sent_s + self.length_s * LET_GO_AT

    @property
    def kill_s(self) -> float:
        """The time at which the command gets SIGKILL, unless a renewal is confirmed first."""
        return self.sent_s + self.length_s * KILL_AT

    def renewed(self, sent_s: float) -> "Lease":
        """Return the lease that results from a confirmed renewal sent at `sent_s`."""
        return Lease(self.length_s, sent_s)
