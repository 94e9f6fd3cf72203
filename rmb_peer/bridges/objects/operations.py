"""The commands `bridge check` (compare a local bucket with the database) and `bridge confirm` (approve deletions).

Both work on running and on stopped bridges.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any, Protocol

from rmb_peer.bridges.configuration.bucket_settings import BucketSettings, BucketSubscription
from rmb_peer.bridges.objects.audit import MISSING, REPLACED, RESTORED, BucketComparison
from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.objects.deletions import Deletions
from rmb_peer.bridges.objects.local import LocalObjects
from rmb_peer.bridges.objects.protection import Protection, Sample, why_unprotected
from rmb_peer.bridges.objects.subscriber_db import FILE, SubscribedBucket, known_author, open_subscribed
from rmb_peer.bridges.restarts import short
from rmb_peer.bridges.s3.store import S3Store, StoreError
from rmb_peer.protocol.errors import BadRequest, OtherError
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("bridge")


class Subscription(Protocol):
    """The interface of a bucket subscription that `bridge check` and `bridge confirm` use."""

    notes: SubscribedBucket
    comparison: BucketComparison
    deletions: Deletions

    def refresh(self) -> None:
        """Tell the subscription that an operator's command has changed its database, so that it acts on the changes.

        `bridge check` is such a command.
        """
        ...


class RunningSubscription(Subscription, Protocol):
    """Only a running one knows which entry of its trash would have been public."""

    protection: Protection


class StoppedSubscription:
    """The stored state of a bucket subscription that is not running, opened for operator commands."""

    def __init__(self, database: Database, author: bytes, local: LocalObjects) -> None:
        self.notes = SubscribedBucket(database, author, local.wanted, reconsider=False)
        self.comparison = BucketComparison(local, self.notes, lambda _: None, on_returned=None, on_occupied=None)
        self.deletions = Deletions(database, self.notes.id, local.wanted)

    def refresh(self) -> None:
        """Do nothing: a stopped subscription reads its changed state from the database at the next start."""


class Operations:
    """Executor of operator commands on subscriptions to S3 buckets.

    `check` compares a local bucket with the bridge's database, `check-progress` reports how far that has got, and
    `confirm` approves deletions that were held back.
    """

    def __init__(self, database: Database, store: S3Store, directory: Path) -> None:
        """Set up the execution of operator commands on the subscriptions' `database` and the local S3 server `store`.

        Temporary files are kept below `directory`, the directory of the database.
        """
        self._database = database
        self._store = store
        self._directory = directory
        self._checking: list[tuple[Subscription, int]] = []

    async def execute(
        self, request: dict[str, Any], subscriptions: Mapping[BucketSubscription, RunningSubscription | None]
    ) -> dict[str, Any]:
        """Execute an operator's `check`, `check-progress` or `confirm` command, and return its result as a JSON object.

        `subscriptions` maps the settings of each configured bucket subscription to its running instance, or to `None`
        if it is not running.

        Raises:
            BadRequest: the command or the bucket is unknown.
        """
        command = request["command"]
        if command == "check-progress":
            return self._progress()
        if command not in ("check", "confirm"):
            raise BadRequest(f"unknown command {command!r}")
        selected = select(subscriptions, request.get("bucket"))
        if source := request.get("source"):
            selected = _of_source(selected, request.get("bucket"), str(source))
        chosen: dict[BucketSubscription, Subscription | None] = {
            one: subscriptions[one] or self._stopped(one) for one in selected
        }
        if command == "confirm":
            return await _confirm(chosen)
        self._checking = [(one, one.comparison.listed) for one in chosen.values() if one is not None]
        is_repair = bool(request.get("repair"))
        results = [await _check(wanted, one, is_repair) for wanted, one in chosen.items()]
        for wanted, result in zip(chosen, results, strict=True):
            try:
                sample = running.protection.sample if (running := subscriptions[wanted]) else Sample()
                refusal = await why_unprotected(self._store, wanted, sample)
            except StoreError as error:
                refusal = "" if result["error"] else short(f"cannot check that old versions are kept: {error}")
            result["error"] = "; ".join(filter(None, (result["error"], refusal)))
        return {"message": f"checked {len(results)} subscriptions", "subscriptions": results}

    def _progress(self) -> dict[str, Any]:
        listed = sum(one.comparison.listed - before for one, before in self._checking)
        expected = sum(one.notes.totals().held for one, _ in self._checking)
        return {"message": f"listed {listed} of {expected} objects", "listed": listed, "expected": expected}

    def _stopped(self, wanted: BucketSubscription) -> StoppedSubscription | None:
        author = known_author(self._database, wanted)
        local = LocalObjects(self._store, wanted, self._directory / "fetching")
        return None if author is None else StoppedSubscription(self._database, author, local)


def select(subscriptions: Iterable[BucketSubscription], bucket: str | None) -> Sequence[BucketSubscription]:
    """Return the subscriptions whose remote or local bucket is `bucket`, or all if `bucket` is `None`.

    Raises:
        BadRequest: no subscription matches.
    """
    chosen = [one for one in subscriptions if bucket in (None, one.remote, one.local)]
    if not chosen:
        named = "a bucket" if bucket is None else f"the bucket {bucket!r}"
        raise BadRequest(f"no entry of [[bridge.subscribe.buckets]] names {named}")
    return chosen


def _of_source(selected: Sequence[BucketSubscription], bucket: str | None, source: str) -> list[BucketSubscription]:
    """Narrow `selected` to a publisher's id or key. With its remote bucket, that names exactly one subscription."""
    source = source.lower().removeprefix("0x").removeprefix("twin ")
    named = [one for one in selected if one.source.removeprefix("twin ") == source]
    chosen = named or [one for one in selected if str(one.twin) == source]
    if not chosen:
        raise BadRequest(f"no subscription of that bucket has the source {source}: see `rmb-peer bridge status`")
    return [one for one in chosen if one.remote == bucket] or chosen


@asynccontextmanager
async def without_bridge(settings: BucketSettings, data: Path) -> AsyncIterator[Operations]:
    """Open a stopped bridge's database in the directory `data`, and yield an object that runs operator commands on it.

    The commands are `bridge check` and `bridge confirm`.

    Raises:
        OtherError: the database does not exist or cannot be opened.
    """
    directory = data / "objects"
    if not (directory / FILE).exists():
        raise OtherError(f"{directory / FILE} does not exist: run `rmb-peer bridge sync` first, as the bridge's user")
    store = S3Store(settings.login)
    try:
        with closing(open_subscribed(directory)) as database:
            yield Operations(database, store, directory)
    finally:
        await store.close()


async def _confirm(chosen: dict[BucketSubscription, Subscription | None]) -> dict[str, Any]:
    """Release what `max-delete` holds. Only if it holds nothing, release the copies that are kept after a restore."""
    holding = {wanted: one for wanted, one in chosen.items() if one is not None and one.deletions.held}
    total = 0
    released = []
    for wanted, one in (holding or chosen).items():
        if one is not None and (count := await asyncio.to_thread(one.deletions.confirm)):
            event(_LOG, logging.WARNING, "deletions confirmed", bucket=wanted.local, count=count)
            total += count
            released.append(_names(wanted) | {"confirmed": count})
            one.refresh()
    message = f"confirmed {total} deletions" if total else "no deletion is held"
    return {"message": message, "confirmed": total, "subscriptions": released}


def _names(wanted: BucketSubscription) -> dict[str, Any]:
    return {"source": wanted.source, "bucket": wanted.remote, "local_bucket": wanted.local}


async def _check(wanted: BucketSubscription, one: Subscription | None, is_repair: bool) -> dict[str, Any]:
    result = _names(wanted)
    result |= dict.fromkeys(("objects", MISSING, REPLACED, RESTORED, "wanted", "left_out", "held_deletions"), 0)
    result |= {"differences": [], "error": ""}
    if one is None:
        return result | {"error": "this subscription has not reached its publisher yet: run `rmb-peer bridge sync`"}
    totals = one.notes.totals()
    result |= {"wanted": totals.wanted, "left_out": totals.left, "held_deletions": one.deletions.held}
    try:
        found = await one.comparison.run((MISSING, REPLACED) if is_repair else ())
        await one.comparison.check_headers(found, repair=is_repair)
    except (StoreError, OSError) as error:
        return result | {"error": short(str(error))}
    one.refresh()
    differences = [{"key": wanted.prefix + key, "state": kind} for kind, keys in found.keys.items() for key in keys]
    intact = max(0, totals.held - found.counts.total())
    return result | found.counts | {"objects": intact, "differences": differences}
