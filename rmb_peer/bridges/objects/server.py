"""Server of two commands for published S3 buckets: `bridge.objects` lists changed objects, `bridge.bytes` reads data.

Object data is sent unverified, as it is read; the subscriber checks it against the object's BLAKE3 root hash. What a
subscription has replicated from another author is also served, to the twins allowed to read that subscription.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Protocol
from weakref import WeakValueDictionary

from rmb_peer.bao.core import encode_outboard
from rmb_peer.bridges.core.changes import encode
from rmb_peer.bridges.core.compressed_pieces import packed, too_large
from rmb_peer.bridges.core.object_requests import (
    ARCHIVED,
    PIECE_BYTES_MAX,
    BytesQuestion,
    ObjectsQuestion,
    ObjectsReply,
    Piece,
    bytes_answer,
)
from rmb_peer.bridges.core.sidecars import OUTBOARD, former_key, outboard_key
from rmb_peer.bridges.core.signatures import sign
from rmb_peer.bridges.errors import NotPublished, NotReadable, OriginAway, Readers
from rmb_peer.bridges.objects.hashing_threads import in_hashing_thread
from rmb_peer.bridges.objects.publisher import SMALL_BYTES, Publisher
from rmb_peer.bridges.objects.publisher_db import ObjectRef
from rmb_peer.bridges.objects.rate_limit import ByteRateLimiter
from rmb_peer.bridges.objects.subscriber_db import SubscribedBucket
from rmb_peer.bridges.s3.read_ahead import ReadAhead
from rmb_peer.bridges.s3.store import AccessDenied, ObjectArchived, ObjectChanged, ObjectGone, S3Store, StoreError
from rmb_peer.protocol.errors import PeerError
from rmb_peer.protocol.live_sets import includes
from rmb_peer.runtime.concurrency.tasks import is_set_within

if TYPE_CHECKING:
    from nacl.signing import SigningKey


READING = 6
"""Maximum number of requests for object data (`bridge.bytes`) that are served at once; further requests wait."""

CHANGES = 500
"""Maximum number of entries of a bucket's change log that are read for one response to a subscriber."""

STARTING_S = 10.0
"""Seconds that a subscriber's request waits while a bucket's publication is starting; then the request is rejected."""

FAILED_READS_MAX = 4
"""Number of failed reads of objects with equal content after which a request gives up: S3 itself may be down."""

_CHANGED = "the object has changed"
_CHANGE_BYTES = 300  # typical size of a change with its signature


class _NoTree(StoreError):
    """An error raised when an object's hash tree is neither in its bucket nor in the data directory."""


@dataclass(frozen=True)
class Offer:
    """A published bucket and the twins that may read it."""

    publisher: Publisher
    readers: Readers


class Holder(Protocol):
    """The interface of a mirror: a bucket subscription that serves its copies of objects to other subscribers."""

    @property
    def author(self) -> bytes:
        """The public signing key of the bridge that originally published the replicated objects."""
        ...

    @property
    def remote_bucket(self) -> str:
        """The name that the replicated bucket has at the bridge that publishes it."""
        ...

    @property
    def readers(self) -> Readers:
        """The twins that may fetch this bridge's copies of the replicated S3 objects."""
        ...

    @property
    def notes(self) -> SubscribedBucket:
        """The subscription's database, which holds the author's signed records of changed and deleted objects."""
        ...

    def places(self, root: bytes, count: int) -> list[tuple[str, str, str, int]]:
        """Return the same for up to `count` such objects."""
        ...


class BucketServer:
    """Server that answers other bridges' requests for a bucket's list of changed objects and for object data.

    Attributes:
        offers: the published buckets, by name.
        holders: the subscriptions whose copies of other authors' objects are also served.
        is_guest: returns whether a twin is a partner's site.
        counts: bytes sent and requests rejected.
    """

    def __init__(
        self,
        network: str,
        key: "SigningKey",
        store: S3Store,
        pace: ByteRateLimiter | None,
        *,
        is_guest: Callable[[int], bool],
        compression: bool = True,
    ) -> None:
        """Serve objects from `store` within the rate limit `pace`, and sign change log entries with `key`.

        Nothing is served until the caller sets `offers` (published buckets) or `holders` (replicated buckets).
        With `compression`, object data is compressed for subscribers that request it.
        """
        self._network = network
        self._key = key
        self._store = store
        self._pace = pace or ByteRateLimiter()
        self._compression = compression
        self.author = bytes(key.verify_key)
        self.offers: Mapping[str, Offer] = {}
        self.holders: Sequence[Holder] = ()
        self.is_guest = is_guest
        self.counts: Counter[str] = Counter()
        self._reading = asyncio.Semaphore(READING)
        self._turns: WeakValueDictionary[int, asyncio.Semaphore] = WeakValueDictionary()
        self._ahead = ReadAhead(store)
        self._finding = asyncio.Lock()  # keeps the reads in request order
        self._is_stopping = False

    def end_polls(self) -> None:
        """Fail the waiting requests for changes, so that subscribers learn of a stop without a timeout."""
        self._is_stopping = True
        for offer in self.offers.values():
            offer.publisher.news.set()

    def close(self) -> None:
        """Close the S3 GET requests that are kept open for sequential reads."""
        self._ahead.close()

    # --- changes ------------------------------------------------------------------------------------------------------

    async def changes(self, twin: int, data: bytes) -> bytes:
        """Handle a `bridge.objects` request and return the bucket's next signed changes.

        Raises:
            PeerError: the request is rejected; the error is returned to the twin.
        """
        question = ObjectsQuestion.from_bytes(data)
        count = max(1, min(CHANGES, question.bytes_max // _CHANGE_BYTES))
        if question.author != self.author:
            return await self._mirrored_changes(self._holder(twin, question).notes, question, count)
        publisher = await self._offered(twin, question.network, question.bucket)
        bucket = publisher.bucket
        since_s = time.monotonic() - question.listed_within_s if question.listed_within_s else None
        if since_s is not None:
            publisher.listings.request(since_s)
        if not bucket.is_whole and publisher.last_error and bucket.last == 0:
            raise OriginAway(f"the publisher's bucket cannot be read now: {publisher.last_error}")
        after = question.after if question.incarnation_ns == bucket.incarnation_ns else 0
        if max(after, question.began_at) < bucket.forgotten or not bucket.has_assigned(after, question.run):
            after = 0
        listing = publisher.listing(since_s)
        is_awaited = listing.is_fresh if since_s is not None else question.until_whole and bucket.is_whole
        has_news = bucket.last > after or is_awaited or question.seen_revision not in (0, listing.revision)
        if question.wait_s and not has_news:
            await is_set_within(publisher.news, question.wait_s)
        if self._is_stopping:
            raise OriginAway("the publisher is stopping")
        listing = publisher.listing(since_s)
        is_whole = bucket.is_whole
        last = bucket.last
        found = await asyncio.to_thread(bucket.changes, self._network, self.author, after, count + 1)
        if after and max(after, question.began_at) < bucket.forgotten:  # objects were lost while the request waited
            return await self.changes(twin, data)
        last = max(last, found[-1].number if found else 0)  # the log may have grown, even beyond this page
        del found[count:]
        records = [encode(change) for change in found]
        signatures = list(sign(self._key, records))
        through = found[-1].number if len(found) == count else last
        self.counts["changes sent"] += len(found)
        changes = list(zip(records, signatures, strict=True))
        return ObjectsReply(
            bucket.incarnation_ns, after, changes, through, last, is_whole, listing, bucket.run
        ).to_bytes()

    async def _mirrored_changes(self, notes: SubscribedBucket, question: ObjectsQuestion, count: int) -> bytes:
        if question.incarnation_ns not in (0, notes.incarnation_ns):
            raise OriginAway(
                "the publisher has restarted its change numbering, and this mirror has a different numbering"
            )
        found = await asyncio.to_thread(notes.signed_changes, min(question.after, 2**63 - 1), count)
        through = found[-1][0] if found else question.after
        self.counts["changes handed on"] += len(found)
        changes = [(record, signature) for _, record, signature in found]
        return ObjectsReply(notes.incarnation_ns, question.after, changes, through, through).to_bytes()

    async def _offered(self, twin: int, network: str, name: str) -> Publisher:
        if network != self._network:
            raise self._count_rejection(NotPublished(f"this bridge belongs to the network {self._network!r}"))
        offer = self.offers.get(name)
        if offer is None:
            raise self._count_rejection(NotPublished(f"no bucket {name!r} is published here"))
        if not includes(offer.readers, twin, is_guest=self.is_guest(twin)):
            raise self._count_rejection(
                NotReadable(f"twin {twin} may not read the bucket {name}: ask the publisher to add it")
            )
        if not await is_set_within(offer.publisher.selected, STARTING_S):
            raise OriginAway("the publisher is still applying its prefix and exclude settings")
        return offer.publisher

    def _count_rejection(self, error: PeerError) -> PeerError:
        self.counts[f"refused: {type(error).__name__}"] += 1
        return error

    # --- object data --------------------------------------------------------------------------------------------------

    async def contents(self, twin: int, data: bytes) -> bytes:
        """Handle a `bridge.bytes` request and return the requested byte ranges.

        Raises:
            PeerError: the request is rejected; the error is returned to the twin.
        """
        question = BytesQuestion.from_bytes(data)
        pieces: list[Piece] = []
        total = 0
        for piece in question.pieces:
            total += piece.length
            if pieces and total > PIECE_BYTES_MAX:
                break
            pieces.append(piece)
        if question.author == self.author:
            read = partial(self._published_piece, await self._offered(twin, question.network, question.bucket))
        else:
            read = partial(self._mirrored_piece, self._holder(twin, question))
        # One twin queues at most `READING` requests ahead of the others.
        turn = self._turns.setdefault(twin, asyncio.Semaphore(READING))
        length = sum(piece.length for piece in pieces)
        async with turn, self._reading:  # a request that is cancelled while it waits holds no slot
            await self._pace.take(length)
            found = await asyncio.gather(*map(read, pieces))
            answer = bytes_answer(found)
            if self._compression and question.zstd_bytes_max:
                answer = await asyncio.to_thread(packed, answer)
        if (refusal := too_large(answer, length, question.zstd_bytes_max)) is not None:
            return refusal
        self.counts["bytes sent"] += sum(len(one) for one in found if isinstance(one, bytes))
        return answer

    async def _published_piece(self, publisher: Publisher, piece: Piece) -> bytes | str:
        kept = publisher.cached(piece.root)
        if kept is not None:
            return await _piece_of(kept, piece)
        async with self._finding:
            places = await publisher.places(piece.root)
        why = ARCHIVED if places else _CHANGED
        failures = 0
        for place in places:
            try:
                found = await self._read_published(publisher, place, piece)
            except ObjectArchived as error:
                publisher.served(place.key, error)
            except AccessDenied as error:
                publisher.served(place.key, error)
                why = _why_missing(error)
            except (StoreError, OSError) as error:  # checking the key again corrects the log, or reports an outage
                if isinstance(error, _NoTree):
                    await asyncio.to_thread(publisher.bucket.doubt, place.key)
                elif isinstance(error, StoreError) and len(places) > 1:  # the next request starts with another key
                    publisher.served(place.key, None if isinstance(error, ObjectChanged | ObjectGone) else error)
                publisher.look([place.key])
                why = _why_missing(error)
                failures += 1
                if failures == FAILED_READS_MAX:
                    break
            else:
                if not piece.is_outboard:
                    publisher.served(place.key, None)
                return found
        return why

    async def _read_published(self, publisher: Publisher, place: ObjectRef, piece: Piece) -> bytes:
        bucket = publisher.bucket.name
        if piece.is_outboard:
            if place.size <= SMALL_BYTES:
                return await _piece_of(await self._store.read(bucket, place.key, place.etag, 0, place.size), piece)
            local = await asyncio.to_thread(publisher.trees.read, piece.root, piece.start, piece.length)
            if local is not None:
                return local
        return await self._read(bucket, place.key, place.etag, place.size, piece)

    def _holder(self, twin: int, question: BytesQuestion | ObjectsQuestion) -> Holder:
        named = [one for one in self.holders if (one.author, one.remote_bucket) == (question.author, question.bucket)]
        if question.network != self._network or not named:
            raise self._count_rejection(
                NotPublished(f"this bridge offers no bucket {question.bucket!r} from that publisher")
            )
        if not includes(named[0].readers, twin, is_guest=self.is_guest(twin)):
            raise self._count_rejection(
                NotReadable(f"twin {twin} may not read this bridge's copy of {question.bucket}")
            )
        return named[0]

    async def _mirrored_piece(self, holder: Holder, piece: Piece) -> bytes | str:
        async with self._finding:
            places = await asyncio.to_thread(holder.places, piece.root, FAILED_READS_MAX)
        why = "the object is not here yet"
        for place in places:
            try:
                return await self._read(*place, piece)
            except ObjectArchived:
                why = "the copy of the object is archived here"
            except StoreError as error:
                why = _why_missing(error)
        return why

    async def _read(self, bucket: str, key: str, etag: str, size: int, piece: Piece) -> bytes:
        if not piece.is_outboard:
            return await self._ahead.read(bucket, key, etag, piece.start, piece.length, size)
        with suppress(ObjectChanged, ObjectGone, ObjectArchived, AccessDenied):
            return await self._store.read(bucket, outboard_key(key), None, piece.start, piece.length)
        if former := former_key(key, OUTBOARD):
            with suppress(StoreError):  # not every server accepts the name
                return await self._store.read(bucket, former, None, piece.start, piece.length)
        raise _NoTree


async def _piece_of(content: bytes, piece: Piece) -> bytes:
    """Return the byte range `piece` of a small object's `content`.

    If `piece` asks for the object's BLAKE3 hash tree instead, compute the tree and return that range of the tree.
    """
    if piece.is_outboard:
        _, content = await in_hashing_thread(encode_outboard, content)
    return content[piece.start : piece.start + piece.length]


def _why_missing(error: Exception) -> str:
    if isinstance(error, _NoTree):
        return "its hash tree is missing"
    return _CHANGED if isinstance(error, ObjectChanged | ObjectGone) else f"the object cannot be read now: {error}"
