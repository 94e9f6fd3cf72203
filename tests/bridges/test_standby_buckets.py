"""Buckets across takeovers, on a real S3 server."""

import random
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
import pytest_asyncio

from rmb_peer.bridges.s3.store import ObjectChanged, S3Store, StoreError
from rmb_peer.bridges.s3.write_guard import WriteGuard
from tests.bridges.test_buckets import settings
from tests.support.bridge_programs import running
from tests.support.relay_process import RelayProcess
from tests.support.s3 import contents, intercept, login_of, rejection, s3_server, s3_store
from tests.support.services import valkey
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server(tmp_path_factory):
    async with s3_server(tmp_path_factory.mktemp("s3")) as server:
        yield server


async def upload(store, bucket, key):
    upload_id = await store.begin_upload(bucket, key, ())
    await store.complete(bucket, key, upload_id, [await store.upload_part(bucket, key, upload_id, 1, b"old")])


async def copy(store, bucket, key):
    await store.copy(bucket, key, (bucket, "source"), (await store.head(bucket, "source"))[0].etag, ())


WRITES = {
    "put": lambda store, bucket, key: store.put(bucket, key, b"old"),
    "copy": copy,
    "upload": upload,
    "delete": lambda store, bucket, key: store.delete(bucket, key),
}


@pytest.mark.ci_rows("delete")
@pytest.mark.slow
@pytest.mark.parametrize("write", WRITES)
async def test_a_write_that_is_paused_after_the_lease_check_changes_nothing(server, write):
    bucket, held, successor_writes = f"guard-{write}", [True], []
    old = S3Store(login_of(server), WriteGuard(lambda: held[0]))

    def pause(request):
        if successor_writes and {"If-Match", "If-None-Match"} & set(request.headers):
            new._connection.client().put_object(Bucket=bucket, Key=successor_writes.pop(), Body=b"new")

    intercept(old, pause)
    async with s3_store(server, bucket) as new, AsyncExitStack() as stack:
        stack.push_async_callback(old.close)
        await new.put(bucket, "source", b"old")
        for key in ("existing", "unhindered"):
            await new.put(bucket, key, b"first")
        await WRITES[write](old, bucket, "unhindered")
        assert (await contents(new, bucket)).get("unhindered") == (None if write == "delete" else b"old")
        for key in ("existing",) if write == "delete" else ("existing", "absent"):
            successor_writes.append(key)
            with pytest.raises(ObjectChanged):
                await WRITES[write](old, bucket, key)
            assert (await contents(new, bucket))[key] == b"new"
        held[0] = False
        with pytest.raises(StoreError, match="lost its lease"):
            await WRITES[write](old, bucket, "existing")
        assert (await contents(new, bucket))["existing"] == b"new"


@pytest.mark.release
async def test_a_server_without_conditional_writes_is_used_with_a_warning(server, caplog):
    store = S3Store(login_of(server), WriteGuard(lambda: True))
    intercept(store, lambda request: rejection(501, "NotImplemented") if "If-None-Match" in request.headers else None)
    async with s3_store(server, "plain") as reader, AsyncExitStack() as stack:
        stack.push_async_callback(store.close)
        with pytest.raises(StoreError):
            await store.put("plain", "a", b"a")
        await store.put("plain", "a", b"a")
        assert await contents(reader, "plain") == {"a": b"a"}
        assert "no conditional writes" in caplog.text


@pytest.mark.long_simulation
async def test_buckets_converge_when_processes_with_old_databases_take_turns(server, tmp_path):
    """Nothing is fetched twice, objects of the other process count as the bridge's own, and absent ones are kept."""
    async with AsyncExitStack() as stack:
        relay = await RelayProcess.start(tmp_path / "relay")
        stack.push_async_callback(relay.end)
        store = await stack.enter_async_context(s3_store(server, "out", "into"))
        urls = [(await stack.enter_async_context(valkey(tmp_path / name)))[0].url for name in "12"]
        entries = (
            '[[bridge.publish.buckets]]\nbucket = "out"\nreaders = "*"',
            '[[bridge.subscribe.buckets]]\ntwin = 1\nbucket = "out"\nlocal-bucket = "into"\noverwrite = false'
            "\ntrash-days = 0",
        )

        def bridge(side, process):
            given = settings(relay, server, tmp_path / f"{side}{process}", entries[side])
            return running(replace(given, register=True, standby=True, redis=urls[side]), side + 1)

        async def term(process, put=(), delete=(), kept=0):
            """Change the source during the outage, run one process at each site, and return the counts."""
            for key in put:
                await store.put("out", key, random.Random(f"{key}{process}").randbytes(40_000))
            for key in delete:
                await store.delete("out", key)
            async with bridge(0, process) as publisher:
                await until(lambda: publisher.twin is not None)
                async with bridge(1, process) as subscriber:
                    found = lambda: subscriber.status()["buckets"]["subscribed"]  # noqa: E731
                    await until(lambda: found() and found()[0]["is_settled"])
                    assert found()[0]["kept"] == kept
                    source = await contents(store, "out")
                    copies = await contents(store, "into")
                    assert source.items() <= copies.items()
                    assert len(copies) == len(source) + kept
                    return [found()[0]["counts"].get(name, 0) for name in ("fetched", "copied", "left out")]

        assert await term("a", put="klmnop") == [6, 0, 0]
        # A new change log does not list the objects that were deleted before it began.
        assert await term("b", put="kq", delete="l", kept=1) == [2, 0, 0]
        assert await term("a", put="r", delete="q", kept=2) == [1, 0, 0]
        assert await term("c", delete="mno", kept=5) == [0, 0, 0]
