"""What a rebuilt source lacks stays in the copy, until it returns or somebody confirms. On a real S3 server."""

import asyncio
import shutil
import time
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from rmb_peer.bridges.core.object_requests import ObjectsQuestion, ObjectsReply
from rmb_peer.bridges.core.sidecars import meta_key
from rmb_peer.bridges.objects.publisher_db import open_published
from tests.bridges.objects import test_verifying
from tests.bridges.objects.test_verifying import OBJECTS
from tests.bridges.objects.test_what_is_deleted import empty, sync
from tests.support.objects import NETWORK, becomes
from tests.support.s3 import contents, intercept, rejection, response
from tests.support.waiting import until

pytestmark = test_verifying.pytestmark
server = test_verifying.server
pair = test_verifying.pair


@pytest.fixture
def sites(pair):
    """Swap the clients: that of the publisher now lasts for one test, and so do its quirks."""
    a, b = pair
    a.store, b.store = b.store, a.store
    a.server._store = a.store
    return a, b


def is_bucket_list(request):
    return urlsplit(request.url).path in ("", "/")


def deny_dates(store):
    """Return the list to which each denied request is added."""
    denied = []

    def deny(request):
        if not is_bucket_list(request):
            return None
        denied.append(request)
        return rejection(403, "AccessDenied")

    intercept(store, deny)
    return denied


async def next_second():
    """Dates of buckets and objects have whole seconds."""
    now_s = int(time.time())
    await until(lambda: time.time() >= now_s + 1)


async def lose_bucket(store):
    await store._call(lambda s3: s3.delete_bucket(Bucket="out"), "out")  # this server takes its objects with it


async def rebuild(store):
    await next_second()
    await lose_bucket(store)
    await store.make_bucket("out")
    await store.put("out", "a", OBJECTS["a"])


async def expect_kept_until_returned_or_confirmed(a, b):
    """The source has only `a` at first."""
    async with b.following(a, "out", "into") as follower:
        await until(lambda: follower.notes.kept() == 3 and follower.is_complete)
    async with b.following(a, "out", "into") as follower:
        await a.store.put("out", "b", OBJECTS["b"])
        await until(lambda: follower.notes.kept() == 2 and follower.is_complete)
        assert await contents(b.store, "into") == OBJECTS
        await a.store.delete("out", "b")
        await becomes(b.store, "into", {key: OBJECTS[key] for key in ("a", "dir/c", "empty")})
        assert follower.deletions.confirm() == 2
        follower.refresh()
        await becomes(b.store, "into", {"a": b"1"})


@pytest.mark.ci_rows("event")
@pytest.mark.parametrize("finder", ["listing", "event"])
async def test_a_missing_bucket_is_remembered_across_a_restart(sites, finder):
    a, b = sites
    deny_dates(a.store)
    await sync(a, b)
    if finder == "listing":
        await lose_bucket(b.store)
    async with a.publishing("out", poll_s=600) as publisher:
        if finder == "event":
            await until(lambda: publisher.listing(0).is_fresh)
            await lose_bucket(b.store)
            publisher.look(["b"])
        await until(lambda: "no bucket" in publisher.last_error)
    await a.store.make_bucket("out")
    await a.store.put("out", "a", OBJECTS["a"])
    async with a.publishing("out"):
        await expect_kept_until_returned_or_confirmed(a, b)


@pytest.mark.ci_rows("bucket and all data")
@pytest.mark.parametrize("lost", ["bucket", "publisher's data", "bucket and subscriber's data", "bucket and all data"])
async def test_a_loss_while_both_bridges_are_stopped(sites, lost):
    a, b = sites
    await sync(a, b)
    if "bucket" in lost:
        await rebuild(a.store)
    else:  # as when a backup's sidecars are restored first
        for key in OBJECTS.keys() - {"a"}:
            await a.store.delete("out", key)
        await a.store.head("out", meta_key("b"))
    for side, name in ((a, "publisher"), (b, "subscriber")):
        if name in lost or "all" in lost:
            shutil.rmtree(side.folder)
    async with a.publishing("out"):
        await expect_kept_until_returned_or_confirmed(a, b)


async def test_an_event_and_a_waiting_request_pass_on_no_loss(sites):
    a, b = sites
    await sync(a, b)
    async with a.publishing("out", poll_s=600) as publisher:
        await until(lambda: publisher.listing(0).is_fresh)
        bucket = publisher.bucket
        await rebuild(a.store)
        question = ObjectsQuestion(NETWORK, a.author, "out", bucket.incarnation_ns, bucket.last, wait_s=30)
        waiting = asyncio.create_task(a.server.changes(2, question.to_bytes()))
        publisher.look(["b"])
        reply = ObjectsReply.from_bytes(await waiting)
        await until(lambda: not bucket.rebuilds)
        # This is what makes a subscriber of 0.7.0 keep its copies too.
        assert (reply.incarnation_ns, reply.after) == (question.incarnation_ns, 0)
        assert [change.key for change in bucket.changes(NETWORK, a.author, 0, 10)] == ["a"]


@pytest.mark.release
async def test_the_guides_restore_by_a_bridge_in_the_other_direction(sites):
    a, b = sites
    await a.store.put("out", "a", OBJECTS["a"], (("content-type", "image/png"),))
    await sync(a, b, small_sidecars=False)
    await lose_bucket(a.store)
    await a.store.make_bucket("out")
    async with b.publishing("into", read_only=True), a.following(b, "into", "out") as follower:
        await until(lambda: follower.is_complete)
    assert await sync(a, b, small_sidecars=False) == await contents(a.store, "out") == OBJECTS
    assert ("content-type", "image/png") in (await a.store.head("out", "a"))[1]
    await a.store.delete("out", "b")
    assert set(await sync(a, b, small_sidecars=False)) == {"a", "dir/c", "empty"}


@pytest.mark.release
async def test_a_deletion_before_the_loss_reaches_a_subscriber_that_was_offline(sites):
    a, b = sites
    await sync(a, b)
    async with a.publishing("out") as publisher:
        await a.store.delete("out", "b")
        await until(lambda: not publisher.bucket.living(["b"]))
    await rebuild(a.store)
    assert set(await sync(a, b)) == {"a", "dir/c", "empty"}


@pytest.mark.ci_rows("not implemented")
@pytest.mark.parametrize("dates", ["given", "denied", "denied later", "not implemented", "omitted"])
async def test_emptying_a_bucket_is_passed_on(sites, dates, caplog):
    a, b = sites
    denied = deny_dates(a.store) if dates == "denied" else []
    await sync(a, b)
    answers = {
        "denied later": lambda: rejection(403, "AccessDenied"),
        "not implemented": lambda: rejection(501, "NotImplemented"),
        "omitted": lambda: response(200, b"<ListAllMyBucketsResult/>"),
    }
    intercept(a.store, lambda sent: answers[dates]() if dates in answers and is_bucket_list(sent) else None)
    await next_second()
    async with a.publishing("out") as publisher, b.following(a, "out", "into") as follower:
        await empty(a.store)
        await becomes(b.store, "into", {})
        assert not follower.notes.kept()
        assert not publisher.counts["failed"]
    assert len(denied) == (2 if dates == "denied" else 0), "one denial for each start"
    warnings = [text for text in caplog.messages if "creation date" in text]
    assert len(warnings) == {"given": 0, "denied": 2}.get(dates, 1)


@pytest.mark.release
async def test_a_date_that_moves_past_the_objects_is_no_rebuild(sites):
    """AWS moves the date when a policy is edited, and some servers always give the present time."""
    a, b = sites
    await sync(a, b)
    later = b"<Bucket><Name>out</Name><CreationDate>9999-01-01T00:00:00.000Z</CreationDate></Bucket>"
    body = b"<ListAllMyBucketsResult><Buckets>" + later + b"</Buckets></ListAllMyBucketsResult>"
    intercept(a.store, lambda sent: response(200, body) if is_bucket_list(sent) else None)
    await a.store.delete("out", "b")
    assert set(await sync(a, b)) == {"a", "dir/c", "empty"}
    await empty(a.store)
    assert await sync(a, b) == {}


@pytest.mark.release
async def test_a_bucket_that_returns_whole_loses_nothing(sites):
    a, b = sites
    await sync(a, b)
    outage = [True]
    intercept(a.store, lambda sent: rejection(404, "NoSuchBucket") if outage else None)
    async with a.publishing("out") as publisher, b.following(a, "out", "into") as follower:
        await until(lambda: publisher.bucket.rebuilds)
        outage.clear()
        await until(lambda: not publisher.bucket.rebuilds)
        await empty(a.store)
        await becomes(b.store, "into", {})
        assert not follower.notes.kept()


async def go_back(side):
    """Leave only `a` in the bucket, in an older version than the publisher has recorded."""
    with closing(open_published(side.folder)) as database, database.change() as rows:
        rows.execute("UPDATE objects SET etag = 'later', modified_ns = modified_ns + 1000000000 WHERE key = 'a'")
    for key in OBJECTS.keys() - {"a"}:
        await side.store.delete("out", key)


@pytest.mark.release
async def test_an_object_whose_date_goes_back_shows_a_restore(sites):
    a, b = sites
    await sync(a, b)
    await go_back(a)
    async with a.publishing("out"):
        await expect_kept_until_returned_or_confirmed(a, b)


@pytest.mark.release
async def test_a_multipart_upload_with_an_earlier_date_holds_no_deletion(sites):
    a, b = sites
    upload = await a.store.begin_upload("out", "a", ())
    await a.store.complete("out", "a", upload, [await a.store.upload_part("out", "a", upload, 1, b"1")])
    await sync(a, b)
    await go_back(a)
    assert await sync(a, b) == {"a": b"1"}


@pytest.mark.ci_rows("versioned")
@pytest.mark.parametrize("bucket", ["versioned", "denied"])
async def test_a_deleted_version_holds_no_deletion(sites, bucket):
    a, _ = sites
    await a.store.make_bucket(bucket)
    s3 = a.store._connection.client()
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    intercept(a.store, lambda sent: rejection(403, "AccessDenied") if "denied?versioning" in sent.url else None)
    for key in "ab":
        await a.store.put(bucket, key, b"1")
    await next_second()
    version = s3.put_object(Bucket=bucket, Key="a", Body=b"22")["VersionId"]
    async with a.publishing(bucket, read_only=True) as publisher:
        await until(lambda: publisher.bucket.totals() == (2, 3))
    s3.delete_object(Bucket=bucket, Key="a", VersionId=version)
    await a.store.delete(bucket, "b")
    async with a.publishing(bucket, read_only=True) as publisher:
        await until(lambda: publisher.bucket.totals() == (1, 1))
        assert not publisher.bucket.forgotten
