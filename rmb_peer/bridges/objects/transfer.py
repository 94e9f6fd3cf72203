"""Downloading of S3 object data from other bridges with concurrent requests.

Each subscription has a rate limit, and a limit on the bytes requested at one time (the window).
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial

from rmb_peer.bridges.core.compressed_pieces import TooLarge
from rmb_peer.bridges.core.fetch_window import PIECES_MIN, Reservation
from rmb_peer.bridges.core.object_requests import Piece
from rmb_peer.bridges.objects.rate_limit import ByteRateLimiter, Rate
from rmb_peer.bridges.objects.sources import NotFetched, Sources
from rmb_peer.bridges.objects.subscriber_db import PendingObject
from rmb_peer.bridges.objects.tree_parts import gaps
from rmb_peer.runtime.concurrency.tasks import TaskGroup

BATCH_BYTES = 1024 * 1024
"""Maximum bytes in one request for several small objects."""

BEGUN_MAX = 64
"""Maximum small objects whose first byte ranges are kept in memory for the next attempt."""

Data = bytes | memoryview


@dataclass
class TransferContext:
    """The peers and limits shared by all object downloads of one subscription.

    Attributes:
        sources: the peers to fetch from.
        relay_bytes: size of the largest object that is fetched through relays; larger ones need a direct link.
        pace, rate: the download rate limit, and the measured rate.
        local_pace: the rate limit for reading the local bucket.
        reused_bytes: the bytes taken from earlier versions of objects instead of being downloaded.
    """

    sources: Sources
    relay_bytes: int
    pace: ByteRateLimiter
    rate: Rate
    local_pace: ByteRateLimiter = field(default_factory=ByteRateLimiter)
    reused_bytes: int = 0
    _begun: dict[Piece, tuple[bytearray, list[range]]] = field(default_factory=dict)
    _turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    _released: asyncio.Event = field(default_factory=asyncio.Event)

    def check_path(self, wanted: PendingObject) -> None:
        """Raise `NotFetched` if the object `wanted` is too large for relays and there is no direct link."""
        if wanted.size > self.relay_bytes and not self.sources.has_direct:
            raise NotFetched(
                f"{wanted.key} is too large for relays ({wanted.size} bytes): it waits for a direct link, "
                "which partners never have; set `direct-address` behind a forwarded port, or raise `relay-bytes`"
            )

    async def ask(
        self, pieces: Sequence[Piece], reservation: Reservation, only: int | None = None
    ) -> tuple[list[Data], int]:
        """Download the byte ranges `pieces` within the rate limit. Return their data and the sender's twin id.

        `reservation` is the size reserved for the response. If the twin id `only` is given, no other twin is asked.
        The result may cover only the first few ranges; see `Sources.pieces`.
        """
        await self.pace.take(reservation.length)
        return await self.sources.pieces(pieces, reservation, only)

    async def each_piece(
        self, spans: Iterable[range], fetch: Callable[[int, Reservation], Awaitable[None]], *, is_tree: bool = False,
        turn: asyncio.Lock | None = None,
    ) -> None:  # fmt: skip
        """Download the byte ranges `spans` in smaller pieces, with concurrent calls of `fetch(start, reservation)`.

        `start` is a piece's offset. `reservation` holds its length and its share of the limit on outstanding data.
        That limit decides how many calls run at once.

        A piece for which `fetch` raises `TooLarge` is split again. Any other error cancels the rest and is raised. The
        lock `turn` is held until the last piece has been started.
        """
        window = self.sources.window
        again = list[range]()

        async def run(start: int, reservation: Reservation) -> None:
            try:
                await fetch(start, reservation)
            except TooLarge:
                again.append(range(start, start + reservation.length))

        try:
            async with TaskGroup() as tasks, turn or asyncio.Lock():
                for span in spans:
                    start = span.start
                    while start < span.stop:
                        await self._wait_for_capacity()
                        length = min(window.piece_bytes(start, is_tree=is_tree), span.stop - start)
                        reservation = window.hold(length, is_tree=is_tree)
                        tasks.create_task(run(start, reservation)).add_done_callback(
                            partial(self._release, reservation)
                        )
                        start += length
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        if again:
            await self.each_piece(again, fetch, is_tree=is_tree)

    async def from_one_source(
        self, whole: Piece, write: Callable[[int, Data], object], arrived: list[range] | None = None
    ) -> int:
        """Download a hash tree or a small object from a single twin, and return that twin's id.

        Each received byte range is passed to `write(start, data)`. The ranges cannot be verified one by one. Using a
        single twin shows who is to blame if the result fails verification.

        The received ranges are added to `arrived`. Those of an earlier attempt count only if there is no other source.
        """
        spans = [] if arrived is None else arrived
        if len(self.sources.twins) > 1:
            spans.clear()
        missing = gaps(range(whole.length), sorted(spans, key=lambda span: span.start))
        sender: int | None = None
        first = asyncio.Lock()

        def keep(start: int, data: Data) -> None:
            write(start, data)
            spans.append(range(start, start + len(data)))

        async def fetch(start: int, reservation: Reservation) -> None:
            nonlocal sender
            pieces = [replace(whole, start=start, length=reservation.length)]
            async with first:
                if sender is None and len(self.sources.twins) > 1:
                    (data,), sender = await self.ask(pieces, reservation)
                    keep(start, data)
                    return
            (data,), sender = await self.ask(pieces, reservation, sender)
            keep(start, data)

        await self.each_piece(missing, fetch, is_tree=whole.is_outboard)
        return self.sources.twins[0] if sender is None else sender

    async def small_objects(self, wanted: Sequence[Piece]) -> tuple[list[Data], int]:
        """Download the first of the `wanted` small objects, and as many of the following ones as fit in the same
        request.

        Return their contents, and the id of the twin that sent them.

        Raises:
            NotThere: no source has the first object.
            NotFetched: no source responds.
        """
        while wanted[0] not in self._begun and wanted[0].length <= self.sources.window.content_bytes():
            try:
                async with self._batch(wanted) as (pieces, reservation):
                    return await self.ask(pieces, reservation)
            except TooLarge:
                continue
        content, twin = await self._in_pieces(wanted[0])
        return [content], twin

    async def _in_pieces(self, whole: Piece) -> tuple[Data, int]:
        """Download a small object that exceeds the window. Return its content and the sender's twin id."""
        content, arrived = self._begun.pop(whole, (bytearray(whole.length), []))

        def write(start: int, data: Data) -> None:
            content[start : start + len(data)] = data

        try:
            twin = await self.from_one_source(whole, write, arrived)
        except NotFetched:
            if arrived:
                self._begun[whole] = content, arrived
            if len(self._begun) > BEGUN_MAX:
                del self._begun[next(iter(self._begun))]
            raise
        return bytes(content), twin

    @asynccontextmanager
    async def _batch(self, wanted: Sequence[Piece]) -> AsyncIterator[tuple[Sequence[Piece], Reservation]]:
        await self._wait_for_capacity()
        window = self.sources.window
        most = min(BATCH_BYTES, window.content_bytes() // PIECES_MIN)
        count = 1
        total = wanted[0].length
        while count < len(wanted) and total + wanted[count].length <= most:
            total += wanted[count].length
            count += 1
        reservation = window.hold(total)
        try:
            yield wanted[:count], reservation
        finally:
            self._release(reservation)

    async def _wait_for_capacity(self) -> None:
        async with self._turn:  # first come, first served: a large object does not hold up the others
            while not self.sources.window.has_capacity:
                self._released.clear()
                await self._released.wait()

    def _release(self, reservation: Reservation, _: object = None) -> None:
        self.sources.window.release(reservation)
        self._released.set()
