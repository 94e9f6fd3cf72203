"""The deadlines of a lock's lease: when to renew it, and when to stop or kill the holder's command.

The holder counts the lease period from sending a renewal. The server counts from storing it, which is later. The
holder's period therefore ends first. A command that stops within that period has stopped before another process can get
the lock.
"""

from dataclasses import dataclass

LEASE_S_MIN = 1
"""Minimum duration of a lock's lease, because NATS message TTLs are whole seconds."""

LEASE_S_MAX = 24 * 3600
"""Maximum seconds for which a lock stays held without renewal.

It bounds how long a crashed holder can block the lock.
"""

RENEW_AT = 1 / 3
LET_GO_AT = 2 / 3
"""Fraction of the lease period after which the lock holder's command gets SIGTERM if no renewal was confirmed.

It is later than `RENEW_AT`, to leave time for retrying the renewal.
"""
KILL_AT = 5 / 6
"""Fraction of the lease period after which the lock holder's command gets SIGKILL if no renewal was confirmed.

The rest of the period is a margin for delays and clock drift.
"""


@dataclass(frozen=True, slots=True)
class Lease:
    """A time-limited hold on a lock.

    Attributes:
        length_s: the seconds for which the hold lasts, counted from `sent_s`.
        sent_s: the monotonic time at which the last confirmed renewal was sent to the server.
    """

    length_s: int
    sent_s: float

    @property
    def renew_s(self) -> float:
        """The monotonic time at which the lock's holder should next ask the NATS server to extend its lease."""
        return self.sent_s + self.length_s * RENEW_AT

    @property
    def let_go_s(self) -> float:
        """The time at which the lock holder's command gets SIGTERM, unless the lease is renewed first."""
        return self.sent_s + self.length_s * LET_GO_AT

    @property
    def kill_s(self) -> float:
        """The time at which the lock holder's command gets SIGKILL, unless the lease is renewed first."""
        return self.sent_s + self.length_s * KILL_AT

    def renewed(self, sent_s: float) -> "Lease":
        """Return the lease as extended by a renewal that the server has confirmed: its period restarts at `sent_s`.

        `sent_s` is the monotonic time at which that renewal was sent.
        """
        return Lease(self.length_s, sent_s)
