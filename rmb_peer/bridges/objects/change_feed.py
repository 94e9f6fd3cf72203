"""Polling of a remote bucket's changes into the local database.

They come from the author or, while it is offline, from mirrors (other bridges that replicate the bucket). Only the
author's responses advance the saved position in the feed. From a mirror's response, only the signed changes are
trusted.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from rmb_peer.bridges.core.changes import Change
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.object_requests import ARCHIVED, OBJECTS, Listing, ObjectsQuestion, ObjectsReply
from rmb_peer.bridges.core.requests import WAIT_S_MAX
from rmb_peer.bridges.objects.deletions import Deletions
from rmb_peer.bridges.objects.sources import Sources
from rmb_peer.bridges.objects.subscriber_db import SubscribedBucket
from rmb_peer.protocol.errors import RmbError

WAIT_S = 8.0
TIMEOUT_S = 20.0
"""Time limits, in seconds, of a long poll for a bucket's changed objects.

The publisher may hold the request open for `WAIT_S`. Without a response after `TIMEOUT_S`, the publisher counts as
offline. A longer poll, as on a link that is paid by volume, extends `TIMEOUT_S` by the difference.
"""

RENAME_WAIT_S = 0.5
"""Length of the first poll while deletions wait for their successors, which a response lets pass. It then doubles."""

ARCHIVED_EVERY_S = 3600.0
"""Interval at which objects that are in archive storage at the publisher are retried, in case they were restored."""

EMPTY_EVERY_S = 0.1
"""Minimum time between two polls for a bucket's changes, if the publisher responds at once with none.

This prevents a busy loop when it does not hold the long poll open.
"""

HOLDERS_S_MAX = 60.0
"""Maximum time spent asking other bridges that replicate a bucket for its changes, while its publisher is offline.

After that, the publisher is tried again.
"""


class BucketChangeFeed:
    """Fetches the list of a remote S3 bucket's changed objects from its publisher into a local database.

    Attributes:
        has_caught_up: whether the publisher's last response left no changes to record.
        has_all_so_far: whether all changes that the publisher knows of are recorded; this can be true even if the
            publisher cannot read part of its bucket.
        listing: the publisher's last report on its scan of the bucket; `None` if its software is too old to send one.
        mirror_errors: while the publisher is offline, why mirrors send no changes, by twin.
    """

    def __init__(
        self, sources: Sources, notes: SubscribedBucket, news: Callable[[], None], *,
        before_recording: Callable[[Sequence[tuple[Change, bytes]], bool], Awaitable[None]],
        deletions: Deletions | None, needs_fresh: bool = False, metered: bool = False,
    ) -> None:  # fmt: skip
        """Create a reader of a remote bucket's changes.

        Args:
            sources: the bridges to ask: the bucket's publisher, and others that replicate the bucket.
            notes: the local database in which changes are recorded.
            news: called after changes were recorded.
            before_recording: gets the signed changes first, and whether they are all that the publisher has.
            deletions: enforces the subscription's `max-delete` limit, if it has one.
            needs_fresh: count as caught up only after the publisher has scanned its bucket again.
            metered: make each long poll as long as publishers allow, to save traffic.
        """
        self._metered = metered
        self._rename_wait_s = RENAME_WAIT_S
        self._sources = sources
        self._notes = notes
        self._news = news
        self._deletions = None if deletions is None or deletions.limit is None else deletions
        self.listing: Listing | None = None
        self.responded_s = self._reconsidered_s = time.monotonic()
        self._fresh_since_s = time.monotonic() if needs_fresh else None
        self._needs_review = True
        self.has_caught_up = self.has_all_so_far = self.has_reached_end = False
        self.before_recording = before_recording
        self.mirror_errors: dict[int, str] = {}
        self._began_at = 0
        self._mirror_positions: dict[int, int] = {}  # the last change number received from each mirror

    @property
    def listed_s_ago(self) -> float | None:
        """Seconds since the publishing bridge last scanned all keys of its S3 bucket for changes; `None` if unknown."""
        if self.listing is None or self.listing.age_s is None:
            return None
        return self.listing.age_s + time.monotonic() - self.responded_s

    async def ask_author(self, *, wait: bool) -> None:
        """Ask the publishing bridge for its bucket's next object uploads and deletions, and record them in the
        database.

        With `wait`, the publisher holds the request open until there are some (a long poll).

        Raises:
            RmbError, TimeoutError: the author does not respond, or its response is invalid.
        """
        notes = self._notes
        is_renaming = self._deletions is not None and self._deletions.awaits_successors
        wait_s = WAIT_S_MAX if self._metered else min(WAIT_S, self._rename_wait_s) if is_renaming else WAIT_S
        self._rename_wait_s = 2 * wait_s if is_renaming else RENAME_WAIT_S
        question = replace(
            self._make_request(notes.number), wait_s=wait_s if wait else 0.0, until_whole=not self.has_caught_up,
            began_at=self._began_at, seen_revision=0 if self.listing is None else self.listing.revision,
            listed_within_s=0.0 if self._fresh_since_s is None else max(0.001, time.monotonic() - self._fresh_since_s),
            run=notes.run,
        )  # fmt: skip
        clock = asyncio.get_running_loop().time
        began_s = clock()
        reply, changes = await self._request_changes(self._sources.twins[0], question)
        if reply.incarnation_ns != notes.incarnation_ns or reply.after != notes.number:
            if reply.after != 0:
                raise BadRecord("the response does not start at the requested change")
            self.has_caught_up = False
            await asyncio.to_thread(notes.begin_anew, reply.incarnation_ns)
        if reply.after == 0:
            self._began_at = reply.last
        is_all = reply.is_whole and reply.through >= reply.last
        await self.before_recording(changes, is_all)
        if changes and self._deletions is not None:
            self.has_caught_up = False  # until the deletions among them are reviewed
        self._needs_review |= notes.is_comparing
        await asyncio.to_thread(notes.note, changes, reply.through, is_all=is_all, run=reply.run)
        self._needs_review |= bool(changes) or not self.has_caught_up
        if reply.through >= reply.last:
            await self._review()
            self.has_reached_end = True
        await self._record_listing(reply.listing)
        listing = reply.listing or Listing()
        is_current = reply.through >= reply.last and self._fresh_since_s is None
        self.has_caught_up = is_current and (reply.is_whole or listing.is_complete)
        self.has_all_so_far = (is_current and not listing.hashing) or (bool(listing.error) and not changes)
        self._mirror_positions.clear()
        self.mirror_errors.clear()
        self._news()
        if wait and not changes:
            await asyncio.sleep(began_s + EMPTY_EVERY_S - clock())

    @property
    def is_total_known(self) -> bool:
        """False while the publisher's first listing, or the first reading of its change log, is seen to continue."""
        listing = self.listing
        if listing is None:  # the publisher has not stated it yet
            return self.has_reached_end or self._notes.number > 0 or bool(self._mirror_positions)
        is_listed = listing.is_complete or (listing.age_s is not None and not listing.hashing)
        return is_listed and self.has_reached_end

    async def _review(self) -> None:
        if self._deletions is not None and (self._needs_review or self._deletions.awaits_successors):
            await asyncio.to_thread(self._deletions.review, time.time())
        self._needs_review = False

    async def _record_listing(self, listing: Listing | None) -> None:
        before, self.listing, self.responded_s = self.listing, listing, time.monotonic()
        if listing is None or listing.is_fresh:
            self._fresh_since_s = None
        has_fewer = before is not None and listing is not None and listing.archived < before.archived
        if has_fewer or self.responded_s - self._reconsidered_s > ARCHIVED_EVERY_S:
            self._reconsidered_s = self.responded_s
            await asyncio.to_thread(self._notes.reconsider, ARCHIVED)

    async def ask_holders(self) -> None:
        """Fetch and record the changes known to the mirrors (other bridges that replicate the bucket).

        This is the fallback while the author is offline.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(HOLDERS_S_MAX):
                await asyncio.gather(*map(self._read_mirror, self._sources.twins[1:]))
        if self._mirror_positions.keys() - self.mirror_errors.keys():  # a part of the log is not reviewed
            await self._review()
            self._news()

    async def _read_mirror(self, twin: int) -> None:
        try:
            while True:
                question = self._make_request(self._mirror_positions.get(twin, self._notes.number))
                reply, changes = await self._request_changes(twin, question)
                self.mirror_errors.pop(twin, None)
                if not changes or reply.after != question.after:
                    return
                await asyncio.to_thread(self._notes.note_handed_on, changes)
                self._mirror_positions[twin] = changes[-1][0].number
                self._needs_review = True
                self._news()
        except (RmbError, TimeoutError) as error:
            self.mirror_errors[twin] = str(error) or "it does not respond"

    def _make_request(self, after: int) -> ObjectsQuestion:
        sources = self._sources
        return ObjectsQuestion(sources.network, sources.author, sources.bucket, self._notes.incarnation_ns, after)

    async def _request_changes(
        self, twin: int, question: ObjectsQuestion
    ) -> tuple[ObjectsReply, list[tuple[Change, bytes]]]:
        grace_s = max(0.0, question.wait_s - WAIT_S)
        answer = await self._sources.answer_of(twin, OBJECTS, question.to_bytes(), TIMEOUT_S, grace_s)
        reply = ObjectsReply.from_bytes(answer)
        return reply, await asyncio.to_thread(reply.verified, question)
