"""Published buckets that are read-only, partly published, archived or unreadable, and what subscribers are told."""

import asyncio
import random
import threading
from contextlib import closing
from email.utils import formatdate
from types import SimpleNamespace

import pytest
import pytest_asyncio

from rmb_peer.bridges.core.object_requests import (
    ARCHIVED,
    BytesQuestion,
    Listing,
    ObjectsQuestion,
    ObjectsReply,
    Piece,
    read_bytes_answer,
)
from rmb_peer.bridges.core.sidecars import OUTBOARD, former_key, outboard_key
from rmb_peer.bridges.objects import listings, problems, publisher_db, recent_objects
from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.s3.store import Version
from rmb_peer.protocol.pb import bridge_pb2 as pb
from tests.support.objects import NETWORK, becomes, sides
from tests.support.s3 import intercept, rejection, response, s3_server, s3_store
from tests.support.waiting import NEVER_S, PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def store(tmp_path_factory):
    async with s3_server(tmp_path_factory.mktemp("s3")) as server, s3_store(server) as store:
        store.server, store.buckets = server, (f"source-{number}" for number in range(100))
        yield store


@pytest_asyncio.fixture(loop_scope="module")
async def pair(store, tmp_path):
    """A publisher with a client of its own, whose requests go through its `rule`, and a subscriber."""
    async with s3_store(store.server) as own, sides([own, store], tmp_path) as made:
        for side in made:
            side.bucket, side.rule = next(store.buckets), lambda _: None
            await store.make_bucket(side.bucket)
        intercept(own, lambda request: made[0].rule(request))
        yield made


def noise(size):
    return random.Random(size).randbytes(size)


async def ask(side, **fields):
    """The response to a subscriber, and the keys in it with whether they exist."""
    question = ObjectsQuestion(NETWORK, side.author, side.bucket, **fields)
    reply = ObjectsReply.from_bytes(await side.server.changes(2, question.to_bytes()))
    return reply, {change.key: not change.is_gone for change, _ in reply.verified(question)}


async def next_reply(side, reply, **fields):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("rmb_peer.bridges.core.object_requests.WAIT_S_MAX", NEVER_S)
        asking = ask(side, incarnation_ns=reply.incarnation_ns, after=reply.through, wait_s=NEVER_S, **fields)
        return await asyncio.wait_for(asking, PATIENCE_S)


async def piece(side, root):
    question = BytesQuestion(NETWORK, side.author, side.bucket, [Piece(root, 0, 1)])
    return read_bytes_answer(await side.server.contents(2, question.to_bytes()))[0]


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("is_configured", [True, False])
async def test_a_read_only_source(store, pair, is_configured):
    a, b = pair
    writes = []

    def deny_writes(request):
        if request.method in ("GET", "HEAD"):
            return None
        writes.append(request.url)
        return rejection(403, "AccessDenied")

    a.rule = deny_writes
    objects = {"small": b"1", "medium": noise(400_000), "large": noise(2 << 20)}
    for key, content in objects.items():
        await store.put(a.bucket, key, content)
    async with a.publishing(a.bucket, read_only=is_configured) as publisher:
        await until(lambda: publisher.bucket.is_whole)
    async with a.publishing(a.bucket, read_only=is_configured) as publisher, b.following(a, a.bucket, b.bucket):
        await becomes(store, b.bucket, objects)
        assert (publisher.last_error, publisher.counts["hashed"], publisher.details()["read_only"]) == ("", 0, True)
        (tree,) = a.folder.glob("hashing/trees/*/*")
        await store.delete(a.bucket, "large")
        await until(lambda: not tree.exists())
    assert bool(writes) != is_configured


@pytest.mark.ci_rows("XMinioAdminBucketQuotaExceeded-True")
@pytest.mark.parametrize(("code", "is_full"), [("XMinioAdminBucketQuotaExceeded", True), ("Other", False)])
async def test_a_source_that_fails_every_write_still_publishes(store, pair, code, is_full):
    a, b = pair
    a.rule = lambda request: rejection(400, code) if request.method == "PUT" else None
    objects = {"small": noise(20_000), "medium": noise(400_000), "large": noise(2 << 20)}
    for key, content in objects.items():
        await store.put(a.bucket, key, content)
    async with a.publishing(a.bucket) as publisher, b.following(a, a.bucket, b.bucket):
        await becomes(store, b.bucket, objects)
        await until(lambda: bool(publisher.last_error) != is_full)
        assert publisher.details()["read_only"] == is_full


async def test_a_long_file_name(store, pair):
    """Its tree gets a short name, and is still found where older bridges stored it."""
    a, b = pair
    key, content = "d/" + "n" * 250, noise(2 << 20)
    assert len(outboard_key(key)) < 100
    await store.put(a.bucket, key, content)
    async with a.publishing(a.bucket) as publisher:
        await until(lambda: publisher.bucket.is_whole)
        tree = (await store.read_whole(a.bucket, outboard_key(key), 1 << 20))[2]
        await store.delete(a.bucket, outboard_key(key))
        old = response(206, tree, {"Content-Length": str(len(tree))})
        a.rule = lambda request: old if request.url.endswith(former_key(key, OUTBOARD)) else None
        async with b.following(a, a.bucket, b.bucket):
            await becomes(store, b.bucket, {key: content})
        assert publisher.counts["hashed"] == 1


async def test_a_narrower_selection_withdraws_objects_before_any_response(store, pair):
    a, _ = pair
    for key in ("in/a", "in/b.tmp", "out"):
        await store.put(a.bucket, key, key.encode())
    async with a.publishing(a.bucket) as publisher:
        await until(lambda: publisher.bucket.is_whole)
        root = next(one.root for one in publisher.bucket.changes(NETWORK, a.author, 0, 9) if one.key == "out")
    async with a.publishing(a.bucket, prefix="in/", exclude=("*.tmp",)) as publisher:
        assert isinstance(await piece(a, root), str)
        publisher.look(["out"])
        await until(lambda: publisher.details()["excluded"] == 1 and publisher.listing(0).is_fresh)
        assert (await ask(a))[1] == {"in/a": True, "in/b.tmp": False, "out": False}
    async with a.publishing(a.bucket) as publisher:
        await until(lambda: publisher.bucket.totals()[0] == 3)


async def test_an_archived_object_is_left_alone_until_it_is_restored(store, pair, monkeypatch):
    a, _ = pair
    reads = []

    def archive(request):
        if request.method == "GET" and request.url.endswith("/old"):
            reads.append(request)
            return rejection(403, "InvalidObjectState")
        return None

    a.rule = archive
    await store.put(a.bucket, "old", noise(2 << 20))
    await store.put(a.bucket, "new", b"1")
    async with a.publishing(a.bucket) as publisher:
        await until(lambda: publisher.listing().is_complete)
        reads.clear()
        for _ in range(3):
            await until(lambda last=publisher.listings.settled_s: publisher.listings.settled_s > last)
        reply, keys = await ask(a)
        assert (reads, keys, publisher.last_error) == ([], {"new": True}, "")
        assert (reply.listing.archived, reply.listing.problems[0].key, reply.listing.trouble) == (1, "old", "")
        assert not reply.is_whole, "a subscriber would delete its copy of the archived object"
        monkeypatch.setattr(problems, "ARCHIVED_RETRY_S", 0)
        publisher.look(["old"])
        await until(lambda: reads)
        a.rule = lambda _: None
        await until(lambda: publisher.bucket.is_whole and not publisher.listing().archived)
        a.rule = archive
        assert await piece(a, publisher.bucket.changes(NETWORK, a.author, 1, 1)[0].root) == ARCHIVED
        assert publisher.details()["archived"] == 1


@pytest.mark.parametrize("fault", [(403, "AccessDenied"), (412, "PreconditionFailed")])
async def test_an_unreadable_object_is_reported_until_it_is_deleted(store, pair, fault):
    a, _ = pair
    a.rule = lambda request: rejection(*fault) if request.method == "GET" and request.url.endswith("/bad") else None
    for key in ("good", "bad"):
        await store.put(a.bucket, key, b"1")
    async with a.publishing(a.bucket) as publisher:
        await until(lambda: publisher.listing(0).is_fresh)
        reply, _ = await ask(a)
        assert "1 of its objects, such as bad" in reply.listing.trouble
        assert not reply.listing.is_complete
        assert publisher.last_error
        assert [(one["key"], one["state"]) for one in publisher.details()["problems"]] == [("bad", "stuck")]
        await store.delete(a.bucket, "bad")
        await until(lambda: publisher.bucket.is_whole and not publisher.last_error)


@pytest.mark.ci_rows("proxy")
@pytest.mark.parametrize(
    "listing",
    [lambda: rejection(404, "NoSuchBucket"), lambda: response(404), lambda: response(200, b"<html/>"), lambda: None],
    ids=["lost bucket", "proxy", "maintenance page", "still listed"],
)
async def test_only_a_listing_proves_a_deletion(store, pair, listing):
    a, _ = pair
    for key in ("k", "k2"):
        await store.put(a.bucket, key, b"1")
    async with a.publishing(a.bucket, poll_s=3600) as publisher:
        await until(lambda: publisher.bucket.is_whole)
        a.rule = lambda request: listing() if "list-type" in request.url else response(404)
        publisher.look(["k"])
        await until(lambda: publisher.listing().unreadable or publisher.bucket.last > 2)
        assert (await ask(a))[1] == {"k": True, "k2": True}
        a.rule = lambda _: None
        await until(lambda: not publisher.bucket.rebuilds)
        await store.delete(a.bucket, "k")
        publisher.look(["k"])
        await until(lambda: publisher.bucket.last > 2)
        assert ((await ask(a))[1], publisher.listing().unreadable) == ({"k": False, "k2": True}, 0)


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("is_restarted", [False, True])
async def test_metadata_that_changes_in_the_second_of_the_upload(store, pair, monkeypatch, is_restarted):
    monkeypatch.setattr(recent_objects, "WAIT_S", NEVER_S if is_restarted else 0)
    a, _ = pair
    etag = await store.put(a.bucket, "k", b"1")
    date = formatdate((await store.head(a.bucket, "k"))[0].modified_ns / 1e9, usegmt=True)
    headers = {"ETag": f'"{etag}"', "Last-Modified": date, "Date": date, "Content-Length": "1"}
    types = iter(["text/plain"])

    def within_one_second(request):
        if request.url.endswith("/k"):
            body = b"1" if request.method == "GET" else b""
            return response(200, body, {**headers, "Content-Type": next(types, "application/octet-stream")})
        return None

    a.rule = within_one_second
    if is_restarted:
        async with a.publishing(a.bucket, poll_s=3600) as publisher:
            await until(lambda: publisher.bucket.is_whole)
        monkeypatch.setattr(recent_objects, "WAIT_S", 0)
    async with a.publishing(a.bucket, poll_s=3600) as publisher:
        await until(lambda: publisher.bucket.last == 2 and not publisher.bucket.recent(0, 2, 1))
        (change,) = publisher.bucket.changes(NETWORK, a.author, 0, 9)
        assert change.headers == (("content-type", "application/octet-stream"),)


@pytest.mark.ci_rows("True")
@pytest.mark.parametrize("has_events", [False, True])
async def test_a_new_key_is_announced_first_and_all_deletions_together(store, pair, monkeypatch, has_events):
    monkeypatch.setattr(listings, "REQUESTED_PAUSE_S", 0)
    a, _ = pair
    released = threading.Event()

    def hang(request):
        if request.method == "GET" and request.url.endswith("/new"):
            released.wait(60)

    a.rule = hang
    for key in ("old", "other"):
        await store.put(a.bucket, key, key.encode())
    async with a.publishing(a.bucket, poll_s=3600) as publisher:
        await until(lambda: publisher.bucket.is_whole)
        await store.put(a.bucket, "new", b"of another size")
        for key in ("old", "other"):
            await store.delete(a.bucket, key)
        if has_events:
            publisher.look(["old", "other", "new"])
        else:
            publisher.listings.request(publisher.listings.began_s + 1e-6)
        await until(lambda: publisher.bucket.last > 2 or len(publisher._missing.keys) == 2)
        released.set()
        await until(lambda: publisher.bucket.last == 5)
        changes = list((await ask(a))[1].items())
        assert changes[0] == ("new", True)
        assert sorted(changes[1:]) == [("old", False), ("other", False)]


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("is_full", [False, True])
async def test_a_renamed_object_is_copied_before_it_is_deleted_unless_that_fails(store, pair, is_full, monkeypatch):
    monkeypatch.setattr("rmb_peer.bridges.core.standstills.PATIENCE_S", 0)
    b, a = pair
    content = noise(300_000)
    await store.put(a.bucket, "old", content)
    async with a.publishing(a.bucket) as publisher:
        async with b.following(a, a.bucket, b.bucket) as follower:
            await until(lambda: follower.is_complete and follower.notes.totals().held)
        await store.put(a.bucket, "new", content)
        await until(lambda: publisher.bucket.last == 2)
        await store.delete(a.bucket, "old")
        await until(lambda: publisher.bucket.last == 3)
        writes = []

        def record(request):
            if request.method in ("PUT", "DELETE") and request.url.endswith(("/old", "/new")):
                writes.append(request.method)
                return rejection(507, "StorageFull") if is_full and "DELETE" not in writes else None
            return None

        b.rule = record
        a.sent_bytes = 0
        async with b.following(a, a.bucket, b.bucket):
            await becomes(store, b.bucket, {"new": content})
        assert is_full or (writes, a.sent_bytes) == (["PUT", "DELETE"], 0)


async def test_a_held_request_learns_that_listing_fails_and_recovers(store, pair):
    a, _ = pair
    await store.put(a.bucket, "k", b"1")
    async with a.publishing(a.bucket) as publisher:
        await until(lambda: publisher.bucket.is_whole)
        reply, _ = await ask(a)
        a.rule = lambda _: rejection(403, "InvalidAccessKeyId")
        reply, _ = await next_reply(a, reply, seen_revision=reply.listing.revision)
        assert "InvalidAccessKeyId" in reply.listing.trouble
        a.rule = lambda _: None
        reply, _ = await next_reply(a, reply, seen_revision=reply.listing.revision)
        assert not reply.listing.trouble


async def test_a_requested_listing_is_fresh_only_with_what_it_found(store, pair, monkeypatch):
    monkeypatch.setattr(listings, "REQUESTED_PAUSE_S", 0)
    a, _ = pair
    async with a.publishing(a.bucket, poll_s=3600) as publisher:
        await until(lambda: publisher.bucket.is_whole)
        await store.put(a.bucket, "late", noise(2 << 20))
        since_s = publisher.listings.began_s + 1e-6
        reply, keys = await ask(a, listed_within_s=0.001)
        assert not reply.listing.is_fresh
        await until(lambda: publisher.listing(since_s).is_fresh)
        reply, keys = await next_reply(a, reply, listed_within_s=3600)
        assert (reply.listing.is_fresh, keys) == (True, {"late": True})
        reply, _ = await next_reply(a, reply, listed_within_s=0.001)
        assert reply.listing.is_fresh


async def test_requests_cannot_shorten_the_pause_below_its_minimum(monkeypatch):
    monkeypatch.setattr(listings, "REQUESTED_PAUSE_S", 3600)
    schedule = listings.Listings(3600, print)
    schedule.request(0)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(schedule.pause(), 0.05)


async def test_a_stalled_page_does_not_prolong_the_pause(monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(listings, "time", clock)
    monkeypatch.setattr(listings, "PAGE_S_MAX", 0.001)
    schedule = listings.Listings(0, print)
    with schedule.page():
        clock.monotonic = lambda: 3600
    await until(asyncio.create_task(schedule.pause()).done)


async def test_a_stalled_listing_is_an_error_until_it_gets_further(monkeypatch):
    monkeypatch.setattr(listings, "STALLED_S", 0)
    schedule = listings.Listings(1, lambda _: None)
    with schedule.page():
        await until(lambda: "not responded" in schedule.error)
    assert not schedule.error
    schedule.fail("the second page is rejected")
    schedule.begin()
    for expected in ("the second page is rejected", ""):
        with schedule.page():
            pass
        assert schedule.error == expected


@pytest.mark.parametrize("size", [1, 2_000_000])
async def test_a_hanging_read_is_shown_until_it_returns(store, pair, monkeypatch, size):
    monkeypatch.setattr(listings, "STALLED_S", 0.2)
    a, released = pair[0], threading.Event()
    await store.put(a.bucket, "k", noise(size))

    def hang(request):
        if request.method == "GET" and request.url.endswith("/k"):
            released.wait(60)

    a.rule = hang
    async with a.publishing(a.bucket, poll_s=3600) as publisher:
        try:
            await until(lambda: any("not responded" in one["reason"] for one in publisher.details()["problems"]))
            assert publisher.last_error
        finally:
            released.set()
        await until(lambda: publisher.bucket.is_whole and not publisher.last_error)


async def test_a_rounded_time_is_no_change(store, pair):
    a, _ = pair
    etag = await store.put(a.bucket, "k", b"1")
    headers = {"ETag": f'"{etag}"', "Last-Modified": "Tue, 01 Dec 2020 00:00:00 GMT", "Content-Length": "1"}
    headers["Date"] = "Wed, 02 Dec 2020 00:00:00 GMT"
    a.rule = lambda request: response(200, b"1", headers) if request.url.endswith("/k") else None
    async with a.publishing(a.bucket, poll_s=3600) as publisher:
        await until(lambda: publisher.bucket.is_whole)
        assert [publisher.bucket.compare(page)[0] async for page in store.pages(a.bucket, "k")] == [[]]


async def test_an_untrusted_listing_is_cut_to_its_limits():
    problem = pb.ObjectsListing.Problem(key="k" * 5000, reason="\x1b[2J\n")
    listing = Listing.from_message(pb.ObjectsListing(error="e" * 5000, problems=[problem] * 100))
    assert (len(listing.error), len(listing.problems), listing.age_s) == (400, 20, None)
    assert (len(listing.problems[0].key), listing.problems[0].reason) == (1024, "?[2J?")


@pytest.mark.release
async def test_headers_that_an_older_version_misread_are_read_again(tmp_path):
    version = Version("e", 1, 1)
    with closing(Database(tmp_path / publisher_db.FILE, publisher_db.MIGRATIONS[:2], "FULL")) as old:
        names = ("Köln".encode().decode("latin-1"), "Bonn")
        objects = [publisher_db.HashedObject(name, version, b"r" * 32, (("x-amz-meta-city", name),)) for name in names]
        publisher_db.PublishedBucket(old, "b").note(objects)
    with closing(publisher_db.open_published(tmp_path)) as new:
        assert publisher_db.PublishedBucket(new, "b").compare(dict.fromkeys(names, version))[0] == [names[0]]
