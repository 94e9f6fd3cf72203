"""Mailbox migration: forwards the local messages of a twin that has moved to other relays.

A twin whose record no longer lists this relay will not fetch its messages here. Its mailboxes are therefore moved into
the outbox of one of its relays, oldest first, before any newer envelope is queued. Envelopes keep their bytes and TTL.
A mailbox whose session is connected here is not migrated.

Each page is first appended to the outbox and then removed from the mailbox. The outbox records the ids of the last
page, so a process that takes over after a crash moves nothing twice.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from relay.delivery.delivery import MailboxDelivery
from relay.directory.addresses import AddressForbidden
from relay.federation.outbound.candidates import Candidates
from relay.federation.outbound.outbox import LIFETIME_S_MAX, Outboxes
from relay.federation.outbound.outbox_records import MovedEnvelope, OutboxFailed, OutboxFull
from relay.mailboxes.base import START, Mailboxes, MailboxFailed, StoredEnvelope
from relay.mailboxes.scripts import id_text
from relay.mailboxes.upkeep import Upkeep
from relay.routing_rules import is_foreign
from relay.store.client import STORE_ERRORS
from relay.store.lease import Lease
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import CachedRegistry, NotCached
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.lookup import TwinLookup
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru

MOVE_S_MAX = 8.0
"""Maximum seconds that a new envelope waits while its twin's older mailbox entries are moved to an outbox.

This is shorter than the time allowed for a registry lookup. Moving a full mailbox takes about one second.
"""

TWINS_MAX = 10_000
"""Maximum number of twins in each of the tables that the mailbox migration keeps in memory.

One table holds the twins already migrated, and another those to be checked for a move to another relay. The next
periodic scan of the mailboxes finds any twins that did not fit.
"""

CONNECTED_S = 5.0
"""Seconds before the next attempt to move a mailbox to its twin's new relay.

This applies when the mailbox was skipped because its session was still connected here.
"""

FAILED_S = 1.0
"""Delay before retrying after a failure to move a twin's local mailboxes to the outbox for its new relay."""

LOOKS_MAX = 16
"""Maximum number of twins checked concurrently for a move to another relay; registry lookups may be slow."""

SPREAD_S = 3.0
"""Seconds for which `check_all` waits, so that the other relays have learned of the change too."""

PAGES_MAX = 100
"""Maximum number of pages that `move` forwards before the session has to be found again."""

_PAUSE_S = 0.05
_LOG = get_logger("federation")


@dataclass(frozen=True, slots=True)
class LocalMailboxes:
    """The parts of this relay that are needed to forward a twin's stored messages after it has moved to another relay.

    Attributes:
        mailboxes: reads and removes entries, skipping expired ones.
        upkeep: lists a twin's mailboxes.
        delivery: reports connected sessions and appends in progress.
        lease: creates a named, expiring lock, so that only one process moves a twin's messages.
    """

    mailboxes: Mailboxes
    upkeep: Upkeep
    delivery: MailboxDelivery
    lease: Callable[[str], Lease]


class MailboxMigrator:
    """A worker that forwards the stored messages of twins that have moved to other relays.

    Start `run` as a task. At shutdown, call `close` to cancel the running transfers.
    """

    def __init__(
        self,
        here: LocalMailboxes,
        outboxes: Outboxes,
        candidates: Candidates,
        lookup: TwinLookup,
        cache: CachedRegistry | None,
        *,
        domains: frozenset[str],
        wake: Callable[[str], None],
        now_s: Callable[[], float],
    ) -> None:
        """Create the worker that forwards the locally stored messages of twins that have moved to other relays.

        Args:
            here: the source mailboxes.
            outboxes: the target outboxes.
            candidates: selects the target relay.
            lookup: looks up twin records.
            cache: reports changed twin records.
            domains: the normalised names of this relay.
            wake: called with a relay's name after envelopes are queued for it.
            now_s: returns Unix seconds.
        """
        self._mailboxes = here.mailboxes
        self._upkeep = here.upkeep
        self._delivery = here.delivery
        self._lease = here.lease
        self._outboxes = outboxes
        self._candidates = candidates
        self._lookup = lookup
        self._domains = domains
        self._wake = wake
        self._now_s = now_s
        self._settled: Lru[int, Twin] = Lru(TWINS_MAX)
        """Registry records of the twins that need no mailbox migration, by twin id.

        These twins use other relays and have no messages left here. New envelopes for them can be forwarded at once.
        """
        self._moves: dict[int, asyncio.Task[None]] = {}
        self._due: dict[int, float] = {}
        """Scheduled checks of whether a twin has changed relays, as event loop time by twin id."""
        self._wakeup = asyncio.Event()
        self._is_all_due = False
        if cache is not None:
            cache.listeners.append(self.changed)

    def settled(self, twin: Twin) -> bool:
        """Return whether this relay's mailboxes are known to hold no messages for `twin`, which uses another relay.

        If so, new envelopes for the twin can go straight to an outbox. They cannot overtake older ones.
        """
        known = self._settled.get(twin.id)
        return known is twin or known == twin

    def changed(self, twin: Twin) -> None:
        """Handle a change of a twin's registry record.

        If the record now lists only other relays, schedule the forwarding of the twin's stored messages.
        """
        if is_foreign(twin, self._domains) and not self.settled(twin):
            self._schedule_check(twin.id)

    def found(self, twin_id: int) -> None:
        """Schedule a check of whether a twin that has a mailbox here now uses only other relays.

        If so, its stored messages are forwarded. The twin may have changed relays while this relay, or its
        registry, was down.
        """
        known = self._lookup.peek(twin_id)
        may_have_left = isinstance(known, Twin) and (len(known.relays) > 1 or is_foreign(known, self._domains))
        if may_have_left or isinstance(known, NotCached):
            self._schedule_check(twin_id)

    def check_all(self) -> None:
        """Schedule a check of every twin that has a mailbox here, because this relay has left its network."""
        self._is_all_due = True
        self._wakeup.set()

    async def _check_all(self) -> None:
        await asyncio.sleep(SPREAD_S)
        with suppress(MailboxFailed, *STORE_ERRORS):  # it stays due
            async for twins, _ in self._upkeep.twins():
                for twin_id in twins:
                    await self._check(twin_id)
            self._is_all_due = False

    def _schedule_check(self, twin_id: int) -> None:
        if len(self._due) < TWINS_MAX:
            self._due[twin_id] = 0.0
            self._wakeup.set()

    async def run(self) -> None:
        """Check the scheduled twins for a change of relays, and forward the stored messages of those that have moved.

        Runs until cancelled; `changed` and `found` schedule the twins.
        """
        clock = asyncio.get_running_loop().time
        while True:
            self._wakeup.clear()
            while self._is_all_due:
                await self._check_all()
            due = [twin_id for twin_id, due_s in self._due.items() if due_s <= clock()][:LOOKS_MAX]
            if due:
                for twin_id in due:
                    del self._due[twin_id]
                await asyncio.gather(*map(self._check, due))
                continue
            try:
                async with asyncio.timeout_at(min(self._due.values(), default=None)):
                    await self._wakeup.wait()
            except TimeoutError:
                continue

    async def close(self) -> None:
        """Cancel the running transfers of messages from local mailboxes to outboxes for other relays. Idempotent."""
        await end_tasks(list(self._moves.values()))

    async def _check(self, twin_id: int) -> None:
        """Look up a twin in the registry; if it uses only other relays, forward its stored messages to one of them."""
        known = self._lookup.peek(twin_id)
        try:
            twin = await self._lookup.get(twin_id) if isinstance(known, NotCached) else known
            if twin is not None and is_foreign(twin, self._domains):
                self._settled.drop(twin_id)
                await self.leave(twin)
            elif twin is not None and len(twin.relays) > 1:
                for owner in await self._upkeep.mailboxes_of(twin_id):
                    self._delivery.on_absent(owner)
        except AddressForbidden as error:
            event(_LOG, logging.INFO, "cannot migrate the mailbox of a twin", twin=twin_id, reason=str(error))
        except (RegistryUnavailable, OutboxFailed, MailboxFailed, *STORE_ERRORS) as error:
            event(_LOG, logging.DEBUG, "mailbox migration postponed", twin=twin_id, reason=str(error))
            self._schedule_recheck(twin_id, FAILED_S)

    def _schedule_recheck(self, twin_id: int, pause_s: float) -> None:
        self._due.setdefault(twin_id, asyncio.get_running_loop().time() + pause_s)

    async def leave(self, twin: Twin) -> None:
        """Move a twin's local mailboxes to the outbox for one of its relays, and wait for completion.

        Concurrent callers share one migration.

        Raises:
            OutboxFailed: the migration failed or timed out; the message is meant for the sender of a newer envelope.
            AddressForbidden: the address policy allows none of the twin's relays.
        """
        moving = self._moves.get(twin.id)
        if moving is None:
            moving = self._moves[twin.id] = asyncio.create_task(self._migrate(twin), name=f"mail of twin {twin.id}")
            moving.add_done_callback(partial(self._on_migrated, twin.id))
        try:
            async with asyncio.timeout(MOVE_S_MAX):
                await asyncio.shield(moving)  # shared with other callers
        except TimeoutError:
            raise OutboxFailed(f"older messages for twin {twin.id} have not left yet") from None

    def _on_migrated(self, twin_id: int, moving: "asyncio.Task[None]") -> None:
        del self._moves[twin_id]
        if not moving.cancelled():
            moving.exception()  # mark as retrieved; remaining waiters still get it

    async def _migrate(self, twin: Twin) -> None:
        lease = self._lease(f"mail:{twin.id}")
        moved = 0
        try:
            while True:
                appending = self._delivery.appends_for(twin.id)
                stays = False
                found = 0
                for owner in await self._upkeep.mailboxes_of(twin.id):
                    if await self._delivery.connected_anywhere(owner):
                        stays = True
                    else:
                        found += await self._move_page(owner, twin, lease)
                moved += found
                if not found and not appending:
                    break
                if not found:
                    await asyncio.sleep(_PAUSE_S)
        except MailboxFailed as error:
            raise OutboxFailed(str(error)) from error
        except STORE_ERRORS as error:
            raise OutboxFailed(f"Redis does not respond ({type(error).__name__})") from error
        finally:
            await lease.release()
        if moved:
            event(_LOG, logging.INFO, "migrated the mailbox of a twin", twin=twin.id, relays=sorted(twin.relays))
        self._settled.put(twin.id, twin)
        if stays:
            self._schedule_recheck(twin.id, CONNECTED_S)

    async def move(self, owner: Address, twin: Twin, name: str, rests: Callable[[Address], bool]) -> bool:
        """Move an absent session's mailbox to the outbox for relay `name`, and return whether that is complete."""
        lease = self._lease(f"mail:{twin.id}")
        try:
            for _ in range(PAGES_MAX):
                if rests(owner):
                    break
                is_back = await self._delivery.connected_anywhere(owner)
                if is_back or not await self._move_page(owner, twin, lease, name):
                    return True
            return False
        finally:
            await lease.release()

    async def _move_page(self, owner: Address, twin: Twin, lease: Lease, name: str = "") -> int:
        """Move a batch of the oldest entries in `owner`'s mailbox to the outbox for one of `twin`'s new relays.

        `lease` locks out other processes. Return 0 if the mailbox is empty. A positive number means that the caller
        should call again; it is not always the number of entries moved.
        """
        page = await self._mailboxes.read(owner, START)
        if not page.entries:
            return int(not page.complete)
        if not await lease.take():  # another process is migrating this twin
            await asyncio.sleep(_PAUSE_S)
            return len(page.entries)
        page = await self._mailboxes.read(owner, START)  # read again under the lease
        done = await self._outboxes.moved(str(owner))
        gone = [entry for entry in page.entries if id_text(entry.id) in done]
        envelopes = self._envelopes(owner, [entry for entry in page.entries if id_text(entry.id) not in done])
        if gone or not envelopes:
            await self._mailboxes.remove(owner, [entry.id for entry in gone or page.entries])
            return len(page.entries) or 1
        name = name or self._candidates.choose(twin, self._now_s())
        count = await self._outboxes.move_in(name, str(owner), envelopes)
        if moved := {envelope.id for envelope in envelopes[:count]}:
            await self._mailboxes.remove(owner, [entry.id for entry in page.entries if id_text(entry.id) in moved])
            self._wake(name)
        if count < len(envelopes):
            raise OutboxFull(f"older messages for twin {twin.id} wait, and the outbox for relay {name} is full")
        return count

    def _envelopes(self, owner: Address, entries: Sequence[StoredEnvelope]) -> list[MovedEnvelope]:
        """Convert mailbox entries to outbox envelopes, skipping those that cannot be parsed."""
        envelopes = []
        for entry in entries:
            try:
                envelope = parse_envelope(entry.data)
            except InvalidPayloadData:
                continue
            data = entry.data
            if not envelope.destination.twin:  # an error from this relay: unsigned, with no destination
                owner.write_to(envelope.destination)
                data = envelope.SerializeToString()
            kept_until_s = entry.id[0] // 1000 + LIFETIME_S_MAX
            expires_at_s = min(envelope.timestamp + envelope.expiration, kept_until_s)
            envelopes.append(MovedEnvelope(id_text(entry.id), data, expires_at_s))
        return envelopes
