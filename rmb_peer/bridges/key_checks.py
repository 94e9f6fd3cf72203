"""When the copy of a KV bucket is compared with its source, and what the last comparison found (spec bridge 5.4)."""

import logging
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass

from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.key_lists import KeyPage
from rmb_peer.bridges.core.positions import Position, Step
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.core.records import Record
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.core.subjects import covers, intersection
from rmb_peer.bridges.key_repair import KeyRepair
from rmb_peer.bridges.nats.keys import bucket_with
from rmb_peer.bridges.nats.target import Target
from rmb_peer.bridges.restarts import short
from rmb_peer.bridges.subscription import Subscription
from rmb_peer.runtime.logs import event, get_logger

PAUSE_S_MIN = 5.0
PAUSE_FACTOR = 50
"""Pause after a comparison while reading is not interrupted: its minimum, and its multiple of the time taken."""

BEHIND_S_MAX = 60.0
"""Seconds for which a comparison waits for the end of a backlog."""

_LOG = get_logger("bridge")


class _Unsupported(Exception):
    """The publisher does not list keys."""


@dataclass
class KeyChecks:
    """Follows the responses for one source bucket, and compares its copy after each discontinuity.

    Attributes:
        ask: sends a request to the publisher.
        error: why the copy may hold a wrong value that the bridge wrote.
    """

    network: str
    subscription: Subscription
    stream: str
    target: Target
    ask: Callable[[bytes], Awaitable[bytes]]
    counts: Counter[str]
    error: str = ""

    def __post_init__(self) -> None:
        self._position = Position()
        self._filters: tuple[str, ...] = ()
        self._compared_through = 0
        self._is_due = True
        self._was_interrupted = True
        self._was_behind = False
        self._next_s = 0.0
        self._orphans: set[str] = set()
        self._difference = ""

    @property
    def warning(self) -> str:
        """The differences that the bridge does not repair, or why the keys cannot be compared."""
        kept = _about(self._orphans, "are kept although the source lacks them: put them there, or delete them here")
        return "; ".join(filter(None, (self._difference, kept)))

    def interrupted(self) -> None:
        """Note that reading begins again, so that the source may have changed unseen."""
        self._was_interrupted = True
        self._next_s = time.monotonic()

    def stored(self, made: Step, pending: int) -> None:
        """Note that the response `made` is stored, and that `pending` messages follow."""
        has_gap = made.end.sequence - made.start.sequence > len(made.records)
        everything = f"$KV.{self.stream.removeprefix('KV_')}.>"
        sees_all = any(covers(filter_, everything) for filter_ in self._filters)
        # Who reads only some keys sees gaps all the time, but can miss a message only while it lags.
        if made.start != self._position or (has_gap and (sees_all or self._was_interrupted or self._was_behind)):
            self._is_due = True
        if self._orphans:
            subjects = filter(self.subscription.takes, (record.subject for record in made.records))
            self._orphans.difference_update(map(self.subscription.target_of, subjects))
        self._position = made.end
        self._was_behind = bool(pending)

    async def compare_if_due(self, progress: Progress) -> None:
        """Compare, if the copy may have missed a change. If this raises, a later call tries again."""
        if progress.coverage.reread_through:
            return
        began_s = time.monotonic()
        if not (self._is_due or self._was_interrupted) or began_s < self._next_s + (
            BEHIND_S_MAX if self._was_behind else 0
        ):
            return
        try:
            await self._compare(progress)
        except _Unsupported:
            self.error = ""
            self._difference = f"the keys of {self.stream} are not compared, because its publisher is older than 0.6.0"
            self._filters = ()
        finally:
            self._next_s = time.monotonic() + PAUSE_S_MIN
        self._next_s += PAUSE_FACTOR * (time.monotonic() - began_s)
        self._is_due = False
        self._was_interrupted = False

    async def _compare(self, progress: Progress) -> None:
        subscription = self.subscription
        page, _ = await self._ask_keys(self._position.sequence, False)
        has_unseen = page.last > max(self._position.sequence, self._compared_through)
        if not (self._is_due or self.error or has_unseen or page.filters != self._filters):
            return
        shared = [both for filter_ in page.filters if (both := intersection(filter_, subscription.subject))]
        bucket = await bucket_with(self.target.connection, [subscription.target_of(filter_) for filter_ in shared])
        repair = KeyRepair(subscription, self.stream, page.filters, progress, self.target, bucket or "", self._ask_keys)
        try:
            if bucket is not None:
                await repair.run()
        finally:
            if repair.repaired:
                self.counts["keys repaired"] += repair.repaired
                event(_LOG, logging.WARNING, "keys were repaired", stream=self.stream, count=repair.repaired)
        self._filters = page.filters
        self._compared_through = page.last
        self._orphans = set(repair.orphans)
        self._difference = _about(repair.differing, "were changed or removed here, or cannot be stored")
        self.error = ""

    async def _ask_keys(self, after: int, with_value: bool) -> tuple[KeyPage, list[tuple[Record, bytes]]]:
        question = MessagesRequest(
            self.network,
            self.subscription.author,
            (self.subscription.subject,),
            self.stream,
            after=after,
            bytes_max=1,  # an older publisher responds with records
            keys=True,
            key_value=with_value,
        )
        reply = Reply.from_bytes(await self.ask(question.to_bytes()))
        if reply.keys is None:
            raise _Unsupported
        if reply.incarnation_ns != self._position.incarnation_ns or reply.keys.last < self._position.sequence:
            raise BadRecord("the source was recreated or restored during the comparison")
        response, signatures = reply.verified(question)
        return reply.keys, [(record, signatures[record.sequence]) for record in response.records]


def _about(keys: Collection[str], text: str) -> str:
    return f"{len(keys)} keys, such as {short(', '.join(sorted(keys)[:3]))}, {text}" if keys else ""
