"""Answers `bridge.objects` and `bridge.bytes`: what has changed in the buckets that are published here, and contents.

Contents are handed out as they are read: whoever asks checks them against the root hash. Changes and contents of
other authors that are held here are handed on to the readers of the subscription.
"""

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Protocol
from weakref import WeakValueDictionary

from rmb_peer.bridges.core.changes import encode
from rmb_peer.bridges.core.object_questions import (
    PIECE_BYTES_MAX,
    BytesQuestion,
    ObjectsQuestion,
    ObjectsReply,
    Piece,
    bytes_answer,
)
from rmb_peer.bridges.core.parts import GROUP_BYTES
from rmb_peer.bridges.core.sidecars import outboard_key
from rmb_peer.bridges.core.signatures import sign
from rmb_peer.bridges.errors import NotPublished, NotReadable, OriginAway, Readers
from rmb_peer.bridges.objects.pace import Pace
from rmb_peer.bridges.objects.publishing import Publisher
from rmb_peer.bridges.objects.subscribed import SubscribedBucket
from rmb_peer.bridges.s3.read_ahead import ReadAhead
from rmb_peer.bridges.s3.store import ObjectChanged, ObjectGone, S3Store, StoreError
from rmb_peer.protocol.errors import PeerError

if TYPE_CHECKING:
    from nacl.signing import SigningKey

READING = 6
"""Questions for contents that are answered at a time; more of them wait."""

CHANGES = 500
"""Changes that are looked up at once."""

_NO_OUTBOARD = "its tree of hashes is missing"
_CHANGE_BYTES = 300  # of an ordinary one, with its signature


@dataclass(frozen=True)
class Offer:
    """A published bucket, and who may read it."""

    publisher: Publisher
    readers: Readers


class Holder(Protocol):
    """Has contents of another author."""

    @property
    def author(self) -> bytes:
        """Who has published them."""
        ...

    @property
    def remote_bucket(self) -> str:
        """Their bucket there."""
        ...

    @property
    def readers(self) -> Readers:
        """Who may have them."""
        ...

    @property
    def notes(self) -> SubscribedBucket:
        """What their author has signed."""
        ...

    def place(self, root: bytes) -> tuple[str, str, str, int] | None:
        """Bucket, key, ETag and size of an object with this content; nothing when it is not here."""
        ...


class ObjectServer:
    """Answers questions about buckets.

    Attributes:
        offers: what is published, by the name of the bucket.
        holders: subscriptions whose contents are handed on.
        counts: bytes sent, and questions refused.
    """

    def __init__(self, network: str, key: "SigningKey", store: S3Store, pace: Pace | None = None) -> None:
        """Sign with this key; `offers` and `holders` are set afterwards."""
        self._network, self._key, self._store = network, key, store
        self._pace = pace or Pace()
        self.author = bytes(key.verify_key)
        self.offers: Mapping[str, Offer] = {}
        self.holders: Sequence[Holder] = ()
        self.counts: Counter[str] = Counter()
        self._reading = asyncio.Semaphore(READING)
        self._turns: WeakValueDictionary[int, asyncio.Semaphore] = WeakValueDictionary()
        self._ahead = ReadAhead(store)
        self._finding = asyncio.Lock()  # so that pieces are read in the order of the questions

    def close(self) -> None:
        """Give up what was being read."""
        self._ahead.close()

    # --- changes ------------------------------------------------------------------------------------------------------

    async def changes(self, twin: int, data: bytes) -> bytes:
        """Answer `bridge.objects`.

        Raises:
            PeerError: why it is not answered; the asker is told.
        """
        question = ObjectsQuestion.from_bytes(data)
        count = max(1, min(CHANGES, question.bytes_max // _CHANGE_BYTES))
        if question.author != self.author:
            return await self._handed_on(self._holder(twin, question).notes, question, count)
        publisher = self._offered(twin, question.network, question.bucket)
        bucket = publisher.bucket
        if not bucket.is_whole and publisher.last_error and bucket.last == 0:
            raise OriginAway(f"the publisher's bucket cannot be read now: {publisher.last_error}")
        after = question.after if question.incarnation_ns == bucket.incarnation_ns else 0
        if max(after, question.began_at) < bucket.forgotten or after > bucket.last:
            after = 0
        has_news = bucket.last > after or (question.until_whole and bucket.is_whole)
        if question.wait_s and not has_news:
            with suppress(TimeoutError):
                async with asyncio.timeout(question.wait_s):
                    await publisher.news.wait()
        last, is_whole = bucket.last, bucket.is_whole
        found = await asyncio.to_thread(bucket.changes, self._network, self.author, after, count)
        records = [encode(change) for change in found]
        signatures = list(sign(self._key, records))
        through = found[-1].number if len(found) == count else max(last, found[-1].number if found else 0)
        self.counts["changes sent"] += len(found)
        changes = list(zip(records, signatures, strict=True))
        return ObjectsReply(bucket.incarnation_ns, after, changes, through, max(last, through), is_whole).to_bytes()

    async def _handed_on(self, notes: SubscribedBucket, question: ObjectsQuestion, count: int) -> bytes:
        if question.incarnation_ns not in (0, notes.incarnation_ns):
            raise OriginAway("the author has counted its changes anew since one of us has heard from it")
        found = await asyncio.to_thread(notes.signed_changes, min(question.after, 2**63 - 1), count)
        through = found[-1][0] if found else question.after
        self.counts["changes handed on"] += len(found)
        changes = [(record, signature) for _, record, signature in found]
        return ObjectsReply(notes.incarnation_ns, question.after, changes, through, through).to_bytes()

    def _offered(self, twin: int, network: str, name: str) -> Publisher:
        if network != self._network:
            raise self._refused(NotPublished(f"this bridge belongs to the network {self._network!r}"))
        offer = self.offers.get(name)
        if offer is None:
            raise self._refused(NotPublished(f"no bucket {name!r} is published here"))
        if offer.readers is not None and twin not in offer.readers:
            raise self._refused(NotReadable(f"twin {twin} may not read the bucket {name}: ask the publisher to add it"))
        return offer.publisher

    def _refused(self, error: PeerError) -> PeerError:
        self.counts[f"refused: {type(error).__name__}"] += 1
        return error

    # --- contents -----------------------------------------------------------------------------------------------------

    async def contents(self, twin: int, data: bytes) -> bytes:
        """Answer `bridge.bytes`.

        Raises:
            PeerError: why it is not answered; the asker is told.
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
            read = partial(self._own, self._offered(twin, question.network, question.bucket))
        else:
            read = partial(self._held, self._holder(twin, question))
        # One twin queues at most `READING` requests ahead of the others.
        turn = self._turns.setdefault(twin, asyncio.Semaphore(READING))
        async with turn, self._reading:  # whoever gives up while waiting here leaves nothing behind
            await self._pace.take(sum(piece.length for piece in pieces))
            found = await asyncio.gather(*map(read, pieces))
        self.counts["bytes sent"] += sum(len(one) for one in found if isinstance(one, bytes))
        return bytes_answer(found)

    async def _own(self, publisher: Publisher, piece: Piece) -> bytes | str:
        kept = None if piece.is_outboard else publisher.cached(piece.root)
        if kept is not None:
            return kept[piece.start : piece.start + piece.length]
        async with self._finding:
            place = await asyncio.to_thread(publisher.bucket.find, piece.root)
        if place is None:
            return "the object has changed"
        found = await self._read(publisher.bucket.name, place.key, place.etag, place.size, piece)
        if isinstance(found, str):
            if found == _NO_OUTBOARD and place.size > GROUP_BYTES:
                await asyncio.to_thread(publisher.bucket.doubt, place.key)
            publisher.look([place.key])
        return found

    def _holder(self, twin: int, question: BytesQuestion | ObjectsQuestion) -> Holder:
        named = [one for one in self.holders if (one.author, one.remote_bucket) == (question.author, question.bucket)]
        if question.network != self._network or not named:
            raise self._refused(NotPublished(f"no bucket {question.bucket!r} of this author is to be had here"))
        if named[0].readers is not None and twin not in named[0].readers:
            raise self._refused(NotReadable(f"twin {twin} may not read what is held here of {question.bucket}"))
        return named[0]

    async def _held(self, holder: Holder, piece: Piece) -> bytes | str:
        async with self._finding:
            place = await asyncio.to_thread(holder.place, piece.root)
        if place is None:
            return "the object is not here yet"
        return await self._read(*place, piece)

    async def _read(self, bucket: str, key: str, etag: str, size: int, piece: Piece) -> bytes | str:
        try:
            if piece.is_outboard:
                return await self._store.read(bucket, outboard_key(key), None, piece.start, piece.length)
            return await self._ahead.read(bucket, key, etag, piece.start, piece.length, size)
        except (ObjectChanged, ObjectGone):
            return _NO_OUTBOARD if piece.is_outboard else "the object has changed"
        except StoreError as error:
            return f"the object cannot be read now: {error}"
