"""When the copy of a KV bucket or object store is compared with its source, and what was found (spec bridge 5.4)."""

import logging
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass

from rmb_peer.bridges.configuration.subscription import Subscription
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.key_lists import KeyPage
from rmb_peer.bridges.core.object_digests import UPLOADS_MAX, ObjectDigests
from rmb_peer.bridges.core.positions import Position, Step
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.core.records import Record
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.core.stores import (
    is_object_info,
    is_object_stream,
    is_whole_object_store,
    object_info,
    store_prefix,
)
from rmb_peer.bridges.core.subjects import covers, intersection
from rmb_peer.bridges.kv.key_repair import KeyRepair
from rmb_peer.bridges.kv.object_repair import ObjectRepair
from rmb_peer.bridges.nats.keys import bucket_with
from rmb_peer.bridges.nats.stamps import find_message
from rmb_peer.bridges.nats.target import Target
from rmb_peer.bridges.restarts import short
from rmb_peer.runtime.logs import event, get_logger

PAUSE_S_MIN = 5.0
PAUSE_FACTOR = 50
"""Pause after a comparison while reading is not interrupted: its minimum, and its multiple of the time taken."""

BEHIND_S_MAX = 60.0
"""Seconds for which a comparison waits for the end of a backlog."""

_NAMED_MAX = 3
_LOG = get_logger("bridge")


@dataclass
class KeyChecks:
    """Follows the responses for one source bucket, and compares its copy after each discontinuity.

    Attributes:
        ask: sends a request to the publisher.
        earlier_keys: returns the publisher's recorded earlier keys.
        error: why the copy may hold a wrong value that the bridge wrote.
    """

    network: str
    subscription: Subscription
    stream: str
    target: Target
    ask: Callable[[bytes], Awaitable[bytes]]
    counts: Counter[str]
    earlier_keys: Callable[[], Awaitable[Collection[bytes]]]
    error: str = ""

    def __post_init__(self) -> None:
        self._position = Position()
        self._filters: tuple[str, ...] = ()
        self._compared_through = 0
        self._is_due = True
        self._was_interrupted = True
        self._was_behind = False
        self._next_s = 0.0
        self._orphans: dict[str, int] = {}
        self._bucket = ""
        self._next_review_s = 0.0
        self._differing: set[str] = set()
        self._not_compared = ""
        self._uploads: deque[str] = deque(maxlen=UPLOADS_MAX)
        self._renames: deque[tuple[str, int]] = deque(maxlen=UPLOADS_MAX)
        self._unsettled: set[str] = set()
        self._outdated = 0
        self._digests = ObjectDigests()

    @property
    def warning(self) -> str:
        """The differences that the bridge does not repair, or why the keys cannot be compared."""
        kept = _about(self._orphans, "are kept although the source lacks them or has older values")
        changed = _about(self._differing, "were changed or removed here, or cannot be stored")
        return "; ".join(filter(None, (self._not_compared or changed, kept)))

    @property
    def kept(self) -> int:
        """The number of keys that are reported as kept."""
        return len(self._orphans)

    def cannot_compare(self, reason: str) -> None:
        """Warn with `reason` until the publisher has listed all its keys."""
        self.error = ""
        self._not_compared = f"the keys of {self.stream} are not compared, because {reason}"
        self._filters = ()

    def interrupted(self) -> None:
        """Note that reading begins again, so that the source may have changed unseen."""
        self._was_interrupted = True
        self._next_s = time.monotonic()

    def stored(self, made: Step, pending: int) -> None:
        """Note that the response `made` is stored, and that `pending` messages follow."""
        has_gap = made.end.sequence - made.start.sequence > len(made.records)
        everything = f"{store_prefix(self.stream)}.>"
        sees_all = any(covers(filter_, everything) for filter_ in self._filters)
        # Who reads only some keys sees gaps all the time, but can miss a message only while it lags.
        if made.start != self._position or (has_gap and (sees_all or self._was_interrupted or self._was_behind)):
            self._is_due = True
        if is_whole_object_store(self.stream, self._filters):
            self._note_renames(made)
            self._is_due |= self._outdated != self.counts["outdated values"]  # a late chunk was left out
            self._outdated = self.counts["outdated values"]
        for info in self._digests.corrupt_in(made.records) if is_object_stream(self.stream) else ():
            self.counts["corrupt at the source"] += 1
            if self.counts["corrupt at the source"].bit_count() == 1:  # an author must not flood the log
                text = "an object is corrupt at the source: put it there again"
                event(_LOG, logging.WARNING, text, stream=self.stream, subject=short(info.subject))
        if self._differing:
            subjects = filter(self.subscription.takes, (record.subject for record in made.records))
            self._differing.difference_update(map(self.subscription.target_of, subjects))
        self._position = made.end
        self._was_behind = bool(pending)

    def _note_renames(self, made: Step) -> None:
        """Make a comparison due after metadata without new chunks: no message says which name the object had."""
        for record in made.records:
            if not is_object_info(record.subject):
                if (nuid := record.subject.rpartition(".")[2]) not in self._uploads:
                    self._uploads.append(nuid)
            elif (info := object_info(record.payload)) and info.nuid in self._uploads:
                self._uploads.remove(info.nuid)
            elif info and not info.is_deleted:
                self._renames.append((info.nuid, record.timestamp_ns))
                self._is_due = True

    async def make_room(self, progress: Progress) -> None:
        """Purge from the full copy of an object store what the source has replaced."""
        if is_whole_object_store(self.stream, progress.coverage.share):
            self._position = progress.position
            await self._compare(progress, needs_room=True)
            self._is_due = True

    async def delete_kept(self, progress: Progress) -> int:
        """Delete the unchanged keys that are reported as kept, if the source still lacks them. Copying must pause.

        Return how many keys were deleted or repaired.
        """
        before = self.counts["keys repaired"]
        self._position = progress.position
        self._is_due = True
        await self._compare(progress, confirmed=self._orphans)
        return self.counts["keys repaired"] - before

    async def compare_if_due(self, progress: Progress) -> None:
        """Compare, if the copy may have missed a change. If this raises, a later call tries again."""
        if progress.coverage.reread_through:
            return
        began_s = time.monotonic()
        if began_s >= self._next_review_s and not self._was_interrupted:
            self._next_review_s = began_s + PAUSE_S_MIN
            await self._forget_resolved()
        if not (self._is_due or self._was_interrupted) or began_s < self._next_s + (
            BEHIND_S_MAX if self._was_behind else 0
        ):
            return
        unsettled = self._unsettled
        try:
            await self._compare(progress)
        finally:
            self._next_s = time.monotonic() + PAUSE_S_MIN
        self._next_s += PAUSE_FACTOR * (time.monotonic() - began_s)
        self._is_due = bool(self._unsettled - unsettled)
        self._was_interrupted = False

    async def _forget_resolved(self) -> None:
        """Stop reporting the kept values that were replaced or deleted since, as far as the warning names them."""
        named = 0
        for key in sorted(self._orphans):
            message = await find_message(self.target.connection, self._bucket, key)
            if message and message.sequence == self._orphans[key]:
                named += 1
            else:
                del self._orphans[key]
            if named == _NAMED_MAX:
                return

    async def _compare(
        self, progress: Progress, *, needs_room: bool = False, confirmed: Mapping[str, int] | None = None
    ) -> None:
        subscription = self.subscription
        page, _ = await self._ask_keys((subscription.subject,), self._position.sequence, False)
        has_unseen = page.last > max(self._position.sequence, self._compared_through)
        if not (self._is_due or needs_room or self.error or has_unseen or page.filters != self._filters):
            return
        shared = [both for filter_ in page.filters if (both := intersection(filter_, subscription.subject))]
        of_objects = is_whole_object_store(self.stream, shared)
        bucket = await bucket_with(
            self.target.connection, [*map(subscription.target_of, shared)], of_objects=of_objects
        )
        filters = (f"{store_prefix(self.stream)}.M.>",) if of_objects else page.filters
        authors = {key.hex().encode() for key in (subscription.author, *await self.earlier_keys())}
        arguments = (subscription, self.stream, filters, progress, self.target, bucket or "", self._ask_keys, authors)
        named = dict(self._renames)
        repair = (
            ObjectRepair(*arguments, needs_room=needs_room, last_named=named) if of_objects else KeyRepair(*arguments)
        )
        repair.confirmed = confirmed or {}
        try:
            if bucket is not None:
                await repair.run()
        finally:
            if repair.repaired:
                self.counts["keys repaired"] += repair.repaired
                event(_LOG, logging.WARNING, "keys were repaired", stream=self.stream, count=repair.repaired)
        self._filters = page.filters
        self._compared_through = page.last
        self._unsettled = repair.unsettled
        self._renames.clear()
        self._orphans = repair.orphans
        self._bucket = repair.bucket
        self._differing = set(repair.differing)
        self._not_compared = ""
        self.error = ""

    async def _ask_keys(
        self, filters: tuple[str, ...], after: int, with_value: bool
    ) -> tuple[KeyPage, list[tuple[Record, bytes]]]:
        question = MessagesRequest(
            self.network,
            self.subscription.author,
            filters if is_object_stream(self.stream) or len(filters) == 1 else (self.subscription.subject,),
            self.stream,
            after=after,
            bytes_max=1,  # a mirror ignores `keys`, and responds with records
            keys=True,
            key_value=with_value,
        )
        reply = Reply.from_bytes(await self.ask(question.to_bytes()))
        if reply.keys is None:
            raise BadRecord("the publisher has not listed its keys")
        if reply.incarnation_ns != self._position.incarnation_ns or reply.keys.last < self._position.sequence:
            raise BadRecord("the source was recreated or restored during the comparison")
        response, signatures = reply.verified(question)
        return reply.keys, [(record, signatures[record.sequence]) for record in response.records]


def _about(keys: Collection[str], text: str) -> str:
    return f"{len(keys)} keys, such as {short(', '.join(sorted(keys)[:_NAMED_MAX]))}, {text}" if keys else ""
