"""Dry run of a bucket subscription, which works on a copy of the database and never writes to a bucket."""

import asyncio

from rmb_peer.bridges.core.changes import GONE
from rmb_peer.bridges.objects.subscriber import BucketFollower
from rmb_peer.bridges.objects.subscriber_db import PendingObject
from rmb_peer.bridges.restarts import short
from rmb_peer.bridges.s3.store import ObjectArchived, StoreError
from rmb_peer.runtime.concurrency.tasks import TaskGroup

READY_EVERY_S = 0.1
LOOKUPS = 8


class DryRun(BucketFollower):
    """A bucket subscriber that reads the publisher's changes once, and reports what it would do instead of doing it.

    Each action is passed to the callback `SingleRun.planned`.
    """

    _is_planned = False

    @property
    def is_settled(self) -> bool:
        """Whether the dry run has finished: all actions have been reported, or the local bucket does not exist."""
        return self._is_planned or self.audit.is_bucket_missing

    def _lost(self, count: int) -> None:
        """Do nothing when `count` objects are found missing from the local bucket.

        The dry run reports them later, as objects to fetch.
        """

    def _stall(self) -> str:
        return ""

    async def run(self) -> None:
        """Report the actions that a real run would take, then idle until cancelled."""
        async with TaskGroup() as tasks:
            workers = tasks.create_task(self._changes()), tasks.create_task(self.audit.run())
            await self._adopt_outstanding()
            while not self.has_caught_up or self.audit.verified_s is None:  # noqa: ASYNC110 - two conditions
                await asyncio.sleep(READY_EVERY_S)
            for task in workers:
                task.cancel()
        if self.subscription.trash_days is None:  # the check of a trash would write to it
            try:
                await self.protection.permits()
            except StoreError as error:
                self.protection.error = short(str(error))
        after = ""
        while batch := await asyncio.to_thread(self.notes.outstanding, after):
            after = batch[-1].key
            for start in range(0, len(batch), LOOKUPS):
                some = batch[start : start + LOOKUPS]
                for one, (action, reason) in zip(some, await asyncio.gather(*map(self._action, some)), strict=True):
                    self._report(one, action, reason)
        self._is_planned = True
        await asyncio.Event().wait()

    def _report(self, one: PendingObject, action: str, reason: str) -> None:
        assert self._single_run is not None
        assert self._single_run.planned is not None
        self.counts["planned"] += 1
        if action:
            bucket = self.subscription.local
            key = self.subscription.prefix + one.key
            size = one.size if one.root != GONE else None
            self._single_run.planned({"action": action, "bucket": bucket, "key": key, "bytes": size, "reason": reason})

    async def _action(self, one: PendingObject) -> tuple[str, str]:
        with self._reported(one):
            action, reason = await self._decide(one)
            if action in ("delete", "replace") and self.protection.refusal:
                return "leave out", "it needs `trash-days` or versioning"
            return action, reason
        return "", ""

    async def _decide(self, one: PendingObject) -> tuple[str, str]:
        if one.root == GONE:
            may_delete, _ = await self._check_deletion(one)
            return ("delete" if may_delete else ""), ""
        if why := await self._why_skipped(one):
            return "leave out", why
        there = await self.local.head(one.key) if self._may_exist(one) else None
        if there is None:
            return "fetch", ""
        try:
            is_same = await self.local.has_content(one.key, there[0], one.root, one.size, store_tree=False)
        except ObjectArchived:
            is_same = False
        return ("adopt" if is_same else "replace"), ""
