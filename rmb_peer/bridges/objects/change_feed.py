"""Asks what has changed in a bucket, and notes it: its author, and others who hold it while the author is away.

Only the author moves the position. Of a holder's answer nothing is believed but the changes, which are signed.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from rmb_peer.bridges.core.changes import Change
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.object_questions import OBJECTS, ObjectsQuestion, ObjectsReply
from rmb_peer.bridges.objects.sources import Sources
from rmb_peer.bridges.objects.subscribed import SubscribedBucket
from rmb_peer.protocol.errors import RmbError

WAIT_S, PATIENCE_S = 30.0, 20.0

EMPTY_EVERY_S = 0.1
"""Shortest time between two requests when the author returns no changes instead of waiting for some."""

HOLDERS_S_MAX = 60.0
"""Longest time spent on holders before the author is tried again."""


class ChangeFeed:
    """That of one subscription.

    Attributes:
        has_caught_up: whether the author's last answer left nothing to note.
    """

    def __init__(self, sources: Sources, notes: SubscribedBucket, news: Callable[[], None]) -> None:
        """Call `news` whenever something is noted."""
        self._sources, self._notes, self._news = sources, notes, news
        self.has_caught_up = False
        self._began_at = 0
        self._handed_on: dict[int, int] = {}  # the last change that each holder has told

    async def ask_author(self, *, wait: bool) -> None:
        """Note its next changes; with `wait` it holds the question while there are none.

        Raises:
            RmbError, TimeoutError: it does not answer, or not as it should.
        """
        notes = self._notes
        question = replace(
            self._question(notes.number), wait_s=WAIT_S if wait else 0.0, until_whole=not self.has_caught_up,
            began_at=self._began_at,
        )  # fmt: skip
        clock = asyncio.get_running_loop().time
        began_s = clock()
        reply, changes = await self._ask(self._sources.twins[0], question)
        if reply.incarnation_ns != notes.incarnation_ns or reply.after != notes.number:
            if reply.after != 0:
                raise BadRecord("an answer about other changes than those that were asked for")
            await asyncio.to_thread(notes.begin_anew, reply.incarnation_ns)
        if reply.after == 0:
            self._began_at = reply.last
        is_all = reply.is_whole and reply.through >= reply.last
        await asyncio.to_thread(notes.note, changes, reply.through, is_all=is_all)
        self.has_caught_up = is_all
        self._handed_on.clear()
        self._news()
        if wait and not changes:
            await asyncio.sleep(began_s + EMPTY_EVERY_S - clock())

    async def ask_holders(self) -> None:
        """Note what the others know. That the author is away is the trouble to tell of, not that they are."""
        with suppress(TimeoutError):
            async with asyncio.timeout(HOLDERS_S_MAX):
                await asyncio.gather(*map(self._ask_holder, self._sources.twins[1:]))

    async def _ask_holder(self, twin: int) -> None:
        with suppress(RmbError, TimeoutError):
            while True:
                question = self._question(self._handed_on.get(twin, self._notes.number))
                reply, changes = await self._ask(twin, question)
                if not changes or reply.after != question.after:
                    return
                await asyncio.to_thread(self._notes.note_handed_on, changes)
                self._handed_on[twin] = changes[-1][0].number
                self._news()

    def _question(self, after: int) -> ObjectsQuestion:
        sources = self._sources
        return ObjectsQuestion(sources.network, sources.author, sources.bucket, self._notes.incarnation_ns, after)

    async def _ask(self, twin: int, question: ObjectsQuestion) -> tuple[ObjectsReply, list[tuple[Change, bytes]]]:
        answer = await self._sources.answer_of(twin, OBJECTS, question.to_bytes(), question.wait_s + PATIENCE_S)
        reply = ObjectsReply.from_bytes(answer)
        return reply, await asyncio.to_thread(reply.verified, question)
