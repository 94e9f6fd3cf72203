"""Objects from one cluster to another, on a real S3 server: byte for byte, or not at all."""

import asyncio
import random

import pytest
import pytest_asyncio

from rmb_peer.bridges.core import fetch_window, parts
from rmb_peer.bridges.core.object_requests import bytes_answer, read_bytes_answer
from rmb_peer.bridges.core.sidecars import meta_key, outboard_key
from rmb_peer.bridges.objects import multipart_fetch
from rmb_peer.bridges.objects.multipart_fetch import LargeFetch
from rmb_peer.bridges.s3.store import StoreError
from tests.support.objects import becomes, sides
from tests.support.s3 import contents, s3_server, s3_store
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

HEADERS = (("content-type", "text/csv"), ("x-amz-meta-plant", "north"))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server(tmp_path_factory):
    async with s3_server(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest_asyncio.fixture(loop_scope="module")
async def pair(server, tmp_path, request):
    """Two sides, and the names of a bucket at each."""
    name = f"b{abs(hash(request.node.name)) % 10**9}"
    async with s3_store(server, f"{name}-out", f"{name}-in") as store, sides([store, store], tmp_path) as made:
        yield *made, f"{name}-out", f"{name}-in"


async def same(store, here, there):
    return await contents(store, here) == await contents(store, there)


SIZES = [0, 1, 1023, 1024, 1025, 16_383, 16_384, 16_385, 262_144, 262_145, 5 << 20, 16_777_215, 16_777_216, 16_777_217]


@pytest.mark.release
async def test_every_size_arrives_whole(pair):
    """At each boundary of chunks, groups, pieces and parts; some before the start, some after."""
    author, reader, out, into = pair
    for number, size in enumerate(SIZES[:7]):
        await author.store.put(out, f"before {number}", random.Random(size).randbytes(size), HEADERS)
    async with author.publishing(out), reader.following(author, out, into) as follower:
        for number, size in enumerate(SIZES[7:]):
            await author.store.put(out, f"after {number}", random.Random(size).randbytes(size), HEADERS)
        await until(lambda: follower.notes.totals().held == len(SIZES))
        assert await same(author.store, out, into)
        for key in ("before 5", "after 6"):
            assert (await reader.store.head(into, key))[1] == HEADERS
        await until(lambda: follower.is_complete)
        there = await author.store.read_whole(out, outboard_key("after 6"), 1 << 20)
        here = await reader.store.read_whole(into, outboard_key("after 6"), 1 << 20)
        assert here[2] == there[2] and len(here[2]) == 64 * 1024
        assert b'"complete": true' in (await reader.store.read_whole(into, meta_key("after 6"), 4096))[2]


LARGE = 64 << 20


@pytest.mark.release
async def test_a_killed_subscriber_goes_on_where_it_was(pair, monkeypatch):
    """At 10, 50 and 99 %: little crosses twice, nothing is visible before its time, nothing is left over."""
    monkeypatch.setattr(parts, "PART_BYTES", 5 << 20)
    monkeypatch.setattr(fetch_window, "WINDOW_BYTES_MAX", 3 << 20)
    author, reader, out, into = pair
    content = random.Random(7).randbytes(LARGE)
    await author.store.put(out, "large", content)
    complete = reader.store.complete
    monkeypatch.setattr(reader.store, "complete", lambda *_: asyncio.Event().wait())  # or it may be faster than we
    async with author.publishing(out):
        for part in (0.1, 0.5, 0.99):
            async with reader.following(author, out, into) as follower:
                await until(lambda: follower.large and follower.large[1].done_bytes >= part * LARGE)  # noqa: B023
                assert await contents(reader.store, into) == {}
        monkeypatch.setattr(reader.store, "complete", complete)
        multipart_fetch.remove_leftovers(reader.folder / "fetching", lambda row: row == 1)
        assert any((reader.folder / "fetching").iterdir())  # an unfinished download keeps its hash tree
        async with reader.following(author, out, into) as follower:
            await until(lambda: follower.notes.totals().held == 1)
        assert await contents(reader.store, into) == {"large": content}
        lost = multipart_fetch.PARTS_UNDER_WAY * (5 << 20) + fetch_window.WINDOW_BYTES_MAX  # at most, at each kill
        assert author.sent_bytes < 1.01 * LARGE + 3 * lost
        assert await reader.store.uploads(into, "large") == []
        assert list((reader.folder / "fetching").iterdir()) == []


@pytest.mark.parametrize("size_bytes", [2 << 20, 6 << 20], ids=["one part", "two parts"])
async def test_a_kill_between_the_last_part_and_its_note(pair, monkeypatch, size_bytes):
    """The object is there and nobody knows: it is recognised by its hash, and not fetched again."""
    monkeypatch.setattr(parts, "PART_BYTES", 5 << 20)
    author, reader, out, into = pair
    await author.store.put(out, "k", random.Random(8).randbytes(size_bytes))
    run, is_stored = LargeFetch.run, asyncio.Event()

    async def run_and_die(self):
        await run(self)
        is_stored.set()
        await asyncio.Event().wait()

    async with author.publishing(out):
        monkeypatch.setattr(LargeFetch, "run", run_and_die)
        async with reader.following(author, out, into):
            await is_stored.wait()
        monkeypatch.setattr(LargeFetch, "run", run)
        sent = author.sent_bytes
        async with reader.following(author, out, into) as follower:
            await until(lambda: follower.notes.totals().held == 1)
            await until(lambda: not any((reader.folder / "fetching").iterdir()))
        assert author.sent_bytes == sent
        assert await same(author.store, out, into)


async def test_wrong_bytes_are_never_stored(pair, server, tmp_path):
    """Bits that flip on the way are found, and another holder is asked."""
    author, reader, out, into = pair
    await author.store.put(out, "k", random.Random(9).randbytes(9 << 20))
    await author.store.put(out, "small", b"right")

    def flipped(answer):
        pieces = read_bytes_answer(answer)
        return bytes_answer([bytes([one[0] ^ 1]) + one[1:] for one in pieces])

    async with (
        author.publishing(out),
        s3_store(server) as store,
        sides([store] * 3, tmp_path / "more") as (_, _, third),
    ):
        third.sides = author.sides = reader.sides = {1: author, 2: reader, 3: third}
        await store.make_bucket(f"{into}-3")
        async with third.following(author, out, f"{into}-3", readers=None) as good:
            await until(lambda: good.notes.totals().held == 2)
            author.spoil = flipped
            async with reader.following(author, out, into, also=(3,)) as follower:
                await until(lambda: follower.notes.totals().held == 2)
                assert follower.sources.wrong[1] > 0
                assert follower.sources.wrong[3] == 0
    assert await same(author.store, out, into)


@pytest.mark.release
async def test_an_author_who_goes_away_is_replaced_by_a_holder(pair, server, tmp_path):
    """Half way through."""
    author, reader, out, into = pair
    await author.store.put(out, "k", random.Random(10).randbytes(40 << 20))
    async with (
        author.publishing(out),
        s3_store(server) as store,
        sides([store] * 3, tmp_path / "more") as (_, _, third),
    ):
        third.sides = author.sides = reader.sides = {1: author, 2: reader, 3: third}
        await store.make_bucket(f"{into}-3")
        async with third.following(author, out, f"{into}-3", readers=frozenset({2})) as good:
            await until(lambda: good.notes.totals().held == 1)
            async with reader.following(author, out, into, also=(3,)) as follower:
                await until(lambda: follower.large and follower.large[1].done_bytes > 10 << 20)
                author.is_reachable = False
                await until(lambda: follower.notes.totals().held == 1)
    assert await same(author.store, out, into)


@pytest.mark.smoke
async def test_the_last_of_many_versions_stays(pair):
    """Five times in a second, another size and the same; also while an older version is on its way."""
    author, reader, out, into = pair
    async with author.publishing(out) as publisher, reader.following(author, out, into) as follower:
        await author.store.put(out, "k", bytes(20 << 20))
        await until(lambda: follower.large is not None or follower.notes.totals().held)
        for number in range(5):
            await author.store.put(out, "k", random.Random(number).randbytes(3 << 20))
            publisher.look(["k"])
        last = random.Random(4).randbytes(3 << 20)
        await until(lambda: publisher.bucket.last >= 2 and follower.notes.totals().wanted == 0)
        await becomes(reader.store, into, {"k": last})
        assert await reader.store.uploads(into, "k") == []


@pytest.mark.release
async def test_deletions_follow_where_they_are_wanted(pair):
    """With `repair` off, what is deleted at the target stays deleted until the author changes it."""
    author, reader, out, into = pair
    for key in ("a", "b"):
        await author.store.put(out, key, b"1")
    await reader.store.make_bucket(f"{into}-kept")
    async with (
        author.publishing(out),
        reader.following(author, out, into, repair=False) as follower,
        reader.following(author, out, f"{into}-kept", deletes=False) as keeping,
    ):
        await until(lambda: follower.notes.totals().held == keeping.notes.totals().held == 2)
        await reader.store.delete(into, "b")
        await author.store.delete(out, "a")
        await becomes(reader.store, into, {})
        await until(lambda: keeping.notes.totals().held == 1)
        assert set(await contents(reader.store, f"{into}-kept")) == {"a", "b"}
        await author.store.put(out, "a", b"2")
        await author.store.put(out, "b", b"2")
        await becomes(reader.store, into, {"a": b"2", "b": b"2"})


@pytest.mark.release
async def test_the_same_bytes_cross_once(pair):
    """Under several keys, small and large."""
    author, reader, out, into = pair
    content = {1000: random.Random(11).randbytes(1000), 9 << 20: random.Random(12).randbytes(9 << 20)}
    for size, data in content.items():
        for number in range(3):
            await author.store.put(out, f"{size} {number}", data)
    async with author.publishing(out), reader.following(author, out, into) as follower:
        await until(lambda: follower.notes.totals().held == 6)
        assert author.sent_bytes < sum(content) * 1.02
    assert await same(author.store, out, into)


NAMES = [
    *("a b", "a+b", "100%", "ü/ß", "\U0001f600", "k/" * 511 + "k", "a.rhio/b", "x.rhio.json"),
    *("?x=1&y", "'\"<>", "..a/..b", "folder/"),
]


@pytest.mark.release
async def test_names_stay_as_they_are(pair):
    """Each object replicates under its exact key."""
    author, reader, out, into = pair
    for key in NAMES:
        await author.store.put(out, key, key.encode())
    async with author.publishing(out), reader.following(author, out, into) as follower:
        await until(lambda: follower.notes.totals().held == len(NAMES))
    assert set(await contents(reader.store, into)) == set(NAMES)
    assert await same(author.store, out, into)


async def test_a_bucket_may_come_and_go(pair):
    """Missing at the start, made, removed, made again: the trouble is named, and ends by itself."""
    author, reader, _, into = pair
    out = f"{into}-later"
    async with author.publishing(out) as publisher, reader.following(author, out, into) as follower:
        await until(lambda: f"there is no bucket {out}" in follower.last_error)
        await author.store.make_bucket(out)
        await author.store.put(out, "k", b"v")
        await until(lambda: follower.notes.totals().held == 1 and not publisher.last_error)
        await until(lambda: publisher._sidecars.written)
        await author.store._call(lambda s3: s3.delete_bucket(Bucket=out), out)  # this server takes its objects with it
        await until(lambda: f"there is no bucket {out}" in publisher.last_error)
        await author.store.make_bucket(out)
        await author.store.put(out, "again", b"v")
        await until(follower.notes.kept)
        await becomes(reader.store, into, {"k": b"v", "again": b"v"})
        await until(lambda: not publisher.last_error)


async def test_only_readers_are_answered(pair):
    """A refused twin hears why."""
    author, reader, out, into = pair
    async with author.publishing(out, readers=frozenset({9})), reader.following(author, out, into) as follower:
        await until(lambda: f"twin 2 may not read the bucket {out}" in follower.last_error)
        assert author.server.counts["refused: NotReadable"] >= 1


async def test_policies_choose_what_comes(pair):
    """Patterns, sizes, prefixes, and objects that are here already."""
    author, reader, out, into = pair
    for key, size in (("logs/a", 1), ("logs/b", 2000), ("x", 1), ("logs/mine", 1)):
        await author.store.put(out, key, bytes(size))
    await reader.store.put(into, "from/logs/mine", b"mine")
    policy = {"prefix": "from/", "keys": ("logs/*",), "bytes_max": 1000, "overwrite": False}
    async with author.publishing(out), reader.following(author, out, into, **policy) as follower:
        await until(lambda: follower.notes.totals().left == 3)
        await becomes(reader.store, into, {"from/logs/a": b"\0", "from/logs/mine": b"mine"})


async def test_large_objects_wait_for_a_direct_link(pair):
    """And it is said so; small ones go through relays."""
    author, reader, out, into = pair
    await author.store.put(out, "large", bytes(1 << 20))
    await author.store.put(out, "small", b"s")
    author.is_direct = False
    async with author.publishing(out), reader.following(author, out, into, relay_bytes=1 << 19) as follower:
        await until(lambda: "waits for a direct link" in follower.last_error and follower.notes.totals().held == 1)
        author.is_direct = True
        await until(lambda: follower.notes.totals().held == 2)


@pytest.mark.release
async def test_lost_notes_are_made_again_from_the_buckets(pair):
    """A bucket that rhio, or an earlier bridge, has filled is neither hashed nor fetched again."""
    author, reader, out, into = pair
    for number in range(5):
        await author.store.put(out, str(number), random.Random(number).randbytes(20_000 * number))
    async with author.publishing(out) as publisher, reader.following(author, out, into) as follower:
        await until(lambda: follower.notes.totals().held == 5)
        await until(lambda: publisher._sidecars.is_idle and follower.is_complete)
    for folder in (author.folder, reader.folder):
        for path in folder.glob("*.sqlite*"):
            path.unlink()
    sent = author.sent_bytes
    async with author.publishing(out) as publisher, reader.following(author, out, into) as follower:
        await until(lambda: follower.notes.totals().held == 5)
        assert (publisher.counts["taken over"], publisher.counts["hashed"]) == (5, 5)
        assert author.sent_bytes == sent


async def test_a_publisher_restored_from_a_snapshot_hides_no_change(pair):
    """It assigns the subscriber's change numbers a second time, to other objects."""
    author, reader, out, into = pair
    await author.store.put(out, "old", b"1")
    async with author.publishing(out) as publisher:
        await until(lambda: publisher.bucket.is_whole)
    snapshot = {path: path.read_bytes() for path in author.folder.glob("*.sqlite*")}
    await author.store.put(out, "deleted later", b"2")
    async with author.publishing(out), reader.following(author, out, into) as follower:
        await until(lambda: follower.notes.totals().held == 2)
    for path, content in snapshot.items():
        path.write_bytes(content)
    await author.store.delete(out, "deleted later")
    await author.store.put(out, "new", b"3")
    async with author.publishing(out) as publisher:
        await until(lambda: publisher.bucket.last == 2)
        async with reader.following(author, out, into) as follower:
            await until(lambda: follower.notes.kept() and follower.is_complete)
            await becomes(reader.store, into, {"old": b"1", "deleted later": b"2", "new": b"3"})
            assert follower.deletions.confirm() == 1
            follower.refresh()
            await becomes(reader.store, into, {"old": b"1", "new": b"3"})


async def test_deletions_while_the_notes_were_lost_are_found(pair):
    """An author that counts anew lets its subscribers compare the whole bucket."""
    author, reader, out, into = pair
    for key in ("a", "b"):
        await author.store.put(out, key, b"1")
    async with reader.following(author, out, into) as follower:
        async with author.publishing(out):
            await until(lambda: follower.notes.totals().held == 2)
        for path in author.folder.glob("*.sqlite*"):
            path.unlink()
        await author.store.delete(out, "a")
        async with author.publishing(out):
            await until(follower.notes.kept)
            assert follower.deletions.confirm() == 1
            follower.refresh()
            await becomes(reader.store, into, {"b": b"1"})


@pytest.mark.release
async def test_an_object_in_trouble_holds_up_no_other(pair, monkeypatch):
    """One that the target refuses, and one that the author cannot read any more."""
    author, reader, out, into = pair
    for key in ("a", "b", "c", "refused", "unread", "z"):
        await author.store.put(out, key, key.encode())
    put, own = reader.store.put, author.server._published_piece

    async def refusing(bucket, key, data, headers=()):
        if (bucket, key) == (into, "refused"):
            raise StoreError("S3 says no")
        return await put(bucket, key, data, headers)

    async def unreadable(publisher, piece):
        return "the object has changed" if piece.length == len("unread") else await own(publisher, piece)

    monkeypatch.setattr(reader.store, "put", refusing)
    monkeypatch.setattr(author.server, "_published_piece", unreadable)
    async with author.publishing(out), reader.following(author, out, into) as follower:
        await until(lambda: follower.notes.totals().held == 4)
        assert set(await contents(reader.store, into)) == {"a", "b", "c", "z"}
