"""With `trash-days`, what a subscription deletes or overwrites stays in the target's trash. On a real S3 server."""

import random
import re
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from rmb_peer.bridges.configuration.bucket_settings import DeleteLimit
from rmb_peer.bridges.core import parts
from rmb_peer.bridges.objects import trash_copies
from rmb_peer.bridges.objects.status import of_follower
from rmb_peer.bridges.s3 import trash_keys
from rmb_peer.bridges.s3.headers import TAGS
from rmb_peer.commands.bridge.buckets import print_buckets
from tests.bridges.objects import test_verifying, test_what_is_deleted
from tests.bridges.objects.test_verifying import NEW, OBJECTS
from tests.bridges.objects.test_what_is_deleted import empty
from tests.support.s3 import contents, intercept, rejection, response
from tests.support.waiting import until

pytestmark = test_verifying.pytestmark
server = test_verifying.server
pair = test_verifying.pair
sync = partial(test_what_is_deleted.sync, trash_days=7)


def is_entry(request):
    return trash_keys.FOLDER in request.url and trash_keys.PROBE not in request.url


async def names(store):
    return sorted(
        [name async for page in store.pages("into", trash_keys.FOLDER) for name in page if trash_keys.PROBE not in name]
    )


async def read(store, name):
    return (await store.read_whole("into", name, 2**26))[2]


async def trashed(store):
    """Return the key and content of each entry, the oldest first."""
    return [
        (entry.key or (await read(store, trash_keys.key_file(name))).decode(), await read(store, name))
        for name in await names(store)
        if (entry := trash_keys.parse(name))
    ]


@pytest.mark.release
async def test_each_deleted_or_overwritten_version_is_kept(pair):
    a, b = pair
    await sync(a, b)
    assert await trashed(b.store) == []
    await a.store.put("out", "a", b"second")
    await sync(a, b)
    await empty(a.store)
    assert await sync(a, b) == {}
    assert sorted(await trashed(b.store)) == sorted([*OBJECTS.items(), ("a", b"second")])
    assert [content for key, content in await trashed(b.store) if key == "a"] == [b"1", b"second"]


@pytest.mark.parametrize("overwrite", [True, False])
@pytest.mark.parametrize("size", [1, parts.SMALL_BYTES + 1, parts.PART_BYTES + 1])
async def test_an_entry_keeps_headers_tags_and_times(pair, monkeypatch, size, overwrite):
    """Each size has its own way to overwrite. The largest is also copied in parts."""
    a, b = pair
    monkeypatch.setattr(trash_copies, "COPY_BYTES_MAX", parts.PART_BYTES)
    old = random.Random(1).randbytes(size)
    headers = (("content-type", "text/csv"), ("x-amz-meta-owner", "me"), (TAGS, "kind=old"))
    await a.store.put("out", "big", old, headers[:2])
    await sync(a, b, overwrite=overwrite)
    tags = {"TagSet": [{"Key": "kind", "Value": "old"}]}
    await b.store._call(lambda s3: s3.put_object_tagging(Bucket="into", Key="big", Tagging=tags), "into")
    version, _ = await b.store.head("into", "big")
    began = datetime.now(UTC)
    await a.store.put("out", "big", bytes(size + 1))
    assert (await sync(a, b, overwrite=overwrite))["big"] == bytes(size + 1)
    (name,) = await names(b.store)
    entry = trash_keys.parse(name)
    assert (entry.key, entry.written.timestamp()) == ("big", version.modified_ns // 10**9)
    assert began < entry.left < datetime.now(UTC)
    assert (await b.store.head("into", name, tags=True))[1] == headers
    assert await read(b.store, name) == old


async def test_an_overwrite_by_a_local_copy_and_another_writers_object_are_kept(pair):
    a, b = pair
    await b.store.put("into", "a", b"foreign")
    await sync(a, b)
    await a.store.put("out", "a", OBJECTS["b"])
    await sync(a, b)
    assert await trashed(b.store) == [("a", b"foreign"), ("a", b"1")]


async def test_keys_that_fit_no_name_are_kept(pair):
    a, b = pair
    unusual = {"/".join(["k" * 199] * 5): b"long", "folder/": b""}
    for key, content in unusual.items():
        await a.store.put("out", key, content)
    await sync(a, b)
    for key in unusual:
        await a.store.delete("out", key)
    assert await sync(a, b) == OBJECTS
    assert dict(await trashed(b.store)) == unusual


async def test_a_full_target_keeps_its_objects_and_its_trash(pair):
    a, b = pair
    await sync(a, b)
    await a.store.delete("out", "dir/c")
    before = await sync(a, b)
    is_full = True

    def reject_entries(request):
        if is_full and request.method == "PUT" and is_entry(request):
            return rejection(400, "XMinioAdminBucketQuotaExceeded", "Bucket quota exceeded")
        return None

    intercept(b.store, reject_entries)
    await a.store.delete("out", "a")
    async with a.publishing("out"), b.following(a, "out", "into", trash_days=7) as follower:
        await until(lambda: "cannot be copied into the trash" in follower.last_error)
        assert "wait for the downloads" not in follower.last_error
        await a.store.put("out", "b", b"new")
        await until(lambda: len(follower.stuck) == 2)
        assert "quota exceeded" in follower.last_error
        assert await contents(b.store, "into") == before
        assert await trashed(b.store) == [("dir/c", b"333")]
        is_full = False
        await until(lambda: follower.is_complete)
    assert dict(await trashed(b.store)) == {"a": b"1", "b": b"22", "dir/c": b"333"}


@pytest.mark.parametrize(("denied", "most"), [("/into/a", 1), ("/a", 2)], ids=["object", "entries too"])
async def test_retries_and_restarts_pile_up_no_entries(pair, denied, most):
    a, b = pair
    await sync(a, b)
    await a.store.delete("out", "a")
    is_denied = True

    def deny_deletions(request):
        is_affected = is_denied and request.method == "DELETE" and request.url.endswith(denied)
        return rejection(403, "AccessDenied") if is_affected else None

    intercept(b.store, deny_deletions)
    async with a.publishing("out"):
        for _ in range(3):
            async with b.following(a, "out", "into", trash_days=7) as follower:
                await until(lambda: "denied" in follower.last_error)
            assert 1 <= len(await names(b.store)) <= most
    is_denied = False
    allowed = datetime.now(UTC)
    await sync(a, b)
    (name,) = await names(b.store)
    assert trash_keys.parse(name).left > allowed


async def test_held_deletions_reach_the_trash_once_confirmed(pair, capsys):
    a, b = pair
    await sync(a, b)
    await empty(a.store)
    async with a.publishing("out"), b.following(a, "out", "into", trash_days=7, max_delete=DeleteLimit(1)) as follower:
        await until(lambda: follower.deletions.held == 4 and follower.is_settled)
        assert await trashed(b.store) == []
        print_buckets({"published": [], "subscribed": [of_follower("twin 1", follower)]})
        assert re.search(r" 4 \(6 B\), 100 %, 4 deletions held.* 4 to delete ", capsys.readouterr().out)
        follower.deletions.confirm()
        follower.refresh()
        await until(lambda: follower.counts["removed"] == 4)
        print_buckets({"published": [], "subscribed": [of_follower("twin 1", follower)]})
    assert dict(await trashed(b.store)) == OBJECTS
    assert "4 (6 B) in the trash" in capsys.readouterr().out


async def test_a_source_that_gets_its_objects_back_adds_entries_only_for_changes(pair):
    a, b = pair
    objects = OBJECTS | {"large": bytes(parts.SMALL_BYTES + 1)}
    await a.store.put("out", "large", objects["large"])
    await sync(a, b)
    for key in objects:
        await a.store.delete("out", key)
    async with a.publishing("out"), b.following(a, "out", "into", trash_days=7, max_delete=DeleteLimit(1)) as follower:
        await until(lambda: follower.deletions.held == len(objects))
    await b.store.put("into", "b", b"xx")
    for key, content in objects.items():
        await a.store.put("out", key, content, (NEW,) if key == "a" else ())
    assert await sync(a, b, max_delete=DeleteLimit(1)) == objects
    assert sorted(await trashed(b.store)) == [("a", b"1"), ("b", b"xx")]
    assert NEW in (await b.store.head("into", "a"))[1]


async def add_entry(store, key, days):
    left = datetime.now(UTC) - timedelta(days=days)
    name = trash_keys.name(key, left, left)
    made = {name: b"12345"} | ({key_file: key.encode()} if (key_file := trash_keys.key_file(name)) else {})
    for one, content in made.items():
        await store.put("into", one, content)
    return list(made)


async def test_only_old_entries_below_the_prefix_expire(pair):
    a, b = pair
    staying = [f"{trash_keys.FOLDER}1999/note"]
    await b.store.put("into", staying[0], b"no entry")
    for key in ("own/a", "own/dir/"):
        await add_entry(b.store, key, 7.01)
        staying += await add_entry(b.store, key, 6.99)
        staying += await add_entry(b.store, f"other/{key}", 100)
    before = await names(b.store)
    async with a.publishing("out"), b.following(a, "out", "into", prefix="own/", trash_days=0) as follower:
        await until(lambda: follower.is_complete and follower.trash.size == (4, 20))
    assert await names(b.store) == before
    async with a.publishing("out"), b.following(a, "out", "into", prefix="own/", trash_days=7) as follower:
        await until(lambda: follower.is_complete)
        assert follower.trash.size == (2, 10)
    assert await names(b.store) == sorted(staying)


async def test_an_entry_that_cannot_expire_is_reported_and_keeps_no_other(pair):
    a, b = pair
    locked = await add_entry(b.store, "locked", 9)
    await add_entry(b.store, "free", 8)
    intercept(b.store, lambda request: rejection(403, "AccessDenied") if request.url.endswith("/locked") else None)
    async with a.publishing("out"), b.following(a, "out", "into", trash_days=7) as follower:
        await until(lambda: "cannot clean up the trash: S3 denied" in follower.last_error)
    assert await names(b.store) == locked


@pytest.mark.ci_rows("x-amz-copy-source-1")
@pytest.mark.parametrize("size", [1, parts.PART_BYTES + 1])
@pytest.mark.parametrize("header", ["x-amz-tagging-directive", "x-amz-copy-source"])
async def test_a_server_without_tags_or_copies_gets_its_trash(pair, header, size):
    a, b = pair
    old = random.Random(1).randbytes(size)
    await a.store.put("out", "big", old, (("content-type", "text/csv"),))
    await sync(a, b)
    intercept(b.store, lambda request: rejection(501, "NotImplemented") if header in request.headers else None)
    await a.store.delete("out", "big")
    assert await sync(a, b) == OBJECTS
    assert await trashed(b.store) == [("big", old)]
    assert (await b.store.head("into", *await names(b.store)))[1] == (("content-type", "text/csv"),)


@pytest.mark.release
async def test_an_object_without_a_length_is_kept_whole(pair):
    a, b = pair
    await sync(a, b)

    def omit_length(parsed, **_):
        parsed.pop("ContentLength", None)

    b.store._connection.client().meta.events.register("after-call.s3.HeadObject", omit_length)
    await a.store.delete("out", "b")
    await sync(a, b)
    assert await trashed(b.store) == [("b", b"22")]


@pytest.mark.release
async def test_an_object_stays_if_its_entry_has_another_size(pair):
    a, b = pair
    await sync(a, b)
    empty_object = {"Content-Length": "0", "Last-Modified": "Sun, 01 Mar 2026 08:00:00 GMT"}
    intercept(
        b.store,
        lambda request: response(200, b"", empty_object) if request.method == "HEAD" and is_entry(request) else None,
    )
    await a.store.delete("out", "b")
    async with a.publishing("out"), b.following(a, "out", "into", trash_days=7) as follower:
        await until(lambda: "has stored 0 of 2 bytes" in follower.last_error)
    assert await contents(b.store, "into") == OBJECTS


async def test_the_trash_is_not_published(pair):
    _, b = pair
    await add_entry(b.store, "secret", 0)
    await b.store.put("into", "public", b"1")
    async with b.publishing("into") as publisher:
        await until(lambda: publisher.listing(0).is_fresh and not publisher.bucket.without_sidecar(0, 1))
        assert publisher.bucket.totals() == (1, 1)
