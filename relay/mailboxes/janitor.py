"""Drops expired envelopes of sessions that are away, and corrects the counters of their mailboxes.

Once a minute at most, one process goes through all keys of the store, without reading any mailbox. A mailbox is read
when its counters say that something in it has expired, when another program has changed it, and once an hour. A full
one is read at once, since its sender was told to try again.

Limits: at most 2,000 entries a second are read, so a million entries that expire in the same second are gone after some
8 minutes. A mailbox of 10,000 entries is read every 5 minutes at most. Clients that connect meanwhile get nothing that
has expired, see `ExpiringMailboxes`.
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
from relay.mailboxes.expiring import ExpiryFilter
from relay.mailboxes.upkeep import Upkeep
from relay.store.client import STORE_ERRORS
from relay.store.lease import Lease
from rmb_peer.protocol.address import Address
from rmb_peer.runtime.logs import event, get_logger

ROUND_S = 60.0
"""From the start of one round to the start of the next."""

STEP_S = 0.01
"""Pause after each step through the keys: a million keys take a minute."""

ENTRY_S = 0.0005
"""Pause per entry that was read."""

AGAIN_S = 30
"""A mailbox is not read again earlier."""

AGAIN_ENTRY_S = 0.03
"""Added to `AGAIN_S` as a minimum per entry: 10,000 make 5 minutes."""

HURRIED_MAX = 1000
"""Full mailboxes that wait to be read; others are read in the next round."""

SUMS_S = 10.0
"""How often a process reads the sums that its metrics show."""

RETRY_S = 5.0
"""Pause when the store does not answer."""

_LOG = get_logger("relay")


class Janitor:
    """One per process. Run `run` as a task."""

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
    ) -> None:
        """Set up.

        Args:
            upkeep: the store.
            sieve: drops what has expired.
            lease: the right to go through everything.
            on_sums: told, every few seconds, how much is stored in all.
            now_s: Unix seconds.
            on_twin: told, once in a round, of each twin that has a mailbox.
            sleep: `asyncio.sleep`, or another one in tests.
        """
        self._upkeep = upkeep
        self._sieve = sieve
        self._lease = lease
        self._on_sums = on_sums
        self._now_s = now_s
        self._on_twin = on_twin
        self._sleep = sleep
        self._hurried: OrderedDict[tuple[Address, bool], None] = OrderedDict()
        """Full mailboxes, and whether all those of the twin are to be read."""
        self._not_before: OrderedDict[tuple[Address, bool], float] = OrderedDict()
        """When a full mailbox may be read again."""
        self._stirred = asyncio.Event()

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._lease.keep(self._rounds))
            tasks.create_task(self._hurry())
            tasks.create_task(self._watch())

    def read_soon(self, owner: Address, limit: Limit) -> None:
        """Read a mailbox soon into which something did not fit, to drop what has expired."""
        whole_twin = limit not in ("count", "bytes", "share")
        full = Address(owner.twin) if whole_twin else owner, whole_twin  # not once for each invented session
        if limit in ("store", "store_share") or len(self._hurried) >= HURRIED_MAX or full in self._hurried:
            return
        now_s = self._now_s()
        if now_s < self._not_before.get(full, 0.0) <= now_s + AGAIN_S:  # later: the clock was set back
            return
        self._not_before[full] = now_s + AGAIN_S
        while len(self._not_before) > HURRIED_MAX:
            self._not_before.popitem(last=False)
        self._hurried[full] = None
        self._stirred.set()

    async def round(self) -> None:
        """Go through everything once."""
        believed = await self._upkeep.sums()
        counted = StorageUsage()
        async for twins, stored in self._upkeep.twins():
            counted = StorageUsage(counted.count + stored.count, counted.bytes + stored.bytes)
            for twin, owners in twins.items():
                self._on_twin(twin)
                for owner in await self._upkeep.check(twin, sorted(owners, key=str), int(self._now_s())):
                    await self._try(owner)
            await self._sleep(STEP_S)
        if counted == believed or not await self._upkeep.correct_sums(believed, counted):
            return
        if self._upkeep.keeps_sums:
            event(_LOG, logging.INFO, "the sums of what is stored were wrong", count=counted.count, bytes=counted.bytes)

    async def look_through(self, owner: Address) -> None:
        """Read a mailbox, drop what has expired, count the rest."""
        now_s = int(self._now_s())
        step = await self._upkeep.walk(owner, now_s + LOOK_THROUGH_S)
        again_s, seen = now_s + LOOK_THROUGH_S, 0
        while True:
            kept, earliest_s = await self._sieve.sift(owner, step.entries)
            again_s, seen = min(again_s, earliest_s), seen + step.seen
            event(_LOG, logging.DEBUG, "looked through", session=printable(owner), seen=step.seen, kept=len(kept))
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
                event(_LOG, logging.WARNING, "a round through the store was broken off", reason=type(error).__name__)
            await self._sleep(max(RETRY_S, began_s + ROUND_S - loop.time()))

    async def _hurry(self) -> None:
        while True:
            await self._stirred.wait()
            self._stirred.clear()
            while self._hurried:
                (owner, whole_twin), _ = self._hurried.popitem(last=False)
                try:
                    await self._look_soon(owner, whole_twin)
                except (*STORE_ERRORS, MailboxFailed) as error:
                    event(_LOG, logging.WARNING, "a full mailbox could not be read", reason=type(error).__name__)
                    await self._sleep(RETRY_S)

    async def _look_soon(self, owner: Address, whole_twin: bool) -> None:
        if not whole_twin:
            await self._try(owner)
            return
        owners = sorted(await self._upkeep.mailboxes_of(owner.twin), key=str)
        for each in await self._upkeep.check(owner.twin, owners, int(self._now_s())):
            await self._try(each)

    async def _try(self, owner: Address) -> None:
        """Read one mailbox; one that cannot be read must not hold up the others."""
        try:
            await self.look_through(owner)
        except ResponseError as error:
            event(_LOG, logging.WARNING, "a mailbox cannot be read", session=printable(owner), reason=str(error))

    async def _watch(self) -> None:
        while True:
            with suppress(*STORE_ERRORS):  # reported by those who need the store
                self._on_sums(await self._upkeep.sums())
            await self._sleep(SUMS_S)
