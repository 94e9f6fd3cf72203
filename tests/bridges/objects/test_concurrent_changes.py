"""The deletions and local copies of a batch overlap, as far as their order allows. On a real S3 server."""

import asyncio
import threading
from urllib.parse import urlsplit

import pytest

from rmb_peer.bridges.objects import slots
from rmb_peer.bridges.s3.store import CONNECTIONS
from rmb_peer.bridges.s3.trash_keys import PROBE
from tests.bridges.objects import test_verifying
from tests.bridges.objects.test_trash import add_entry, is_entry, names, sync, trashed
from tests.bridges.objects.test_verifying import OBJECTS
from tests.support.s3 import contents, intercept, rejection
from tests.support.waiting import until

pytestmark = test_verifying.pytestmark
server = test_verifying.server
pair = test_verifying.pair


def path(request):
    return urlsplit(request.url).path.removeprefix("/into/")


def is_copy(request):
    return "x-amz-copy-source" in request.headers and not is_entry(request)


def meeting(store, count, is_meant):
    """Hold the requests that are meant until `count` of them are in flight. The barrier breaks if they never are."""
    barrier = threading.Barrier(count, timeout=30)

    def meet(request):
        if is_meant(request):
            barrier.wait()

    intercept(store, meet)
    return barrier


async def add(store, count):
    added = {f"many/{number}": b"content %d" % number for number in range(count)}
    await asyncio.gather(*(store.put("out", *one) for one in added.items()))
    return added


@pytest.mark.release
async def test_deletions_fill_their_slots_and_each_keeps_its_order(pair):
    a, b = pair
    assert slots.DELETIONS + slots.LOCAL_COPIES + slots.EXPIRIES <= CONNECTIONS
    added = await add(a.store, 2 * slots.DELETIONS)
    async with a.publishing("out"), b.following(a, "out", "into", trash_days=7) as follower:
        await until(lambda: follower.is_complete and follower.counts["fetched"] == len(OBJECTS | added))
    await asyncio.gather(*(a.store.delete("out", key) for key in added))
    requests = []
    intercept(b.store, lambda request: requests.append((request.method, path(request))))
    barrier = meeting(b.store, slots.DELETIONS, lambda request: request.method == "DELETE" and path(request) in added)
    assert await sync(a, b) == OBJECTS
    assert not barrier.broken
    first_deletion = next(at for at, (method, key) in enumerate(requests) if method == "DELETE" and key in added)
    written = [key for method, key in requests[:first_deletion] if method == "PUT" and "/many/" in key]
    assert sum(PROBE not in key for key in written) <= slots.DELETIONS
    probe = [("PUT", False), ("GET", False), ("DELETE", False)]
    for key in added:
        own = [(method, name == key) for method, name in requests if name.endswith(key)]
        assert own[-7:] == [("HEAD", True), *probe, ("PUT", False), ("HEAD", False), ("DELETE", True)]
    assert dict(await trashed(b.store)) == added


@pytest.mark.release
async def test_renames_are_copied_together_before_any_is_deleted(pair):
    a, b = pair
    added = await add(a.store, slots.LOCAL_COPIES)
    await sync(a, b)
    renamed = {f"{key}.new": content for key, content in added.items()}
    for key, content in added.items():
        await a.store.put("out", f"{key}.new", content)
        await a.store.delete("out", key)
    requests = []
    barrier = meeting(b.store, len(added), is_copy)
    intercept(b.store, lambda request: requests.append((request.method, path(request))))
    assert await sync(a, b) == OBJECTS | renamed
    assert not barrier.broken
    changes = [method for method, key in requests if key in added | renamed and method in ("PUT", "DELETE")]
    assert changes == ["PUT"] * len(added) + ["DELETE"] * len(added)


@pytest.mark.release
async def test_objects_can_swap_contents_on_a_server_that_ignores_the_condition_of_a_copy(pair):
    a, b = pair
    await sync(a, b)
    swapped = {"a": OBJECTS["b"], "b": OBJECTS["dir/c"], "dir/c": OBJECTS["a"], "new": OBJECTS["a"]}
    for key, content in swapped.items():
        await a.store.put("out", key, content)

    def drop_condition(params, **_):
        params.pop("CopySourceIfMatch")

    b.store._connection.client().meta.events.register("provide-client-params.s3.CopyObject", drop_condition)
    assert await sync(a, b) == OBJECTS | swapped


async def test_a_deletion_that_fails_is_the_only_one_that_is_reported(pair):
    a, b = pair
    await sync(a, b)
    for key in OBJECTS:
        await a.store.delete("out", key)
    denied = ("DELETE", "b")
    intercept(b.store, lambda one: rejection(403, "AccessDenied") if (one.method, path(one)) == denied else None)
    async with a.publishing("out"), b.following(a, "out", "into", trash_days=7) as follower:
        await until(lambda: follower.counts["removed"] == 3 and follower.stuck)
        assert len(follower.stuck) == 1
        assert "into/b" in follower.last_error
    assert await contents(b.store, "into") == {"b": OBJECTS["b"]}
    assert dict(await trashed(b.store)) == OBJECTS


@pytest.mark.release
async def test_entries_expire_together(pair):
    a, b = pair
    for number in range(slots.EXPIRIES):
        await add_entry(b.store, f"old/{number}", 8)
    barrier = meeting(b.store, slots.EXPIRIES, lambda request: request.method == "DELETE" and is_entry(request))
    await sync(a, b)
    assert not barrier.broken
    assert await names(b.store) == []
