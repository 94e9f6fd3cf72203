"""Background sweeper that drops expired envelopes of offline sessions and corrects mailbox counters.

At most once a minute, one process scans all Redis keys and checks the counters of each mailbox. It reads a mailbox's
entries only if the counters show an expired entry, if another program has changed the mailbox, or once an hour. A full
mailbox does not wait for that scan, because its sender was asked to retry.

Limits: at most 2,000 entries a second are read, so a million entries that expire in the same second are gone after
about 8 minutes. A mailbox of 10,000 entries is read at most every 5 minutes. Clients that connect meanwhile receive no
expired entries; see `ExpiringMailboxes`. On a cluster, all this applies to each shard; see `cluster_janitor`.
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from redis.exceptions import ResponseError

from relay.log_lines import printable
from relay.mailboxes.base import LOOK_THROUGH_S, Limit, MailboxFailed, StorageUsage
from relay.mailboxes.expiry import ExpiryFilter
from relay.mailboxes.upkeep import Upkeep
from relay.store.client import STORE_ERRORS
from relay.store.lease import Lease
from rmb_peer.protocol.address import Address
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.runtime.logs import event, get_logger

ROUND_S = 60.0
"""Interval between the starts of two sweeps, each of which checks all mailboxes for expired envelopes."""

STEP_S = 0.01
"""Pause after each Redis SCAN call while searching for mailboxes; at this pace a million keys take a minute."""

ENTRY_S = 0.0005
"""Pause per mailbox entry read during an expiry scan, which limits the load on Redis."""

AGAIN_S = 30
"""Minimum interval between two scans of the same mailbox for expired envelopes."""

AGAIN_ENTRY_S = 0.03
"""Seconds per stored envelope that must pass before a mailbox is scanned for expired envelopes again.

For a mailbox with 10,000 envelopes, that is 5 minutes.
"""

HURRIED_MAX = 1000
"""Maximum number of full mailboxes queued for immediate removal of expired envelopes.

Further ones wait for the next periodic scan of all mailboxes.
"""

SUMS_S = 10.0
"""Seconds between reads of the total number and size of stored envelopes, which each process reports as metrics."""

RETRY_S = 5.0
"""Seconds that the janitor waits after a Redis failure, and its minimum pause between two mailbox sweeps."""

_LOG = get_logger("relay")


class Janitor:
    """Background sweeper of expired mailbox entries; one per process. Run `run` as a task."""

    def __init__(
        self,
        upkeep: Upkeep,
        sieve: ExpiryFilter,
        lease: Lease,
        on_sums: Callable[[StorageUsage], None],
        now_s: Callable[[], float],
        *,
        on_twin: Callable[[int], None] = lambda twin: None,
        sleep: Callable[[float], Coroutine[Any, Any, None]] = asyncio.sleep,
        sums_s: float = SUMS_S,
    ) -> None:
        """Create the background worker that periodically removes expired envelopes from all mailboxes.

        Args:
            upkeep: scans the mailboxes in Redis.
            sieve: drops expired entries.
            lease: ensures that only one process sweeps at a time.
            on_sums: called every few seconds with the total storage usage.
            now_s: returns the Unix time in seconds.
            on_twin: called once per sweep for each twin that has a mailbox.
            sleep: `asyncio.sleep`, or a replacement in tests.
            sums_s: the interval of `on_sums`.
        """
        self._upkeep = upkeep
        self._expiry_filter = sieve
        self._lease = lease
        self._on_sums = on_sums
        self._now_s = now_s
        self._on_twin = on_twin
        self._sleep = sleep
        self._sums_s = sums_s
        self._urgent: OrderedDict[tuple[Address, bool], None] = OrderedDict()
        """Queue of full mailboxes from which expired envelopes are to be removed next.

        Each key is the mailbox's address, and whether to scan all mailboxes of its twin.
        """
        self._not_before: OrderedDict[tuple[Address, bool], float] = OrderedDict()
        """For each full mailbox, the earliest time at which it may be scanned for expired envelopes again."""
        self._urgent_added = asyncio.Event()

    async def run(self) -> None:
        """Remove expired envelopes: periodically from all mailboxes, and immediately from full ones.

        Also report the total storage usage to `on_sums` every few seconds. Runs until cancelled.
        """
        async with TaskGroup() as tasks:
            tasks.create_task(self._lease.keep(self._rounds))
            tasks.create_task(self._scan_urgent())
            tasks.create_task(self._watch())

    def read_soon(self, owner: Address, limit: Limit) -> None:
        """Schedule the prompt removal of expired envelopes from the full mailbox of `owner`.

        `limit` names the quota that was reached. For a per-twin quota, all mailboxes of the twin are scanned.
        """
        whole_twin = limit not in ("count", "bytes", "share")
        full = Address(owner.twin) if whole_twin else owner, whole_twin  # once per twin, not per made-up session
        if limit in ("store", "store_share") or len(self._urgent) >= HURRIED_MAX or full in self._urgent:
            return
        now_s = self._now_s()
        if now_s < self._not_before.get(full, 0.0) <= now_s + AGAIN_S:  # beyond that, the clock was set back
            return
        self._not_before[full] = now_s + AGAIN_S
        while len(self._not_before) > HURRIED_MAX:
            self._not_before.popitem(last=False)
        self._urgent[full] = None
        self._urgent_added.set()

    async def round(self) -> None:
        """Check all mailboxes once, dropping expired envelopes, and correct the recorded total count and size."""
        recorded = await self._upkeep.sums()
        counted = StorageUsage()
        async for twins, stored in self._upkeep.twins():
            counted = StorageUsage(counted.count + stored.count, counted.bytes + stored.bytes)
            for twin in twins:
                self._on_twin(twin)
            for owner in await self._due(twins):
                await self._try_scan(owner)
            await self._sleep(STEP_S)
        if counted == recorded or not await self._upkeep.correct_sums(recorded, counted):
            return
        if self._upkeep.keeps_sums:
            event(_LOG, logging.INFO, "corrected the storage totals", count=counted.count, bytes=counted.bytes)

    async def look_through(self, owner: Address) -> None:
        """Scan one mailbox: drop its expired entries, recount the rest, and schedule its next scan."""
        now_s = int(self._now_s())
        step = await self._upkeep.walk(owner, now_s + LOOK_THROUGH_S)
        again_s = now_s + LOOK_THROUGH_S
        seen = 0
        while True:
            kept, earliest_s = await self._expiry_filter.sift(owner, step.entries)
            again_s = min(again_s, earliest_s)
            seen = seen + step.seen
            event(_LOG, logging.DEBUG, "mailbox scanned", session=printable(owner), seen=step.seen, kept=len(kept))
            await self._sleep(step.seen * ENTRY_S)
            if step.ended:
                break
            step = await self._upkeep.walk(owner, None)
        not_before_s = int(self._now_s() + max(AGAIN_S, seen * AGAIN_ENTRY_S))
        await self._upkeep.settle(owner, max(again_s, not_before_s))

    async def _rounds(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            began_s = loop.time()
            try:
                await self.round()
            except (*STORE_ERRORS, MailboxFailed) as error:
                event(_LOG, logging.WARNING, "mailbox sweep aborted", reason=type(error).__name__)
            await self._sleep(max(RETRY_S, began_s + ROUND_S - loop.time()))

    async def _scan_urgent(self) -> None:
        while True:
            await self._urgent_added.wait()
            self._urgent_added.clear()
            while self._urgent:
                (owner, whole_twin), _ = self._urgent.popitem(last=False)
                try:
                    await self._scan_full(owner, whole_twin)
                except (*STORE_ERRORS, MailboxFailed) as error:
                    event(_LOG, logging.WARNING, "a full mailbox could not be read", reason=type(error).__name__)
                    await self._sleep(RETRY_S)

    async def _scan_full(self, owner: Address, whole_twin: bool) -> None:
        if not whole_twin:
            await self._try_scan(owner)
            return
        for each in await self._due({owner.twin: await self._upkeep.mailboxes_of(owner.twin)}):
            await self._try_scan(each)

    async def _due(self, twins: dict[int, set[Address]]) -> list[Address]:
        """Repair the counters of the twins' mailboxes, and return those that must be scanned."""
        due = await self._upkeep.check_all(twins, int(self._now_s()))
        of_removed = (owner for twin in twins if self._expiry_filter.drops_all_for(twin) for owner in twins[twin])
        return list(dict.fromkeys([*due, *of_removed]))

    async def _try_scan(self, owner: Address) -> None:
        """Remove the expired entries of one mailbox.

        An error reply from Redis is logged instead of raised, so that the other mailboxes are still cleaned.
        """
        try:
            await self.look_through(owner)
        except ResponseError as error:
            event(_LOG, logging.WARNING, "a mailbox cannot be read", session=printable(owner), reason=str(error))

    async def _watch(self) -> None:
        while True:
            with suppress(*STORE_ERRORS):  # reported by other Redis operations
                self._on_sums(await self._upkeep.sums())
            await self._sleep(self._sums_s)
