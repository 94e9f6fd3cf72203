"""With `trash-days`, what a subscription deletes or overwrites stays in the target's trash. On a real S3 server."""

from functools import partial

from rmb_peer.bridges.core import trash_keys
from tests.bridges.objects import test_verifying, test_what_is_deleted
from tests.bridges.objects.test_verifying import OBJECTS
from tests.bridges.objects.test_what_is_deleted import empty

pytestmark = test_verifying.pytestmark
server = test_verifying.server
pair = test_verifying.pair
sync = partial(test_what_is_deleted.sync, trash_days=7)


async def names(store):
    return sorted([name async for page in store.pages("into", trash_keys.FOLDER) for name in page])


async def read(store, name):
    return (await store.read_whole("into", name, 2**26))[2]


async def trashed(store):
    """Return the key and content of each entry, the oldest first."""
    return [
        (entry.key or (await read(store, trash_keys.key_file(name))).decode(), await read(store, name))
        for name in await names(store)
        if (entry := trash_keys.parse(name))
    ]


async def test_each_deleted_or_overwritten_version_is_kept(pair):
    a, b = pair
    await sync(a, b)
    assert await trashed(b.store) == []
    await a.store.put("out", "a", b"second")
    await sync(a, b)
    await empty(a.store)
    assert await sync(a, b) == {}
    assert sorted(await trashed(b.store)) == sorted([*OBJECTS.items(), ("a", b"second")])
