"""Hashing of objects in S3, without S3: what matters are the steps."""

import random
from threading import current_thread

import pytest

from rmb_peer.bao.core import encode_outboard, hashing
from rmb_peer.bridges.objects.hashing import ObjectHasher
from rmb_peer.bridges.objects.rate_limit import ByteRateLimiter
from rmb_peer.bridges.s3.store import StoreError, Version
from tests.support.bao import batches_of

STEP = 64 * 1024


@pytest.fixture(autouse=True)
def small_batches():
    with batches_of(16):
        yield


class Store:
    """Serves one object, and fails when it is told to."""

    def __init__(self, content, fails_at=None):
        self.content, self.fails_at, self.read_bytes = content, fails_at, 0

    async def read(self, bucket, key, etag, start, length):
        if self.fails_at is not None and start >= self.fails_at:
            raise StoreError("away")
        self.read_bytes += length
        return self.content[start : start + length]


@pytest.mark.parametrize("size", [0, 1, STEP - 1, STEP, STEP + 1, 3 * STEP, 4 * STEP, 5 * STEP + 17 * 1024 + 3])
async def test_steps_make_the_tree_of_the_whole(tmp_path, size):
    """Root and outboard are those of the content, at every boundary."""
    content = random.Random(size).randbytes(size)
    root, pairs = await ObjectHasher(Store(content), tmp_path, ByteRateLimiter(), STEP).run(
        "b", "k", Version("e", size, 0)
    )
    assert (root, pairs.read_bytes()) == encode_outboard(content)


async def test_a_killed_program_goes_on_where_it_was(tmp_path, monkeypatch):
    """Only the step that was not finished is read again. The first hash, which compiles, is not on the event loop."""
    content = random.Random(1).randbytes(6 * STEP + 5)
    version = Version("e", len(content), 0)
    with pytest.raises(StoreError):
        await ObjectHasher(Store(content, fails_at=4 * STEP + 100), tmp_path, ByteRateLimiter(), STEP).run(
            "b", "k", version
        )
    store = Store(content)
    threads, load = [], hashing._compression
    monkeypatch.setattr(hashing, "_compression", lambda: threads.append(current_thread()) or load())
    root, pairs = await ObjectHasher(store, tmp_path, ByteRateLimiter(), STEP).run("b", "k", version)
    assert (root, pairs.read_bytes()) == encode_outboard(content)
    assert threads[0].name.startswith("hashing")
    assert store.read_bytes == 2 * STEP + 5
    assert [path.name for path in tmp_path.iterdir()] == [pairs.name]
