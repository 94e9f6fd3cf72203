"""With `small-sidecars = false`, a mark in the metadata does what sidecars do. On a real S3 server."""

import random
import shutil
from contextlib import closing
from functools import partial

import pytest

from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.core.copy_marks import NAME, OTHER_BYTES_MAX
from rmb_peer.bridges.core.parts import SMALL_BYTES
from rmb_peer.bridges.core.sidecars import PREFIX, meta_key, outboard_key
from rmb_peer.bridges.objects.subscriber_db import SubscribedBucket, open_subscribed
from tests.bridges.objects import test_verifying, test_what_is_deleted
from tests.bridges.objects.test_verifying import OBJECTS
from tests.bridges.objects.test_what_is_deleted import empty
from tests.support.objects import Side, becomes
from tests.support.s3 import contents, intercept
from tests.support.waiting import until

pytestmark = test_verifying.pytestmark
server = test_verifying.server
pair = test_verifying.pair
sync = partial(test_what_is_deleted.sync, small_sidecars=False)


async def sidecars(store):
    return {key async for page in store.pages("into", PREFIX) for key in page}


@pytest.mark.release
async def test_only_copies_without_a_mark_get_sidecars_and_a_mirror_serves_all(pair):
    a, b = pair
    noise = random.Random(1).randbytes(SMALL_BYTES + 1)
    await a.store.put("out", "large", noise)
    await a.store.put("out", "small", noise[1:])
    await a.store.put("out", "equal", noise[1:])
    await a.store.put("out", "wordy", b"w", (("x-amz-meta-text", "x" * OTHER_BYTES_MAX),))
    await a.store.put("out", "copy", b"c", ((NAME, "of another bridge"),))
    objects = await contents(a.store, "out")
    assert await sync(a, b) == objects
    assert await sidecars(b.store) == {outboard_key("large"), *map(meta_key, ("large", "wordy", "copy"))}
    c = Side(3, a.store, a.folder.with_name("3"))
    c.sides = a.sides
    a.is_reachable = False
    await c.store.make_bucket("third")
    async with b.following(a, "out", "into", readers=None, small_sidecars=False), c.following(a, "out", "third", (2,)):
        await becomes(c.store, "third", objects)


@pytest.mark.ci_rows("both databases-True")
@pytest.mark.parametrize("overwrite", [True, False])
@pytest.mark.parametrize("lost", ["database", "both databases", "a standby's turn"])
async def test_copies_are_recognized_without_a_record(pair, lost, overwrite):
    a, b = pair
    await sync(a, b)
    earlier = shutil.copytree(b.folder, b.folder.with_name("earlier"))
    for key in OBJECTS:
        await a.store.put("out", key, key.encode())
    await sync(a, b)
    shutil.rmtree(b.folder)
    if lost == "a standby's turn":
        b.folder = earlier
    if lost == "both databases":
        shutil.rmtree(a.folder)
        await a.store.delete("out", meta_key("a"))
    await a.store.delete("out", "a")
    await a.store.put("out", "b", b"newer")
    written = []
    intercept(b.store, lambda request: written.append(request.url) if request.method == "PUT" else None)
    kept = {"a": b"a"} if lost == "both databases" else {}
    assert await sync(a, b, overwrite=overwrite) == await contents(a.store, "out") | kept
    with closing(open_subscribed(b.folder)) as database:
        assert SubscribedBucket(database, a.author, BucketSubscription("out", "into")).kept() == len(kept)
    assert [url.partition("/into/")[2] for url in written] == ["b"]


@pytest.mark.release
async def test_a_deletion_removes_sidecars_only_if_some_version_had_them(pair):
    a, b = pair
    await a.store.put("out", "shrunk", bytes(SMALL_BYTES + 1))
    await sync(a, b)
    for key in ("a", "shrunk"):
        await a.store.put("out", key, b"a small version of " + key.encode())
    await sync(a, b)
    for key in ("a", "b", "shrunk"):
        await a.store.delete("out", key)
    deleted = []
    intercept(b.store, lambda request: deleted.append(request.url) if request.method == "DELETE" else None)
    await sync(a, b)
    keys = {url.partition("/into/")[2] for url in deleted if "/into/" in url}
    assert keys == {"a", "b", "shrunk", meta_key("shrunk"), outboard_key("shrunk")}


async def test_a_first_copy_does_not_look_up_other_writers_objects(pair):
    a, b = pair
    await b.store.put("into", "foreign", b"1")
    urls = []
    intercept(b.store, lambda request: urls.append(request.url))
    async with a.publishing("out"), b.following(a, "out", "into", small_sidecars=False) as follower:
        await until(lambda: follower.is_complete)
    assert not [url for url in urls if "foreign" in url]


@pytest.mark.release
async def test_a_mark_that_another_writer_carried_over_deletes_nothing(pair):
    a, b = pair
    await sync(a, b)
    _, headers = await b.store.head("into", "a")
    others = {"a": b"9", "saved": OBJECTS["a"]}
    for key, content in others.items():
        await b.store.put("into", key, content, headers)
    shutil.rmtree(b.folder)
    await empty(a.store)
    assert await sync(a, b) == others


@pytest.mark.release
async def test_a_marked_copy_that_was_kept_stays_kept(pair):
    a, b = pair
    await sync(a, b)
    await a.store.delete("out", "a")
    await sync(a, b, deletes=False)
    shutil.rmtree(b.folder)
    assert await sync(a, b) == OBJECTS


@pytest.mark.release
async def test_a_marked_copy_that_a_restore_brings_back_is_kept_and_reported(pair):
    a, b = pair
    await sync(a, b)
    _, headers = await b.store.head("into", "a")
    await a.store.delete("out", "a")
    assert "a" not in await sync(a, b)
    async with a.publishing("out"), b.following(a, "out", "into", small_sidecars=False) as follower:
        await until(lambda: follower.is_complete)
        await b.store.put("into", "a", OBJECTS["a"], headers)
        await until(follower.notes.kept)
    assert await contents(b.store, "into") == OBJECTS
