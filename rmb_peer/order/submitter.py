"""Submission of messages from `msgbus.system.ordered` to the px log, one batch at a time.

A sender that names a reply list gets a *receipt* there: the message's number in the log, or an error.
"""

import asyncio
import logging
import secrets
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from rmb_peer.order.core import entries
from rmb_peer.order.member import RETRY_S, agreeing, message_at
from rmb_peer.order.store import OrderStore, Stamp
from rmb_peer.protocol.errors import BadRequest, MessageTooLarge, NoAnswer
from rmb_peer.px.api.socket_client import Agreed, Forgotten, MemberSocket, MemberUnavailable, connected
from rmb_peer.queues import keys
from rmb_peer.queues.base import DeadLetter, LocalQueues
from rmb_peer.queues.codec.large_json import read_in_steps
from rmb_peer.queues.codec.ordered_messages import (
    OrderedEntry,
    OrderedRequest,
    read_request,
    salvage_request,
    write_entry,
)
from rmb_peer.runtime.logs import event, get_logger

NO_CLUSTER = (BadRequest.code, "this gateway orders nothing: start it with --order CONFIG.json")
UNKNOWN = (NoAnswer.code, "the px cluster no longer knows whether it committed this message: check the group's list")
_LIMIT_LOWERED = (MessageTooLarge.code, "the px member's log.message_bytes_max was lowered meanwhile: send it again")
_FILLER = b"-"

_LOG = get_logger("order")


@dataclass(slots=True)
class _Item:
    """A client's request to append a message to an ordered list, and the result: the message's position in the px log,
    or an error code and text.
    """

    raw: bytes
    request: OrderedRequest
    error: tuple[int, str] | None = None
    number: int | None = None

    @classmethod
    async def read(cls, raw: bytes) -> "_Item":
        try:
            return cls(raw, await read_in_steps(read_request, raw))
        except BadRequest as error:
            return cls(raw, salvage_request(raw), (error.code, str(error)))


class Submitter:
    """Worker that takes messages for ordered lists from Redis and appends them to the px log.

    It replies to each sender with the message's position in the log, or with an error.
    """

    def __init__(
        self, store: OrderStore, queues: LocalQueues, twin: int, counts: Counter[str], wall_clock: Callable[[], float]
    ) -> None:
        """Create the worker that appends messages for ordered lists from `store` to the px log, in the name of `twin`.

        `queues` stores dead letters. The numbers of committed and of rejected messages are added to `counts`.
        """
        self._store = store
        self._queues = queues
        self._twin = twin
        self._counts = counts
        self._wall_clock = wall_clock
        self._new_session()

    def _new_session(self) -> None:
        """Start a new px client session, with a random client id and sequence number 1.

        The session is kept in memory rather than in Redis, where a rollback would cause sequence numbers to be reused.
        """
        self._client = secrets.token_hex(16)
        self._seq = 1

    async def run(self, socket: Path) -> None:
        """Take batches of messages from Redis and append them to the log of the px member at `socket`, until cancelled.

        Nothing is taken from Redis while that member has no quorum.
        """
        while True:
            try:
                async with connected(socket) as line:
                    while True:
                        await self._store.until_there_is_work()
                        await self._order_batch(socket, line, (await agreeing(line))["message_bytes_max"])
            except MemberUnavailable as error:
                event(_LOG, logging.DEBUG, "cannot submit to the px member", reason=str(error))
                await asyncio.sleep(RETRY_S)

    async def refuse_all(self) -> None:
        """Reject every message submitted for an ordered list, because this gateway has no px member configured.

        An earlier gateway process that used px may have left a batch unfinished. In that case, log a warning and
        return. The batch stays in Redis until the gateway is started with `--order` again.
        """
        while True:
            await self._store.until_there_is_work()
            stamp, batch = await self._store.take(Stamp("", 0, self._twin, 0))
            if stamp.client:
                event(_LOG, logging.WARNING, "ordered messages wait for a start with --order", messages=len(batch))
                return
            await self._finish(stamp, [await _Item.read(raw) for raw in batch], NO_CLUSTER)

    async def _order_batch(self, socket: Path, line: MemberSocket, entry_bytes_max: int) -> None:
        new = Stamp(self._client, self._seq, self._twin, entry_bytes_max)
        stamp, batch = await self._store.take(new)
        items = [await _Item.read(raw) for raw in batch]
        if not stamp.client:
            await self._finish(stamp, items, NO_CLUSTER)
            return
        pieces = _split(items, stamp)
        if stamp == new:
            self._seq += sum(len(parts) + 1 for _, parts, _ in pieces)
        try:
            replaced = await _submit(line, stamp, pieces, entry_bytes_max)
        except Forgotten as forgotten:
            self._new_session()
            if stamp == new or forgotten.expected > 1:  # never sent before, or known not to have arrived
                await self._store.restamp(new._replace(client=self._client, seq=self._seq))
            else:
                await self._finish(stamp, items, UNKNOWN)
            return
        for item in replaced:
            found = await message_at(socket, item.number) if item.number else None
            if not isinstance(found, Agreed) or found.data == _FILLER:
                item.error = _LIMIT_LOWERED if isinstance(found, Agreed) else UNKNOWN
                item.number = None
        await self._finish(stamp, items)

    async def _finish(self, stamp: Stamp, items: list[_Item], failure: tuple[int, str] | None = None) -> None:
        """Report the outcome of a batch of ordered-list messages to their senders.

        Each message's log position or error is pushed to its reply list. Failed messages are also stored as dead
        letters. `failure`, if given, is the error code and text for all messages that have no error of their own.
        """
        receipts = []
        letters = []
        source = str(stamp.twin)
        now_s = int(self._wall_clock())
        for item in items:
            request = item.request
            error = item.error or failure
            if error is not None:
                letters.append(DeadLetter("received", item.raw, error[1], "", keys.ORDERED))
            if request.reply_to:
                receipt = OrderedEntry(request.reference, request.group, source, item.number, now_s=now_s, error=error)
                receipts.append((request.reply_to, write_entry(receipt)))
        if letters:
            await self._queues.bury(letters)
        if failed := await self._store.finish(stamp, receipts):
            why = "the list for this receipt is full, or the key is not a list"
            await self._queues.bury([DeadLetter("received", value, why, "", name) for name, value in failed])
        self._counts.update(ordered=len(items) - len(letters), refused=len(letters))


_Pieces = list[tuple[_Item, list[bytes], entries.Message]]


def _split(items: list[_Item], stamp: Stamp) -> _Pieces:
    """Convert ordered-list requests to px log entries, splitting large payloads into parts.

    Return (request, parts, message) for each valid request in `items`. The parts are the log entries of a split
    payload, if any. The message follows them in the log.

    `stamp` supplies the sender's twin id and the entry size limit. Requests that are too large even in parts are
    omitted, and their `error` is set.
    """
    pieces: _Pieces = []
    for item in items:
        if item.error is None:
            request = item.request
            message = entries.Message(request.group, stamp.twin, request.reference, request.schema, request.data)
            try:
                pieces.append((item, *entries.split(message, stamp.entry_bytes_max)))
            except MessageTooLarge as error:
                item.error = (error.code, str(error))
    return pieces


async def _submit(line: MemberSocket, stamp: Stamp, pieces: _Pieces, entry_bytes_max: int) -> list[_Item]:
    """Append a batch of ordered-list messages to the px log, and store each message's log position in its item.

    The parts into which large payloads were split are appended first.

    If the member's limit has been lowered to `entry_bytes_max`, fillers take the sequence numbers of the items that no
    longer fit, and these items are returned. px keeps what it got first, so the log shows whether they were committed.
    """
    seq = stamp.seq
    encoded = []
    replaced = []
    for item, parts, message in pieces:
        entry = entries.encode(message)
        fits = max(map(len, (entry, *parts))) <= entry_bytes_max
        if parts:
            first = (await line.submit(stamp.client, seq, parts if fits else [_FILLER] * len(parts)))[0]
            seq += len(parts)
            entry = entries.encode(entries.behind_parts(message, first or 1))
        encoded.append(entry if fits else _FILLER)
        if not fits:
            replaced.append(item)
    for (item, _, _), number in zip(pieces, await line.submit(stamp.client, seq, encoded), strict=True):
        item.number = number
    return replaced
