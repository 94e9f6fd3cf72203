"""Gives the pieces of files their acknowledgements. The small files that wait for one turn are stored together."""

import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise, takewhile
from typing import Protocol

from rmb_peer.durable import keys, wire
from rmb_peer.durable.files.arriving import ArrivingFiles, is_last
from rmb_peer.durable.local_messages import journal_key
from rmb_peer.durable.receiving.signers import Signers
from rmb_peer.protocol.pb.durable_pb2 import Ack, Batch, Message
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.keys import KEYS_PREFIX
from rmb_peer.queues.records.journal import Journal

TOGETHER_MAX = 64
"""The most files that are stored in one turn."""


class StoreBatch(Protocol):
    """Gives each message of a batch its result; see `Receiver`."""

    async def __call__(
        self,
        source: int,
        batch: Batch,
        sealed: bool,
        signers: Signers | None,
        ack: Ack,
        rejected: Sequence[int] = (),
        *,
        may_push: bool = True,
    ) -> None: ...


@dataclass(slots=True, eq=False)
class FilePiece:
    """A batch with a piece of a file, and its acknowledgement."""

    batch: Batch
    sealed: bool
    signers: Signers | None
    ack: Ack

    def joins(self, earlier: "FilePiece") -> bool:
        """Return whether this is a whole file, and its message follows the one that `earlier` completes."""
        batch, before = self.batch, earlier.batch
        is_next = batch.after.number == before.piece.message.number < batch.piece.message.number
        is_alike = (self.sealed, self.signers) == (earlier.sealed, earlier.signers)
        is_whole = not batch.piece.offset and len(batch.piece.data) == batch.piece.size and is_last(before.piece)
        is_other = batch.piece.message.uid != before.piece.message.uid
        return is_next and is_alike and is_whole and is_other and batch.series == batch.after.series == before.series


class FilePieces:
    """Writes pieces to the disk. Once a file is verified, or is not needed, its message gets its result."""

    def __init__(
        self,
        files: ArrivingFiles,
        store: RetryingStore,
        rejections: Callable[[int, Sequence[Message]], Awaitable[list[int]]],
        store_batch: StoreBatch,
        journal: Journal,
    ) -> None:
        self._files = files
        self._store = store
        self._rejections = rejections
        self._store_batch = store_batch
        self._journal = journal

    async def take(self, source: int, waiting: Sequence[FilePiece]) -> None:
        """Fill in the first piece's acknowledgement, and those of the next ones that get a result with it."""
        files, first = self._files, waiting[0]
        joined = takewhile(lambda pair: pair[1].joins(pair[0]), pairwise(waiting[:TOGETHER_MAX]))
        pieces = [first.batch.piece, *(later.batch.piece for _, later in joined)]
        messages = [piece.message for piece in pieces]
        if (repeats := await self._repeats(source, first.batch, messages)) is None:
            first.ack.stop = Ack.GAP  # before the write, which would leave a partial file behind
            await files.discard(source, messages[0])
            return
        rejections = await self._rejections(source, messages)
        codes = [code or files.rejection(source, piece) for code, piece in zip(rejections, pieces, strict=True)]
        is_unneeded = [
            bool(code) or (is_repeat and not files.has_begun(source, message))
            for code, is_repeat, message in zip(codes, repeats, messages, strict=True)
        ]
        store = partial(self._store_all, source, waiting, messages)
        if is_unneeded[0]:
            if not is_last(pieces[0]):
                first.ack.received = pieces[0].size  # the sender skips to the last piece, which gets the result
                return
            await store(codes[:1], may_push=False)
            if first.ack.stop != Ack.FULL:
                return
            first.ack.ClearField("stop")  # it is no repeat after all
        if not is_last(pieces[0]) and not files.has_begun(source, messages[0]):
            self._journal.note(messages[0].uid, "arriving", source=str(source), **journal_key(messages[0]))
        verdicts = await files.take(source, pieces[: [*is_unneeded, True].index(True, 1)], first.ack)
        if any(verdicts):
            await store(verdicts)
        elif verdicts:
            async with files.shown(source, messages[: len(verdicts)], first.ack) as shown:
                if shown:
                    await store(shown)

    async def _repeats(self, source: int, batch: Batch, messages: Sequence[Message]) -> list[bool] | None:
        """Return whether each message has had its result, or has a known key; `None` if the batch would leave a gap.

        Only the script decides.
        """
        positions, keys_until_s = await self._store.call_many(
            [
                ("HMGET", f"{keys.POSITIONS_PREFIX}{source}", f"{batch.series:x}", f"{batch.after.series:x}"),
                ("ZMSCORE", f"{KEYS_PREFIX}{source}", *(wire.key_digest(one.key) for one in messages)),
            ]
        )
        own, before = (int((position or b"0").split()[0]) for position in positions)
        if before < batch.after.number:
            return None
        pairs = zip(messages, keys_until_s, strict=True)
        return [one.number <= own or float(until_s or 0) > time.time() for one, until_s in pairs]

    async def _store_all(
        self,
        source: int,
        waiting: Sequence[FilePiece],
        messages: Sequence[Message],
        codes: Sequence[int],
        *,
        may_push: bool = True,
    ) -> None:
        """Store the first messages, one for each code. A later one that has to wait finds that in its own turn."""
        first, ack = waiting[0], Ack()
        after = first.batch.after if first.batch.HasField("after") else None
        batch = Batch(series=first.batch.series, after=after, messages=messages[: len(codes)])
        await self._store_batch(source, batch, first.sealed, first.signers, ack, codes, may_push=may_push)
        if not ack.results:
            first.ack.MergeFrom(ack)
        for one, result in zip(waiting, ack.results, strict=False):
            one.ack.results.append(result)
        await self._files.end(source, messages, ack.results)
