"""A real S3 server for tests, and its buckets."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from io import BytesIO
from pathlib import Path

from botocore.awsrequest import AWSResponse
from urllib3 import HTTPResponse

from rmb_peer.bridges.s3.login import S3Login
from rmb_peer.bridges.s3.store import ObjectChanged, ObjectGone, S3Store
from rmb_peer.embedded.seaweed import ACCESS_KEY, EmbeddedSeaweed


def login_of(server: EmbeddedSeaweed) -> S3Login:
    return S3Login(endpoint=server.url, access_key=ACCESS_KEY, secret_key=server.secret_key)


@asynccontextmanager
async def s3_server(folder: Path) -> AsyncIterator[EmbeddedSeaweed]:
    server = await EmbeddedSeaweed.start(folder)
    try:
        yield server
    finally:
        await server.stop()


@asynccontextmanager
async def s3_store(server: EmbeddedSeaweed, *buckets: str) -> AsyncIterator[S3Store]:
    """A client, and new buckets."""
    store = S3Store(login_of(server))
    try:
        for bucket in buckets:
            await store.make_bucket(bucket)
        yield store
    finally:
        await store.close()


def intercept(store: S3Store, rule) -> None:
    """Give a real server the quirks of another: `rule(request)` may return a `response`, or None to pass it on."""
    store._connection.client().meta.events.register("before-send.s3", lambda request, **_: rule(request))


def response(status: int, body: bytes = b"", headers=None) -> AWSResponse:
    return AWSResponse("", status, headers or {}, HTTPResponse(BytesIO(body), preload_content=False))


def rejection(status: int, code: str, message: str = "") -> AWSResponse:
    return response(status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode())


async def contents(store: S3Store, bucket: str, prefix: str = "") -> dict[str, bytes]:
    """All objects of a bucket but the sidecars."""
    found = {}
    async for page in store.pages(bucket, prefix):
        for key, version in page.items():
            if not key.startswith(".rhio/"):
                with suppress(ObjectGone, ObjectChanged):  # it went while the others were read
                    found[key] = await store.read(bucket, key, version.etag, 0, version.size)
    return found
