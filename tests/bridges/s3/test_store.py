"""Buckets of a real server."""

import asyncio
from contextlib import asynccontextmanager, closing

import pytest
import pytest_asyncio
from aiohttp import web

from rmb_peer.bridges.s3 import read_ahead
from rmb_peer.bridges.s3.login import BadS3Login, S3Login
from rmb_peer.bridges.s3.store import BucketMissing, ObjectChanged, ObjectGone, S3Store, StoreError, _body
from tests.support.s3 import login_of, s3_server, s3_store

pytestmark = pytest.mark.asyncio(loop_scope="module")

HEADERS = (
    ("content-encoding", "gzip"),
    ("content-type", "text/csv"),
    ("x-amz-meta-plant", "north 7"),
)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server(tmp_path_factory):
    async with s3_server(tmp_path_factory.mktemp("s3")) as server:
        yield server


async def test_objects_keep_what_stands_beside_them(server):
    """Type, encoding and the owner's metadata; also in a copy and in an upload in parts."""
    async with s3_store(server, "beside") as store:
        etag = await store.put("beside", "a b+c%/ü", b"12345", HEADERS)
        version, headers = await store.head("beside", "a b+c%/ü")
        assert (version.etag, version.size, headers) == (etag, 5, HEADERS)
        await store.copy("beside", "copy", ("beside", "a b+c%/ü"), etag, HEADERS)
        assert (await store.read_whole("beside", "copy", 10))[1:] == (HEADERS, b"12345")
        upload = await store.begin_upload("beside", "large", HEADERS)
        parts = [await store.upload_part("beside", "large", upload, number, bytes(5 << 20)) for number in (2, 1)]
        assert {part.number for part in await store.parts("beside", "large", upload)} == {1, 2}
        with pytest.raises(ObjectGone):
            await store.head("beside", "large")
        etag = await store.complete("beside", "large", upload, parts)
        version, headers = await store.head("beside", "large")
        assert (version.etag, version.size, headers) == (etag, 10 << 20, HEADERS)


async def test_only_the_version_that_is_meant_is_read(server):
    """What changes in between is an error, never a mixture."""
    async with s3_store(server, "versions") as store:
        etag = await store.put("versions", "k", b"first")
        assert await store.read("versions", "k", etag, 1, 3) == b"irs"
        await store.put("versions", "k", b"other")
        with pytest.raises(ObjectChanged):
            await store.read("versions", "k", etag, 1, 3)
        await store.delete("versions", "k")
        await store.delete("versions", "k")
        with pytest.raises(ObjectGone):
            await store.read("versions", "k", etag, 1, 3)


async def test_listings_leave_the_sidecars_out(server, monkeypatch):
    """However many pages they would fill, and whatever order the server has."""
    keys = ["!x", "-", ".a", ".rhio", ".rhio-x", ".rhio.txt", ".rhio0", "0", "a/b", "a-b", "ü", "\U0001f600"]
    async with s3_store(server, "pages") as store:
        for key in (*keys, *(f".rhio/{number}/x" for number in range(8))):
            await store.put("pages", key, b"x")
        client = store._connection.client()
        pages = 0

        def small_pages(**arguments):
            nonlocal pages
            pages += 1
            return listing(**arguments, MaxKeys=5)

        listing = client.list_objects_v2
        monkeypatch.setattr(client, "list_objects_v2", small_pages)
        found = [key async for page in store.pages("pages", leave_out=".rhio/") for key in page]
        assert sorted(found) == sorted(keys)
        assert pages <= 4
        assert len([key async for page in store.pages("pages", ".rhio/") for key in page]) == 8


async def test_errors_say_what_is_wrong(server):
    """A missing bucket, a wrong key, a server that is away."""
    async with s3_store(server) as store:
        with pytest.raises(BucketMissing, match="there is no bucket nowhere"):
            [page async for page in store.pages("nowhere")]
        await store.make_bucket("somewhere")
        with pytest.raises(ObjectGone):
            await store.parts("somewhere", "k", "no-upload")
        await store.abort("somewhere", "k", "no-upload")
    stranger = S3Store(S3Login(server.url, access_key="stranger", secret_key="x"))
    with pytest.raises(StoreError, match="refuses"):
        [page async for page in stranger.pages("nowhere")]
    await stranger.close()
    nobody = S3Store(S3Login("http://127.0.0.1:1", access_key="a", secret_key="b"))
    with pytest.raises(StoreError, match=r"127\.0\.0\.1:1 does not answer"):
        await nobody.head("a", "b")
    await nobody.close()


@pytest.mark.parametrize(
    ("login", "says"),
    [
        (S3Login("minio:9000"), "http://host:port"),
        (S3Login("http://[:9"), "http://host:port"),
        (S3Login(access_key="a"), "access key and secret key"),
        (S3Login(session_token="a"), "session token"),
        (S3Login(profile="p", access_key="a", secret_key="b"), "one way"),
    ],
)
async def test_a_login_that_cannot_be_used_is_refused(login, says):
    """Before anything is asked."""
    with pytest.raises(BadS3Login, match=says):
        login.check()


async def test_a_login_is_not_shown(server):
    """Neither key nor token."""
    assert server.secret_key not in repr(login_of(server))


async def test_a_server_that_ignores_ranges_is_named():
    """Some proxies answer with the whole object."""

    async def whole(request):
        return web.Response(
            body=b"0123456789", headers={"ETag": '"e"', "Last-Modified": "Tue, 01 Dec 2026 00:00:00 GMT"}
        )

    app = web.Application()
    app.router.add_get("/b/k", whole)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    store = S3Store(S3Login(f"http://127.0.0.1:{runner.addresses[0][1]}", access_key="a", secret_key="b"))
    with pytest.raises(StoreError, match="ignores ranges: it sends 10 bytes, not 3"):
        await store.read("b", "k", "e", 2, 3)
    with pytest.raises(ObjectChanged):
        await store.read("b", "k", "other", 0, 10)
    await store.close()
    await runner.cleanup()


@pytest.fixture
def requests(monkeypatch):
    """Spans that are asked of the server, and their answers. Pieces of 10 bytes are read ahead, 40 at a time."""
    monkeypatch.setattr(read_ahead, "PIECE_BYTES_MIN", 10)
    monkeypatch.setattr(read_ahead, "REQUEST_BYTES", 40)
    seen = {}

    def noted(*arguments):
        seen[arguments[-1]] = body = _body(*arguments)
        return body

    monkeypatch.setattr("rmb_peer.bridges.s3.store._body", noted)
    return seen


@asynccontextmanager
async def pieces_of(server, key):
    """Reads the piece at an offset, and checks it."""
    async with s3_store(server, key) as store:
        content = bytes(range(100))
        etag = await store.put(key, key, content)
        with closing(read_ahead.ReadAhead(store)) as ahead:

            async def read(start):
                assert await ahead.read(key, key, etag, start, 10, 100) == content[start : start + 10]

            yield store, read


async def test_pieces_in_a_row_share_requests(server, requests):
    async with pieces_of(server, "row") as (_, read):
        await asyncio.gather(*map(read, range(0, 100, 10)))
        assert set(requests) == {range(10), range(10, 50), range(50, 90), range(90, 100)}


async def test_nothing_is_read_ahead_for_scattered_pieces(server, requests):
    async with pieces_of(server, "scattered") as (_, read):
        await asyncio.gather(*map(read, (*range(90, -1, -10), 0)))
        assert set(map(len, requests)) == {10}


async def test_pieces_are_right_behind_one_that_was_given_up_or_broke_off(server, requests):
    async with pieces_of(server, "broken") as (_, read):
        await read(0)
        given_up = asyncio.create_task(read(10))
        await asyncio.sleep(0)
        given_up.cancel()
        await read(20)
        requests[range(10, 50)].close()
        await asyncio.gather(read(30), read(40), read(50))


async def test_reading_ahead_mixes_no_versions(server, requests):
    async with pieces_of(server, "mixed") as (store, read):
        await asyncio.gather(read(0), read(10))
        await store.put("mixed", "mixed", bytes(100))
        await asyncio.gather(read(20), read(30), read(40))
        with pytest.raises(ObjectChanged):
            await read(50)
