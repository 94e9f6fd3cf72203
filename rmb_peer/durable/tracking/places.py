"""The rows of all messages, from one place after another."""

import re
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Sequence
from functools import partial

from rmb_peer.durable import keys
from rmb_peer.durable.base import MessageId
from rmb_peer.durable.lanes import is_report_queue, site_of
from rmb_peer.durable.queues import DurableQueue, parse_any_record
from rmb_peer.durable.scripts import lua
from rmb_peer.durable.tracking.rows import delivered_row, ended_row, failed_row, waiting_row
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.codec.tracking import Row
from rmb_peer.queues.keys import DEAD, JOURNAL
from rmb_peer.queues.records.journal_chunks import Page

COUNT = 256
JOURNAL_COUNT = 32
"""The members of a sorted set, and the batches of the journal, that one Redis command reads."""

Steps = AsyncGenerator[tuple[str, Row | None], None]
"""Each step has the position from which a search continues after it."""

_POSITION = re.compile(
    r"(0\S+|1) -?(inf|\d{1,19}(\.\d+)?) \S.*|2 \d{1,19}-\d{1,19}|3 \(?\d{1,19}-\d{1,19} \d{1,9}|", re.ASCII
)
_PAGE_AFTER = lua("page_after.lua")


class Places:
    """Reads the places in pages. A position is the name of a place, and one within it."""

    def __init__(self, queue: DurableQueue) -> None:
        self._queue = queue
        self._call = queue.call

    async def steps(self, after: str, states: Collection[str], sites: Collection[str]) -> Steps:
        """Read the places that can have these states. Empty `sites` stand for all. Raises `BadRequest`."""
        if not _POSITION.fullmatch(after):
            raise BadRequest("`after` must be the `next` of the previous page")
        places: dict[str, Callable[[str], Steps]] = {}
        for name in await self._queue.destinations() if "waiting" in states else ():
            if not is_report_queue(name) and (not sites or site_of(name) in sites):
                places[f"0{name}"] = partial(self._queued, name)
        if "scheduled" in states or "delivered" in states:
            places["1"] = partial(self._awaited, sites)
        if "failed" in states:
            places["2"] = self._failed
        if "handled" in states or "cancelled" in states:
            places["3"] = self._ended
        first, _, start = after.partition(" ")
        for place in sorted(name for name in places if name >= first):
            async for position, row in places[place](start if place == first else ""):
                yield f"{place} {position}", row

    async def _members(self, name: str, after: str) -> AsyncIterator[dict[str, str]]:
        """Yield the scores of a sorted set's members, page by page."""
        score, _, member = (after or "-inf").partition(" ")
        while flat := await self._call("EVAL", _PAGE_AFTER, 1, name, score, member, COUNT):
            page = {one.decode(): at.decode() for one, at in zip(flat[::2], flat[1::2], strict=True)}
            yield page
            member, score = page.popitem()

    async def _queued(self, queue: str, after: str) -> Steps:
        error = await self._queue.state(queue, "error")
        async for page in self._members(keys.QUEUE_PREFIX + queue, after):
            ids: Sequence[MessageId] = [MessageId.parse(member.encode()) for member in page]
            while ids:
                found, ids = await self._queue.first_records(ids)
                for one, record in found:
                    yield f"{page[str(one)]} {one}", waiting_row(one, record, error)

    async def _awaited(self, sites: Collection[str], after: str) -> Steps:
        async for page in self._members(keys.AWAITED_DEADLINES, after):
            names = [name for name in page if not sites or name.partition(" ")[0] in sites]
            values = await self._call("MGET", *(keys.AWAITED_PREFIX + name for name in names)) if names else ()
            records = dict(zip(names, map(parse_any_record, values), strict=True))
            for name, score in page.items():
                yield f"{score} {name}", delivered_row(name, records.get(name), time.time())

    async def _failed(self, after: str) -> Steps:
        while found := await self._call("XRANGE", DEAD, f"({after or 0}", "+", "COUNT", 1):  # one can be large
            after = found[0][0].decode()
            yield after, failed_row(*found[0])

    async def _ended(self, after: str) -> Steps:
        """Read the journal, the newest first. A position is a batch, and the number of its events that were read."""
        start, _, taken = (after or "+ 0").partition(" ")
        while batches := await self._call("XREVRANGE", JOURNAL, start, "-", "COUNT", JOURNAL_COUNT):
            for entry, flat in batches:
                for count, event in enumerate(Page(flat[1:2]).events(lambda: [b'"ending"']), 1):
                    if entry.decode() != start or count > int(taken):
                        yield f"{entry.decode()} {count}", ended_row(event)
            start = f"({batches[-1][0].decode()}"
            yield f"{start} 0", None
