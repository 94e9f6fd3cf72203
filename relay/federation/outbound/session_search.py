"""Forwards the mailbox of an absent session to another relay of its record, once the session is connected there.

The mailbox stays here until a relay has accepted a probe: an error with the tag `fail-fast` (spec rmb 10.8).
"""

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

from relay.directory.addresses import AddressForbidden
from relay.federation.outbound.candidates import Candidates
from relay.federation.outbound.mailbox_migration import TWINS_MAX, LocalMailboxes, MailboxMigrator
from relay.federation.outbound.outbox_records import OutboxFailed
from relay.federation.outbound.ranker import RELAYS_MAX
from relay.federation.outbound.transport import Accepted, PostResult, QueuedEnvelope, TryAgain
from relay.mailboxes.base import START, MailboxFailed
from relay.routing_rules import PROBE_UID
from relay.store.client import STORE_ERRORS
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import relay_error
from rmb_peer.protocol.names import FAIL_FAST
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.lookup import TwinLookup
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks
from rmb_peer.runtime.lru import Lru

PAUSE_S_FIRST = 1.0
PAUSE_S_MAX = 30.0
"""Bounds of the doubling pause between the searches for one session. New mail shortens it."""

SEARCHES_PER_S = 20
"""Limit on the repeated searches for all sessions together, since probes count against this relay's rate limit."""

REST_S = 5.0
"""Seconds for which a mailbox stays here after an envelope has come back, so that rejected mail does not circle."""

PROBES_MAX = 64
"""Maximum number of probes in flight."""

SILENT_S = 5.0
"""Seconds between the probes of all searches together to a relay that does not respond."""


class SessionSearch:
    """Looks for each absent session for as long as it has mail here."""

    def __init__(
        self,
        here: LocalMailboxes,
        migrator: MailboxMigrator,
        candidates: Candidates,
        lookup: TwinLookup,
        post: Callable[[str, QueuedEnvelope], Awaitable[PostResult]],
        now_s: Callable[[], float],
    ) -> None:
        self._here = here
        self._migrator = migrator
        self._candidates = candidates
        self._lookup = lookup
        self._post = post
        self._now_s = now_s
        self._new_mail: dict[Address, asyncio.Event] = {}
        self._tasks: TaskSet[asyncio.Task[None]] = TaskSet()
        self._rests_until_s: Lru[Address, float] = Lru(TWINS_MAX)
        self._probes = asyncio.Semaphore(PROBES_MAX)
        self._silent_at_s: Lru[str, float] = Lru(RELAYS_MAX)
        """When each relay that does not respond was last tried."""
        here.delivery.absence_listeners.append(self.start)

    def start(self, owner: Address) -> None:
        """Look for a session that may have mail here, if its twin has several relays."""
        if owner in self._new_mail:
            self._new_mail[owner].set()
        elif isinstance(twin := self._lookup.peek(owner.twin), Twin) and len(twin.relays) < 2:
            return
        elif len(self._new_mail) < TWINS_MAX and not self._here.delivery.draining:
            self._new_mail[owner] = asyncio.Event()
            self._tasks.keep(asyncio.create_task(self._follow(owner)))

    def came_back(self, owner: Address) -> None:
        """Note that another relay has not accepted an envelope for a session."""
        self._rests_until_s.put(owner, time.monotonic() + REST_S)

    def _rests(self, owner: Address) -> bool:
        return time.monotonic() < (self._rests_until_s.get(owner) or 0)

    async def close(self) -> None:
        """End all searches. After a restart, the janitor finds their mailboxes."""
        await end_tasks(list(self._tasks))

    async def _follow(self, owner: Address) -> None:
        new_mail = self._new_mail[owner]
        pause_s = PAUSE_S_FIRST
        try:
            while True:
                new_mail.clear()
                with suppress(RegistryUnavailable, OutboxFailed, MailboxFailed, *STORE_ERRORS):
                    if await self._search(owner):
                        return
                await asyncio.sleep(max(PAUSE_S_FIRST, len(self._new_mail) / SEARCHES_PER_S))
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause_s - PAUSE_S_FIRST):
                        await new_mail.wait()
                pause_s = min(2 * pause_s, PAUSE_S_MAX)
        except AddressForbidden:
            return  # none of its other relays may be contacted
        finally:
            del self._new_mail[owner]
            if new_mail.is_set():
                self._here.delivery.on_absent(owner)

    async def _search(self, owner: Address) -> bool:
        """Move the mailbox to a relay that has the session. Return whether the search is over."""
        page = await self._here.mailboxes.read(owner, START)
        if (page.complete and not page.entries) or await self._here.delivery.connected_anywhere(owner):
            return True
        del page  # many searches may wait for a probe
        twin = await self._lookup.get(owner.twin)
        if twin is None or len(twin.relays) < 2:
            return True
        for name in sorted(self._candidates.permitted(twin), key=self._is_silent):
            if not self._rests(owner) and await self._is_at(name, owner):
                return await self._migrator.move(owner, twin, name, self._rests)
        return False

    def _is_silent(self, name: str) -> bool:
        return self._silent_at_s.get(name) is not None

    async def _is_at(self, name: str, owner: Address) -> bool:
        async with self._probes:
            if (tried_s := self._silent_at_s.get(name)) is not None:
                if 0 <= self._now_s() - tried_s < SILENT_S:
                    return False
                self._silent_at_s.put(name, self._now_s())
            probe = relay_error(PROBE_UID, secrets.token_hex(8), int(self._now_s()), owner)  # posts are deduplicated
            probe.tags = FAIL_FAST
            queued = QueuedEnvelope("", probe.SerializeToString(), probe.timestamp + probe.expiration)
            result = await self._post(name, queued)
            if isinstance(result, TryAgain) and result.reason in ("unreachable", "timeout"):
                self._silent_at_s.put(name, self._now_s())
            else:
                self._silent_at_s.drop(name)
            return isinstance(result, Accepted)
