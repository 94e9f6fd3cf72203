"""Requests and time for deletions in a copy with a trash, beside `rclone sync --backup-dir`.

    TMPDIR=/dev/shm python -m tests.benchmarks.trash_deletions --objects 10000

Needs `minio` on the PATH, and `rclone` for the comparison; conda-forge has both. One MinIO holds the source and the
copy, and counts the requests to both. The time starts when the objects are gone from the source.
"""

import argparse
import asyncio
import shutil
import signal
import sys
import time
from contextlib import AsyncExitStack, asynccontextmanager

from rmb_peer.bridges.s3 import trash_keys
from tests.benchmarks.small_objects import STALL_S, Bridge, running_minio
from tests.support.relay_process import RelayProcess

OFFER = '[[bridge.publish.buckets]]\nbucket = "{0}"\nreaders = [2]\nread-only = true\n'
WISH = (
    '[[bridge.subscribe.buckets]]\nbucket = "{0}"\nlocal-bucket = "{0}-copy"\ntwin = 1\n'
    "small-sidecars = false\ntrash-days = 30\nmax-delete = '100%'\n"
)


async def keys(minio, bucket, prefix=""):
    return [key async for page in minio.store.pages(bucket, prefix) for key in page]


@asynccontextmanager
async def measured(minio, name, objects):
    """Print the requests and the time of the block."""
    before = await minio.requests()
    began_s = time.monotonic()
    yield
    took_s = time.monotonic() - began_s
    requests = await minio.requests() - before
    print(
        f"{name}: {took_s:.0f} s, {requests.total() / objects:.1f} requests per deletion, {dict(requests)}", flush=True
    )


async def wait_for_deletions(minio, total):
    """Only a long time without progress is an error."""
    done = 0
    moved_s = time.monotonic()
    while (count := (await minio.requests())["DeleteObject"]) < total:
        if count > done:
            done = count
            moved_s = time.monotonic()
        assert time.monotonic() - moved_s < STALL_S, f"stalled at {done} of {total} deletions"
        await asyncio.sleep(0.5)


async def with_bridges(stack, folder, http, minio, objects):
    folder.mkdir()
    relay = await RelayProcess.start(folder / "relay")
    stack.push_async_callback(relay.end)
    bucket = f"{folder.name}-warm"  # where a `Bridge` starts
    await minio.fill(bucket, objects)
    publisher = Bridge(folder / "publisher", http)
    subscriber = Bridge(folder / "subscriber", http)
    await publisher.open(stack, sys.executable, 1, relay, minio.login, OFFER)
    await subscriber.open(stack, sys.executable, 2, relay, minio.login, WISH)
    await subscriber.wait_for(objects)
    publisher.process.send_signal(signal.SIGSTOP)  # so that it finds all deletions in one listing
    stack.callback(publisher.process.send_signal, signal.SIGCONT)
    await asyncio.gather(*(minio.store.delete(bucket, key) for key in await keys(minio, bucket)))
    async with measured(minio, "bridges", objects):
        publisher.process.send_signal(signal.SIGCONT)
        await wait_for_deletions(minio, 2 * objects)  # those at the source count too
    remaining = await keys(minio, f"{bucket}-copy")
    assert len(remaining) == objects and all(map(trash_keys.parse, remaining)), remaining[:10]


async def with_rclone(minio, objects):
    await minio.store.make_bucket("rclone")
    await minio.fill("rclone-copy", objects)
    async with measured(minio, "rclone", objects):
        await minio.rclone("sync", "rclone", "--backup-dir=to:rclone-copy/trash", "--exclude=/trash/**")
    assert len(await keys(minio, "rclone-copy", "trash/")) == objects


async def main(objects):
    async with running_minio() as (folder, http, minio):
        async with AsyncExitStack() as bridges:
            await with_bridges(bridges, folder / "bridges", http, minio, objects)
        if shutil.which("rclone"):
            await with_rclone(minio, objects)
        else:
            print("rclone: skipped, because it is not on the PATH")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--objects", type=int, default=10_000, help="how many are deleted")
    asyncio.run(main(**vars(parser.parse_args())))
