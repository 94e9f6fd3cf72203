"""Buckets of a real server."""

import asyncio
import os
from contextlib import asynccontextmanager, closing
from io import BytesIO
from types import SimpleNamespace

import pytest
import pytest_asyncio
from aiohttp import web

from rmb_peer.bridges.s3 import connection, read_ahead
from rmb_peer.bridges.s3.headers import TAGS, WriteOptions, has_headers, lacks_headers
from rmb_peer.bridges.s3.login import BadS3Login, S3Login
from rmb_peer.bridges.s3.store import (
    BucketMissing,
    CopyRejected,
    LoginRejected,
    ObjectArchived,
    ObjectChanged,
    ObjectGone,
    S3Store,
    StoreError,
    _body,
)
from rmb_peer.bridges.s3.write_guard import WriteGuard
from tests.support.ports import CLOSED
from tests.support.s3 import intercept, login_of, rejection, response, s3_server, s3_store

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

HEADERS = (
    ("content-encoding", "gzip"),
    ("content-type", "text/csv"),
    ("x-amz-meta-plant", "north 7"),
)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server(tmp_path_factory):
    async with s3_server(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.mark.release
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
    with pytest.raises(StoreError, match="InvalidAccessKeyId"):
        [page async for page in stranger.pages("nowhere")]
    await stranger.close()
    nobody = S3Store(S3Login(f"http://127.0.0.1:{CLOSED}", access_key="a", secret_key="b"))
    with pytest.raises(StoreError, match=rf"127\.0\.0\.1:{CLOSED} does not respond"):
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


async def test_headers_beyond_ascii_are_unchanged(server):
    headers = (
        ("content-disposition", 'attachment; filename="Größe.pdf"'),
        *HEADERS[1:2],
        ("x-amz-meta-city", "Köln 東京"),
    )
    async with s3_store(server, "unicode") as store:
        etag = await store.put("unicode", "k", b"1", headers)
        await store.copy("unicode", "copy", ("unicode", "k"), etag, headers)
        assert [(await store.head("unicode", key))[1] for key in ("k", "copy")] == [headers] * 2


async def test_headers_that_a_server_rejects_are_respelled(server):
    """Garage rejects a Content-Disposition beyond ASCII, and two spaces in a row."""
    headers = (("content-disposition", 'attachment; filename="Größe 1.pdf"'), HEADERS[1], ("x-amz-meta-note", "a  b"))

    def like_garage(request):
        if b"  " in request.headers.get("x-amz-meta-note", b""):
            return rejection(403, "AccessDenied", "Invalid signature")
        return None if request.headers.get("Content-Disposition", b"").isascii() else rejection(400, "InvalidHeader")

    async with s3_store(server, "garage") as store:
        intercept(store, like_garage)
        etag = await store.put("garage", "k", BytesIO(b"1"), headers)
        await store.copy("garage", "copy", ("garage", "k"), etag, headers)
        await store.begin_upload("garage", "large", headers)
        _, stored, content = await store.read_whole("garage", "copy", 1)
    assert (stored[0][1], content) == ("attachment; filename*=UTF-8''Gr%C3%B6%C3%9Fe%201.pdf", b"1")
    assert has_headers(stored, headers, tags=False)
    assert not lacks_headers(stored, headers, tags=False)


async def test_tags_are_written_only_on_request(server):
    tags = (
        HEADERS[1],
        (TAGS, "a%20b=1&plant=north"),
    )
    async with s3_store(server, "tags") as store:
        await store.put("tags", "plain", b"1", tags)
        await store.writing(WriteOptions(tags=True)).put("tags", "tagged", b"1", tags)
        assert (await store.head("tags", "plain", tags=True))[1] == tags[:1]
        assert (await store.read_whole("tags", "tagged", 1, tags=True))[1] == tags


async def test_sidecars_are_encrypted_and_keep_the_default_storage_class(server):
    sent = []

    def record(request):
        sent.append([request.headers.get(f"x-amz-{name}") for name in ("storage-class", "server-side-encryption")])
        return response(200)

    async with s3_store(server) as store:
        intercept(store, record)
        view = store.writing(WriteOptions("GLACIER", "AES256"))
        for writer, key in ((view, "k"), (view, ".rhio/k.rhio.json"), (store, "k")):
            await writer.put("options", key, b"1")
    assert sent == [[b"GLACIER", b"AES256"], [None, b"AES256"], [None, None]]


@pytest.mark.release
async def test_a_strict_server_gets_checksums_and_quoted_etags(server):
    """As AWS with Object Lock and Cloudflare R2 demand. The real server verifies the checksum."""
    rejected = []

    def strict(request):
        if any(value[:1] != b'"' for name, value in request.headers.items() if name.lower().endswith("if-match")):
            return rejection(400, "InvalidArgument")
        if request.method == "PUT" and request.body and "Content-MD5" not in request.headers:
            rejected.append(request.url)
            return rejection(400, "InvalidRequest", "Content-MD5 is required with Object Lock")
        return None

    async with s3_store(server, "strict") as store:
        intercept(store, strict)
        etag = await store.put("strict", "k", BytesIO(b"12345"))
        await store.upload_part("strict", "parts", await store.begin_upload("strict", "parts", ()), 1, b"1")
        etag = await store.copy("strict", "copy", ("strict", "k"), etag, ())
        assert await store.read("strict", "copy", etag, 0, 5) == b"12345"
    assert len(rejected) == 1


async def test_an_archived_object_is_neither_read_nor_copied(server):
    async with s3_store(server) as store:
        intercept(store, lambda _: rejection(403, "InvalidObjectState"))
        with pytest.raises(ObjectArchived):
            await store.read("cold", "k", "e", 0, 1)
        with pytest.raises(CopyRejected):
            await store.copy("cold", "copy", ("cold", "k"), "e", ())


@pytest.mark.parametrize(("status", "code"), [(403, "AccessDenied"), (404, "NoSuchUpload"), (501, "NotImplemented")])
async def test_an_upload_begins_and_resumes_without_a_list_of_uploads(server, status, code):
    """`rclone serve s3` responds with 404 until the bucket has had an upload."""
    bucket = f"resumed-{status}"
    async with s3_store(server, bucket) as store:
        upload = await store.begin_upload(bucket, "k", ())
        part = await store.upload_part(bucket, "k", upload, 1, b"1")
        intercept(store, lambda request: rejection(status, code) if "?uploads" in request.url else None)
        await store.abort_uploads(bucket, "k")
        assert [one.size for one in await store.resumable_parts(bucket, "k", upload)] == [part.size]
        await store.abort(bucket, "k", upload)
        assert await store.resumable_parts(bucket, "k", upload) is None


async def test_unusual_responses_are_handled_or_store_errors(server):
    def unusual(request):
        if request.url.endswith("/chunked"):
            return response(200, b"hello", {"ETag": '"e"', "Last-Modified": "Tue, 01 Dec 2026 00:00:00 GMT"})
        return response(200, b"<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>")

    async with s3_store(server) as store:
        intercept(store, unusual)
        version, _, content = await store.read_whole("odd", "chunked", 5)
        assert (version.size, content) == (5, b"hello")
        with pytest.raises(ObjectChanged):
            await store.read_whole("odd", "chunked", 4)
        with pytest.raises(StoreError, match="ListObjectsV2"):
            [page async for page in store.pages("odd")]
        with pytest.raises(StoreError, match="lacks 'LastModified'"):
            await store.head("odd", "k")


async def test_a_page_that_ends_after_the_sidecars_is_not_listed_twice(server):
    async with s3_store(server, "once") as store:
        for key in (".rhio/a", "a", "b"):
            await store.put("once", key, b"x")
        events = store._connection.client().meta.events
        events.register("before-parameter-build.s3.ListObjectsV2", lambda params, **_: params.update(MaxKeys=2))
        assert [key async for page in store.pages("once", leave_out=".rhio/") for key in page] == ["a", "b"]


async def test_the_page_of_a_proxy_is_no_empty_bucket(server):
    async with s3_store(server) as store:
        intercept(store, lambda _: response(200, b"<html><body>Maintenance</body></html>"))
        with pytest.raises(StoreError, match="not a listing"):
            await anext(store.pages("proxied"))


@pytest.mark.parametrize("is_guarded", [False, True])
async def test_a_deletion_that_gets_404_is_done_only_if_a_listing_agrees(server, is_guarded):
    bucket = f"deleting-{int(is_guarded)}"
    store = S3Store(login_of(server), WriteGuard(lambda: True) if is_guarded else None)
    await store.make_bucket(bucket)
    await store.put(bucket, "kept", b"1")
    intercept(store, lambda request: None if "list-type" in request.url else response(404))
    await store.delete(bucket, "k")
    with pytest.raises(StoreError):
        await store.delete(bucket, "kept")
    await store.close()


async def test_only_an_upload_that_can_never_complete_is_aborted(server):
    async with s3_store(server, "completing") as store:
        faults = [(409, "OperationAborted"), (409, "ConditionalRequestConflict"), (400, "InvalidPart")]
        uploads = [await store.begin_upload("completing", "k", ()) for _ in faults]
        intercept(store, lambda request: rejection(*faults.pop(0)) if request.method == "POST" else None)
        for upload in uploads:
            with pytest.raises(StoreError, match=faults[0][1]):
                await store.complete("completing", "k", upload, [])
        assert await store.uploads("completing", "k") == uploads[:1]


@pytest.fixture
def aws(tmp_path, monkeypatch):
    """A directory with the only AWS configuration."""
    for name in [name for name in os.environ if name.startswith("AWS_") or name == "REQUESTS_CA_BUNDLE"]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
    return tmp_path


def write_profile(aws, access_key, secret_key):
    (aws / "credentials").write_text(f"[p]\naws_access_key_id = {access_key}\naws_secret_access_key = {secret_key}\n")


@pytest.mark.ci_rows("True")
@pytest.mark.parametrize("is_reloaded", [True, False])
async def test_rotated_credentials_are_read_after_a_reload_or_a_rejection(server, aws, monkeypatch, is_reloaded):
    monkeypatch.setattr(connection, "RENEW_S", 1e9 if is_reloaded else 0)
    write_profile(aws, "expired", "x")
    store, bucket = S3Store(S3Login(server.url, profile="p")), f"rotated-{int(is_reloaded)}"
    with pytest.raises(LoginRejected):
        await store.make_bucket(bucket)
    write_profile(aws, login_of(server).access_key, server.secret_key)
    if is_reloaded:
        store.use_login(store.login)
    await store.make_bucket(bucket)
    await store.close()


async def test_a_missing_profile_is_found_without_a_request(aws):
    login = S3Login(f"http://127.0.0.1:{CLOSED}", profile="p")
    with pytest.raises(BadS3Login, match="no AWS profile 'p'"):
        login.verify()
    write_profile(aws, "a", "b")
    login.verify()


async def test_the_aws_configuration_and_the_system_certificates_apply(aws, monkeypatch):
    write_profile(aws, "a", "b")
    (aws / "config").write_text(f"[profile p]\nregion = north\nendpoint_url = https://localhost:{CLOSED}\n")
    monkeypatch.setattr("ssl.get_default_verify_paths", lambda: SimpleNamespace(cafile="system.pem"))
    client = S3Login(profile="p").client(1)
    url = client.generate_presigned_url("get_object", {"Bucket": "reports", "Key": "k"})
    assert url.startswith(f"https://localhost:{CLOSED}/reports/k")
    assert client._endpoint.http_session._verify == "system.pem"
    assert S3Login(f"http://127.0.0.1:{CLOSED}", profile="p").client(1).meta.region_name == "north"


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


@pytest.mark.release
async def test_reading_ahead_mixes_no_versions(server, requests):
    async with pieces_of(server, "mixed") as (store, read):
        await asyncio.gather(read(0), read(10))
        await store.put("mixed", "mixed", bytes(100))
        await asyncio.gather(read(20), read(30), read(40))
        with pytest.raises(ObjectChanged):
            await read(50)
