"""Follows a bucket of another author: notes what changes there, and brings it here.

Changes are noted first and fetched then, so that nothing is asked for twice, whatever is killed. Small objects travel
several to a question; those of one part a few at a time, and larger ones one after the other, beside them.
"""

import asyncio
import logging
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from rmb_peer.bao.core import encode_outboard
from rmb_peer.bridges.bucket_settings import WantedBucket
from rmb_peer.bridges.core.changes import GONE
from rmb_peer.bridges.core.object_questions import Piece
from rmb_peer.bridges.core.object_safety import unsafe_headers, unsafe_key
from rmb_peer.bridges.core.parts import GROUP_BYTES, part_bytes
from rmb_peer.bridges.core.sidecars import outboard_key
from rmb_peer.bridges.errors import Readers
from rmb_peer.bridges.objects.change_feed import ChangeFeed
from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.objects.engine import small_engine
from rmb_peer.bridges.objects.lane import RETRY_S_FIRST, RETRY_S_MAX, Lane
from rmb_peer.bridges.objects.large import LargeFetch, Line, Superseded
from rmb_peer.bridges.objects.notes import Sidecars
from rmb_peer.bridges.objects.pace import Pace, Rate
from rmb_peer.bridges.objects.sources import RELAYED_BYTES, Ask, NotFetched, NotThere, Sources
from rmb_peer.bridges.objects.subscribed import SubscribedBucket, Wanted
from rmb_peer.bridges.restarts import short, unexpected
from rmb_peer.bridges.s3.store import ObjectChanged, ObjectGone, S3Store, StoreError
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import RmbError
from rmb_peer.runtime.logs import event, get_logger

SMALL_BYTES = RELAYED_BYTES
"""Up to this size an object is one piece."""

BATCH = 64
"""Small objects of one question."""

BATCHES_UNDER_WAY = 4
BATCH_BYTES = 1024 * 1024
"""Of one question for them, over a direct link."""

MEDIUM_UNDER_WAY = 4
"""Objects of one part."""

COPY_BYTES_MAX = 256 * 1024**2
"""Larger objects are copied in parts: S3 takes 5 GiB at most in one request, and may be silent while it works."""

Locate = Callable[[bytes], Awaitable[tuple[str, str, str, int] | None]]
"""Bucket, key, ETag and size of an object here that has a content."""

_LOG = get_logger("bridge")


class BucketFollower:
    """One subscription.

    Attributes:
        author: whose bucket it is.
        subscription: what is wanted of it.
        notes: what is wanted and what is here.
        last_error: why nothing comes; empty while all is well.
        counts: objects fetched, removed, copied, and what went wrong.
        rate: at which contents come.
        sidecars: of the local bucket.
    """

    def __init__(
        self, network: str, author: bytes, twins: tuple[int, ...], wanted: WantedBucket, store: S3Store,
        database: Database, folder: Path, ask: Ask, is_direct: Callable[[int], bool], locate: Locate,
        coming: set[bytes], pace: Pace | None = None,
    ) -> None:  # fmt: skip
        """Bring the objects of `wanted` into `store`; `twins` are asked, the author's own first.

        All subscriptions of a bridge share `pace`, and `coming`: the contents that are on their way.
        """
        self.author, self.subscription, self._store, self._folder = author, wanted, store, folder
        self._locate, self._coming = locate, coming
        self.notes = notes = SubscribedBucket(database, author, wanted)
        self.sources = Sources(network, author, wanted.remote, twins, ask, is_direct)
        self.sidecars = Sidecars(store, wanted.local, self._failed)
        self.last_error = "not asked yet"
        self.counts: Counter[str] = Counter()
        self.rate = Rate()
        self._line = Line(self.sources, wanted.relay_bytes, Pace(wanted.bytes_per_s, pace), self.rate)
        self._feed = ChangeFeed(self.sources, notes, self._wake)
        self._has_author = False
        self._fetches: dict[Wanted, LargeFetch] = {}
        self._busy: set[int] = set()
        medium, large = SMALL_BYTES + 1, part_bytes(0) + 1
        self._lanes = (
            Lane(notes, range(medium), self._small, self._busy, batch=BATCH, under_way=BATCHES_UNDER_WAY),
            Lane(notes, range(medium, large), self._large, self._busy, batch=1, under_way=MEDIUM_UNDER_WAY),
            Lane(notes, range(large, 2**62), self._large, self._busy, batch=1, under_way=1),
        )

    @property
    def large(self) -> tuple[Wanted, LargeFetch] | None:
        """The largest object that is on its way in pieces."""
        return max(self._fetches.items(), key=lambda item: item[0].size, default=None)

    @property
    def is_complete(self) -> bool:
        """Whether nothing is left to do: no object, no deletion, no sidecar."""
        is_idle = self.has_caught_up and not self.notes.wanted(0, 1, 0, 2**62) and not self._busy
        return is_idle and self.sidecars.is_idle

    @property
    def has_caught_up(self) -> bool:
        """Whether all changes of the author are noted."""
        return self._feed.has_caught_up

    @property
    def remote_bucket(self) -> str:
        """See `Holder`."""
        return self.subscription.remote

    @property
    def readers(self) -> Readers:
        """See `Holder`."""
        return self.subscription.readers

    def place(self, root: bytes) -> tuple[str, str, str, int] | None:
        """See `Holder`."""
        held = self.notes.find(root)
        if held is None:
            return None
        return self.subscription.local, self.subscription.prefix + held.key, held.etag, held.size

    async def run(self) -> None:
        """Follow until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.sidecars.run(self.notes, self.subscription.prefix, lambda: bool(self._busy)))
            for lane in self._lanes:
                tasks.create_task(lane.run())
            await self._changes()

    async def _changes(self) -> None:
        pauses = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        has_looked = self.notes.number > 0
        while True:
            try:
                if not has_looked:
                    await self.sidecars.find()
                    has_looked = True
                while True:
                    await self._feed.ask_author(wait=self._has_author)
                    self._has_author, self.last_error = True, ""
                    pauses.reset()
            except StoreError as error:
                self._failed(str(error))
            except (RmbError, TimeoutError) as error:
                self._has_author = False
                self._failed(str(error) or "no answer")
                await self._feed.ask_holders()
            await asyncio.sleep(pauses.next_s())

    def _wake(self) -> None:
        for lane in self._lanes:
            lane.news.set()

    @contextmanager
    def _reported(self) -> Iterator[None]:
        """An object that makes trouble stays wanted, and holds up no other."""
        try:
            yield
        except (NotFetched, StoreError, OSError) as error:
            self._failed(str(error))
        except Superseded:
            self.counts["superseded"] += 1
            self._wake()
        except Exception as error:  # noqa: BLE001 - shown in the status, and retried
            self._failed(unexpected(error))

    def _claim(self, one: Wanted, claims: ExitStack) -> bool:
        """Whether it is for us to fetch this content; otherwise it is copied when it has come."""
        if not one.size:
            return True
        if one.root in self._coming:
            return False
        self._coming.add(one.root)
        claims.callback(self._coming.discard, one.root)
        return True

    # --- small objects ------------------------------------------------------------------------------------------------

    async def _small(self, batch: Sequence[Wanted]) -> None:
        with self._reported(), ExitStack() as claims:
            to_ask = []
            for one in batch:
                with self._reported():
                    if one.upload:
                        await self._fetch_of(one).clear_away()
                    is_ours = self._claim(one, claims)
                    if one.root == GONE:
                        await self._remove(one)
                    elif not await self._settled_here(one) and is_ours:
                        to_ask.append(one)
            await self._fetch_small(to_ask)

    async def _fetch_small(self, to_ask: list[Wanted]) -> None:
        most = BATCH_BYTES if self.sources.has_direct else RELAYED_BYTES
        while to_ask:
            asked, total = 0, 0
            for one in to_ask:
                total += one.size
                if asked and total > most:
                    break
                asked += 1
            pieces = [Piece(one.root, 0, one.size) for one in to_ask[:asked] if one.size]
            try:
                found, twin = (await self._pieces(pieces)) if pieces else ([], 0)
            except NotThere as error:
                self._failed(str(error))
                to_ask.remove(next(one for one in to_ask if one.size))
                continue
            contents = iter(found)
            got = []
            for one in to_ask[:asked]:
                content = next(contents, None) if one.size else b""
                if content is None:
                    break
                got.append((one, bytes(content)))
            trees = await asyncio.to_thread(_trees, [content for _, content in got])
            stored = await asyncio.gather(
                *(self._store_small(*one, *tree, twin) for one, tree in zip(got, trees, strict=True))
            )
            await self._held([made for made in stored if made is not None], "fetched")
            to_ask = to_ask[len(got) :]

    async def _pieces(self, pieces: Sequence[Piece]) -> tuple[list[bytes | memoryview], int]:
        await self._line.pace.take(sum(piece.length for piece in pieces))
        return await self.sources.pieces(pieces)

    async def _store_small(
        self, one: Wanted, content: bytes, root: bytes, outboard: bytes, twin: int
    ) -> tuple[Wanted, str] | None:
        if root != one.root:
            self.sources.sent_wrong(twin)
            self._failed(f"twin {twin} sent something else as the content of {one.key}")
            return None
        key = self.subscription.prefix + one.key
        try:
            etag = await self._store.put(self.subscription.local, key, content, one.headers)
            if outboard:
                await self._store.put(self.subscription.local, outboard_key(key), outboard)
        except StoreError as error:
            self._failed(str(error))
            return None
        self.rate.add(time.monotonic(), len(content))
        return one, etag

    # --- every object -------------------------------------------------------------------------------------------------

    async def _settled_here(self, one: Wanted, fetch: LargeFetch | None = None) -> bool:
        """Whether nothing has to be fetched: it is not wanted, or its content is here already."""
        policy = self.subscription
        unsafe = unsafe_key(policy.prefix, one.key) or unsafe_headers(one.headers)
        if unsafe:
            self._count_unsafe(one, unsafe)
        why = unsafe or policy.refusal(one.key, one.size)
        key = policy.prefix + one.key
        if not why and not policy.overwrite:
            why = await self._other_there(one, key)
        if why:
            self.counts["left out"] += 1
            await asyncio.to_thread(self.notes.left, one, why)
            return True
        if one.held_root is None and (known := await self.sidecars.taken_over(key)) and known[0].root == one.root:
            self.counts["taken over"] += 1
            await asyncio.to_thread(self.notes.held, [(one, known[1].etag)], needs_sidecar=False)
            return True
        there = await self._locate(one.root) if one.size else None
        if there is None or there[3] != one.size:
            return False
        try:
            etag = await self._copy(one, there[:2], there[2], fetch)
        except (ObjectChanged, ObjectGone):
            return False
        await self._held([(one, etag)], "copied")
        return True

    def _count_unsafe(self, one: Wanted, why: str) -> None:
        """Count by reason; only the first of each is a warning, so that an author cannot flood the log."""
        name = f"left out: {why}"
        self.counts[name] += 1
        level = logging.WARNING if self.counts[name] == 1 else logging.DEBUG
        event(_LOG, level, "an object is left out", bucket=self.subscription.remote, key=short(one.key), reason=why)

    async def _copy(self, one: Wanted, source: tuple[str, str], etag: str, fetch: LargeFetch | None) -> str:
        bucket, key = self.subscription.local, self.subscription.prefix + one.key
        if (await self._store.head(*source))[0].etag != etag:  # not every server heeds the condition of a copy
            raise ObjectChanged(f"{'/'.join(source)} has changed")
        if fetch is not None and one.size > COPY_BYTES_MAX:
            made = await fetch.copy(source, etag)
        else:
            made = await self._store.copy(bucket, key, source, etag, one.headers)
        if one.size > GROUP_BYTES and source != (bucket, key):
            outboard = source[0], outboard_key(source[1])
            with suppress(ObjectGone):  # only those who ask us for the content need it
                version, _ = await self._store.head(*outboard)
                await self._store.copy(bucket, outboard_key(key), outboard, version.etag, ())
        return made

    async def _other_there(self, one: Wanted, key: str) -> str:
        try:
            version, _ = await self._store.head(self.subscription.local, key)
        except ObjectGone:
            return ""
        return "" if version.etag == one.held_etag else "another object has its key here, and is not overwritten"

    async def _remove(self, one: Wanted) -> None:
        """The author has deleted it. What somebody else has put there since stays."""
        policy = self.subscription
        key = policy.prefix + one.key
        if policy.deletes and one.held_etag is not None and not await self._other_there(one, key):
            await self._store.delete(policy.local, key)
            await self.sidecars.remove(key)
            self.counts["removed"] += 1
        await asyncio.to_thread(self.notes.removed, one)

    def _fetch_of(self, one: Wanted) -> LargeFetch:
        target = self.subscription.local, self.subscription.prefix + one.key
        return LargeFetch(self._store, target, one, self.notes, self._line, self._folder)

    async def _large(self, batch: Sequence[Wanted]) -> None:
        (one,) = batch
        with self._reported(), ExitStack() as claims:
            fetch = self._fetches[one] = self._fetch_of(one)
            claims.callback(self._fetches.pop, one)
            is_ours = self._claim(one, claims)
            if await self._settled_here(one, fetch):
                await fetch.clear_away()
            elif is_ours:
                etag = await fetch.run()
                with fetch.outboard.open("rb") as file:
                    key = outboard_key(self.subscription.prefix + one.key)
                    await self._store.put(self.subscription.local, key, file)
                fetch.outboard.unlink()
                await fetch.clear_away()
                await self._held([(one, etag)], "fetched")

    async def _held(self, objects: Sequence[tuple[Wanted, str]], how: str) -> None:
        self.counts[how] += len(objects)
        await asyncio.to_thread(self.notes.held, objects)
        self.sidecars.wake()
        if self.last_error and self._has_author and not self.notes.totals().wanted:
            self.last_error = ""

    def _failed(self, why: str) -> None:
        why = short(why)
        self.counts["failed"] += 1
        if why != self.last_error:
            event(_LOG, logging.WARNING, "objects do not come", bucket=self.subscription.remote, reason=why)
        self.last_error = why


def _trees(contents: Sequence[bytes]) -> list[tuple[bytes, bytes]]:
    """Root and outboard of each; in one go, because messages need the same few threads."""
    return [encode_outboard(content, engine=small_engine()) for content in contents]
