"""Two sides that share buckets on real S3 servers, and ask each other directly, without relays."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

from nacl.signing import SigningKey

from rmb_peer.bridges.configuration.bucket_settings import BucketPublication as Publication
from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.core.object_requests import BYTES
from rmb_peer.bridges.objects.hashed_contents import HashedContents
from rmb_peer.bridges.objects.publisher import Publisher
from rmb_peer.bridges.objects.publisher_db import PublishedBucket, open_published
from rmb_peer.bridges.objects.rate_limit import ByteRateLimiter
from rmb_peer.bridges.objects.server import BucketServer, Offer
from rmb_peer.bridges.objects.subscriber import BucketFollower
from rmb_peer.bridges.objects.subscriber_db import open_subscribed
from rmb_peer.bridges.s3.store import S3Store
from rmb_peer.protocol.errors import NoAnswer, OtherError, PeerError, RefusedByRelay
from tests.support.s3 import contents
from tests.support.waiting import until

NETWORK = "tests"


class Side:
    """One cluster: what it publishes, what it follows. All sides of a test may share one S3 server."""

    def __init__(self, twin: int, store: S3Store, folder: Path) -> None:
        self.twin, self.store, self.folder = twin, store, folder
        self.key = SigningKey(bytes([twin]) * 32)
        self.author = bytes(self.key.verify_key)
        self.server = BucketServer(NETWORK, self.key, store, None, is_guest=lambda twin: False)
        self.earlier_keys: list[bytes] = []
        self.has_standbys = False
        self.sides: dict[int, Side] = {}
        self.is_reachable, self.is_direct = True, True
        self.cut_off: set[int] = set()  # twins that this side does not reach
        self.asked: Counter[str] = Counter()
        self.sent_bytes = 0
        self._coming: set[bytes] = set()
        self.spoil = lambda answer: answer

    async def ask(self, twin: int, command: str, payload: bytes, timeout_s: float) -> bytes:
        """As through relays: an error or silence when the other side is away."""
        self.asked[command] += 1
        other = self.sides[twin]
        if not other.is_reachable or twin in self.cut_off:
            await asyncio.sleep(0.02)
            raise NoAnswer(twin, int(timeout_s))
        try:
            if command == BYTES:
                answer = other.spoil(await other.server.contents(self.twin, payload))
                other.sent_bytes += len(answer)
                return answer
            return await other.server.changes(self.twin, payload)
        except OtherError as error:
            if "is stopping" not in error.detail:  # the other side was killed while it held the question
                raise
            raise NoAnswer(twin, int(timeout_s)) from None
        except PeerError as error:
            raise RefusedByRelay(error.code, str(error)) from None

    @asynccontextmanager
    async def publishing(self, bucket: str, readers=None, poll_s: float = 0.05, **settings) -> AsyncIterator[Publisher]:
        """Publish a bucket; leaving is a crash."""
        database = open_published(self.folder)
        known = PublishedBucket(database, bucket)
        publisher = Publisher(
            self.store,
            known,
            self.folder / "hashing",
            poll_s,
            ByteRateLimiter(),
            HashedContents(),
            Publication(bucket, **settings),
        )
        self.server.offers = {**self.server.offers, bucket: Offer(publisher, readers)}
        async with _running(publisher.run()):
            yield publisher
        self.server.offers = {name: offer for name, offer in self.server.offers.items() if name != bucket}
        database.close()
        publisher._tell()  # questions that it held get no answer

    @asynccontextmanager
    async def following(self, other: "Side", remote: str, local: str, also=(), **more) -> AsyncIterator[BucketFollower]:
        """Follow a bucket of another side; leaving is a crash."""
        database = open_subscribed(self.folder)

        async def locate(root: bytes):
            return next(filter(None, (one.place(root) for one in self.server.holders)), None)

        follower = BucketFollower(
            NETWORK, other.author, (other.twin, *also), BucketSubscription(remote, local, **more), self.store,
            database, self.folder / "fetching", self.ask, lambda twin: self.sides[twin].is_direct, locate,
            self._coming, earlier_keys=other.earlier_keys, has_standbys=self.has_standbys,
        )  # fmt: skip
        self.server.holders = (*self.server.holders, follower)
        async with _running(follower.run()):
            yield follower
        self.server.holders = tuple(one for one in self.server.holders if one is not follower)
        database.close()


@asynccontextmanager
async def _running(work) -> AsyncIterator[None]:
    task = asyncio.create_task(work)
    try:
        yield
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


@asynccontextmanager
async def sides(stores: list[S3Store], folder: Path) -> AsyncIterator[list[Side]]:
    """One side for each store, with twins 1, 2, …"""
    async with AsyncExitStack():
        made = [Side(twin, store, folder / str(twin)) for twin, store in enumerate(stores, 1)]
        for side in made:
            side.sides = {other.twin: other for other in made}
        yield made


async def becomes(store, bucket, expected):
    """Wait until a bucket holds exactly this."""

    async def is_so():
        return await contents(store, bucket) == expected

    await until(is_so)
