"""The processes that compete for a lease, as Redis lists them. No I/O."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rmb_peer.store.lease import LEASE_S

FORGET_S = 60
"""Seconds after which a process that has stopped without notice is removed from the list of members."""


@dataclass(frozen=True, slots=True)
class Member:
    """A process that holds a lease or waits for it.

    Attributes:
        active: whether it holds the lease.
        heard_s: seconds since it last reached Redis.
        details: its `host`, `pid` and `version`, and what else it reports.
    """

    active: bool
    heard_s: float
    details: Mapping[str, Any]

    @property
    def silent(self) -> bool:
        """Whether it has not reached Redis for longer than a lease lasts, and so cannot be relied on."""
        return self.heard_s > LEASE_S

    @property
    def place(self) -> str:
        """Its host and process id, as untrusted text."""
        return f"host {self.details.get('host')} (pid {self.details.get('pid')})"


def members_text(members: Sequence[Member]) -> str:
    """Describe who is active and who waits, as untrusted text."""
    active = [f"active on {one.place}" for one in members if one.active]
    waiting = [
        f"{'silent' if one.silent else 'standby'} on {one.place}, heard {one.heard_s:.0f} s ago"
        for one in members
        if not one.active
    ]
    return "; ".join([*(active or ["none holds the lease"]), *(waiting or ["no standby"])])


def members_key(key: str) -> str:
    """Return the key of the hash that lists the processes that compete for the lease `key`."""
    return f"{key}:members"


def members_of(token: bytes | None, members: Mapping[bytes, bytes], now_s: float) -> list[Member]:
    """Decode the members of a lease, the holder first. Damaged entries are skipped.

    Args:
        token: the value of the lease's key.
        members: the hash at `members_key`.
        now_s: Redis's time.
    """
    found = []
    for holder, entry in members.items():
        heard_ms, _, text = entry.partition(b" ")
        try:
            heard_s = max(0.0, now_s - int(heard_ms) / 1000)
            details = json.loads(text)
        except ValueError:
            continue
        if isinstance(details, dict) and heard_s <= FORGET_S:
            found.append(Member((token or b"").startswith(holder + b"-"), round(heard_s, 1), details))
    return sorted(found, key=lambda member: (not member.active, member.heard_s))
