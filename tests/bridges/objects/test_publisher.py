"""What it costs to watch a bucket, without S3: requests are counted."""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest

from rmb_peer.bridges.objects.hashed_contents import HashedContents
from rmb_peer.bridges.objects.publisher import Publisher
from rmb_peer.bridges.objects.publisher_db import HashedObject, PublishedBucket, open_published
from rmb_peer.bridges.objects.rate_limit import ByteRateLimiter
from rmb_peer.bridges.s3.store import ObjectGone, Version
from tests.support.waiting import until

PAGE = 1000


class Store:
    """A bucket with many objects that lists them, and counts what it is asked."""

    def __init__(self, objects):
        self.objects, self.asked = objects, Counter()

    async def pages(self, bucket, prefix="", *, leave_out=""):
        found = list(self.objects.items()) if not prefix else []
        for start in range(0, len(found) or 1, PAGE):
            self.asked["pages"] += 1
            yield dict(found[start : start + PAGE])

    async def created_ms(self, bucket):
        self.asked["date"] += 1
        return 0

    async def head(self, bucket, key):
        self.asked["head"] += 1
        if key not in self.objects:
            raise ObjectGone(key)
        return self.objects[key], ()

    async def delete(self, bucket, key):
        self.asked["delete"] += 1


@pytest.mark.slow
async def test_a_bucket_that_stays_as_it_is_costs_its_listing(tmp_path):
    """Nothing is asked for a known object; one that is gone is asked for once."""
    objects = {f"k{number}": Version("e", 5, 7) for number in range(10_000)}
    database = open_published(tmp_path)
    bucket = PublishedBucket(database, "many")
    bucket.note([HashedObject(key, version, b"r" * 32) for key, version in objects.items()])
    bucket.note_sidecars(bucket.without_sidecar(0, len(objects)))
    store = Store(objects)
    publisher = Publisher(store, bucket, tmp_path, 0.01, ByteRateLimiter(), HashedContents())
    running = asyncio.create_task(publisher.run())
    await until(lambda: store.asked["pages"] >= 20)
    assert set(store.asked) == {"pages", "date"}
    assert store.asked["date"] == 1
    del objects["k7"]
    await until(lambda: bucket.last == 10_001)
    assert (store.asked["head"], store.asked["delete"]) == (1, 2)
    running.cancel()
    with suppress(asyncio.CancelledError):
        await running
    database.close()
