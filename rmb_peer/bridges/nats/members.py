"""The list of the bridges that compete for a lease in NATS, kept as one JSON object that each of them rewrites. No I/O.

No clocks are compared: a process counts as heard when its entry has changed.
"""

import json
from typing import Any

from rmb_peer.store.fenced_lease import process_details
from rmb_peer.store.lease_members import FORGET_S, Member


class MemberList:
    """One process's view of the list."""

    def __init__(self, own_id: str) -> None:
        self._own = own_id
        self._count = 0
        self._seen: dict[str, tuple[dict[str, Any], float]] = {}
        """By process: its entry, and when that was first seen."""
        self._unchanged: set[str] | None = None
        """The processes whose entries are still as in the first list that was read. They may have ended long ago."""

    def update(self, stored: bytes, now_s: float, is_active: bool, details: dict[str, Any]) -> bytes:
        """Read the stored list, and return it with this process's new entry and without outdated ones."""
        try:
            entries = {name: dict(entry) for name, entry in json.loads(stored).items()}
        except (ValueError, TypeError, AttributeError):
            entries = {}
        if self._unchanged is None:
            self._unchanged = set(entries)
        self._count += 1
        entries[self._own] = {
            "id": self._own,
            "count": self._count,
            "active": is_active,
            **process_details(),
            **details,
        }
        before, self._seen = self._seen, {}
        for name, entry in entries.items():
            known, since_s = before.get(name, (entry, now_s))
            if known != entry:
                self._unchanged.discard(name)
            self._seen[name] = entry, since_s if known == entry else now_s
        kept = {name: entry for name, (entry, since_s) in self._seen.items() if now_s - since_s <= FORGET_S}
        return json.dumps(kept).encode()

    def members(self, now_s: float) -> list[Member]:
        """Return the processes, the active one first."""
        found = []
        for name, (entry, since_s) in self._seen.items():
            if name not in (self._unchanged or ()):
                member = Member(False, round(now_s - since_s, 1), entry)
                found.append(Member(entry.get("active") is True and not member.silent, member.heard_s, entry))
        return sorted(found, key=lambda member: (not member.active, member.heard_s))
