"""Reading of one stream from mirrors, while its publisher is offline or refuses this site (spec bridge 5)."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from rmb_peer.bridges.core.coverage import is_within
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.positions import Position, Step
from rmb_peer.bridges.core.reply_checks import mirrored_step, named_position
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.core.start import NEW
from rmb_peer.bridges.core.subjects import uncovered
from rmb_peer.bridges.messages.request_pipeline import RequestPipeline
from rmb_peer.bridges.messages.signing_work import in_thread_unless_small
from rmb_peer.bridges.messages.stream_copy import StreamCopy
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.protocol.releases import UPGRADE

HOPS_MAX = 8
"""Longest healthy chain. Mirrors that have only each other left count beyond it, and so report an error."""


class MirrorReader:
    """Reader of one mirror. Each has its own place, so that a false one cannot skip messages at another mirror.

    Attributes:
        error: why this mirror cannot stand in for the publisher; empty if it can.
        hops: its distance from the publisher.
        share: the subjects that it serves.
    """

    def __init__(
        self, twin: int, copy: StreamCopy, accepts_key: Callable[[bytes], Awaitable[bool]], storing: asyncio.Lock
    ) -> None:
        """Prepare to read `twin`. All readers of `copy` share the lock `storing`."""
        self._storing = storing
        self.twin = twin
        self._peer = peer_name(twin)
        self._copy = copy
        self._accepts_key = accepts_key
        self.error = "not asked yet"
        self.hops = 0
        self.share: tuple[str, ...] = ()

    async def steps(
        self,
        requests: RequestPipeline,
        request_at: Callable[[Position], MessagesRequest],
        under_way: int,
        idle_s: float,
    ) -> AsyncGenerator[tuple[Step, Mapping[int, bytes], Reply], None]:
        """Yield each verified response with its signatures, and save the bookmark once the caller has stored it.

        Pause for `idle_s` after one without messages. Stop if a response is lost or out of order.
        """
        progress = self._copy.progress
        cursor = progress.reached
        question = replace(request_at(cursor), bookmark=bytes.fromhex(progress.bookmarks.get(str(self.twin), "")))
        through = None
        await requests.ensure_one(replace(question, wait_s=0) if self.error else question)
        while True:
            reply = await requests.take()
            is_new = progress.start == NEW  # the one position that a chain must take from its mirror
            if reply.moved:
                if is_new:  # otherwise another mirror was faster
                    await self._copy.move(named_position(reply, self._peer))
                return
            if is_new or not reply.bookmark:
                raise BadRecord(f"{self._peer} does not respond as a mirror: {UPGRADE}")
            if through not in (None, reply.after):
                return
            question = replace(question, bookmark=reply.bookmark)
            through = reply.through
            requests.fill(question, under_way)
            author = reply.earlier_author or question.author
            answer, signatures = await in_thread_unless_small(
                partial(reply.verified, replace(question, author=author)), reply.count, reply.unpacked_bytes(question)
            )
            made = mirrored_step(cursor, answer, self._peer)
            is_valid = author == question.author or await self._accepts_key(author)
            async with self._storing:
                if not is_valid:
                    self._list_unverified(made)
                    made = replace(made, records=())
                self.error = self._error_of(reply)
                self.hops = reply.hops
                self.share = tuple(one for one in reply.share if is_within(one, *question.filters)) or question.filters
                bookmarks = ((str(self.twin), reply.bookmark.hex()),)
                # Removals are listed afterwards, and the bookmark must not be saved without them.
                made = replace(made, share=self.share, bookmarks=() if reply.removed else bookmarks)
                first_unread = progress.latest.sequence + 1
                yield made, signatures, reply
                if reply.removed and progress.is_chained:
                    self._copy.list_missed(
                        first_unread, reply.removed, "were removed or skipped", f"the mirror {self._peer}"
                    )
                progress.bookmarks.update(bookmarks)
                await self._copy.save()
            await asyncio.sleep(0 if made.records else idle_s)
            del reply, answer, signatures, made  # or an idle stream would keep its last response in memory
            await requests.ensure_one(question)

    def _list_unverified(self, made: Step) -> None:
        """Report the messages that only the publisher could sign again, unless it will."""
        progress = self._copy.progress
        if progress.is_chained and (missed := progress.omitted.unmarked(progress.new_of_holder(made.records))):
            reason = f"{self._peer} has {len(missed)} messages from here on only with a revoked or unknown key"
            progress.list_skipped(missed[0].sequence, reason, len(missed))

    def _error_of(self, reply: Reply) -> str:
        return "" if 0 < reply.hops < HOPS_MAX else f"the mirror {self._peer} is not up to date: see its status"


def error_of_all(mirrors: Sequence[MirrorReader], needed: Sequence[str]) -> str:
    """Return why `mirrors` cannot stand in for the publisher; empty if the healthy ones have the subjects `needed`."""
    served = [filter_ for mirror in mirrors if not mirror.error for filter_ in mirror.share]
    errors = [mirror.error for mirror in mirrors if mirror.error]
    return "" if served and not uncovered(needed, served) else min(errors, default="")
