"""Detection of sessions whose authentication key has been revoked, replaced or has expired (spec sealed 8)."""

import math
from collections import Counter
from collections.abc import Callable
from typing import Generic, TypeVar

from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.runtime.concurrency.ticks import next_tick

LOOK_EVERY_S = 1.0

Session = TypeVar("Session")


class Revocations(Generic[Session]):
    """Tracker of the key with which each session authenticated, for finding sessions whose key is no longer valid."""

    def __init__(self, cache: CachedRegistry | None) -> None:
        """`cache` reports changed twin records."""
        self._sessions: dict[Session, tuple[Twin, bytes]] = {}
        self._changed: dict[int, Twin] = {}
        self._counts: Counter[int | bytes] = Counter()
        """The number of sessions by twin id and by account, so that a transfer is seen without a scan."""
        self._next_end_s = math.inf
        if cache is not None:
            cache.listeners.append(self.changed)
            cache.record_listeners.append(self.check_account)

    def add(self, session: Session, twin: Twin, key: bytes) -> None:
        """Start tracking a session and the key with which it authenticated."""
        self._sessions[session] = twin, key
        self._count(twin, 1)
        if key != twin.account:
            self._next_end_s = 0

    def remove(self, session: Session) -> None:
        """Stop watching a session for the revocation of the key with which it authenticated."""
        if (tracked := self._sessions.pop(session, None)) is not None:
            self._count(tracked[0], -1)

    def twin_ids(self) -> list[int]:
        """Return the ids of the twins that have a session."""
        return [name for name in self._counts if isinstance(name, int)]

    def check_account(self, twin: Twin) -> None:
        """Schedule a check of a twin's sessions if some belong to another account than that of its current record."""
        if self._counts[twin.id] != self._counts[twin.account]:
            self._changed[twin.id] = twin

    def changed(self, twin: Twin) -> None:
        """Schedule a check for revoked keys among a twin's sessions, because its registry record has changed."""
        self.check_account(twin)
        if twin.roots or self._next_end_s < math.inf:
            self._changed[twin.id] = twin

    def take_revoked(self, now_s: int) -> list[Session]:
        """Remove and return the sessions whose key is no longer valid."""
        if not self._changed and now_s < self._next_end_s:
            return []
        changed, self._changed, self._next_end_s = self._changed, {}, math.inf
        revoked = []
        for session, (before, key) in self._sessions.items():
            twin = changed.get(before.id, before)
            if twin.version < before.version:
                twin = before
            if key == twin.account:
                continue
            if key in twin.signers(now_s):
                self._count(before, -1)
                self._count(twin, 1)
                self._sessions[session] = twin, key
                self._next_end_s = min(self._next_end_s, *(one.until_s for one in twin.keys if one.until_s > now_s))
            else:
                revoked.append(session)
        for session in revoked:
            self.remove(session)
        return revoked

    async def run(self, now_s: Callable[[], float], end: Callable[[Session], None]) -> None:
        """Call `end` for each session whose key becomes invalid, until cancelled."""
        while True:
            await next_tick(LOOK_EVERY_S)
            for session in self.take_revoked(int(now_s())):
                end(session)

    def _count(self, twin: Twin, change: int) -> None:
        for name in (twin.id, twin.account):
            self._counts[name] += change
            if not self._counts[name]:
                del self._counts[name]
