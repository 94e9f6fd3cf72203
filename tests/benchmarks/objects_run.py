"""Objects from one S3 server to another, by two bridges with a direct link, and beside it by boto3 alone.

Runs in a network of its own (`tests/support/own_network.py`). Each line of its input names a measurement and its size,
and is answered with the figures as JSON.
"""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from statistics import median

from rmb_peer.bridges.s3.store import CONNECTIONS
from tests.support.bucket_clusters import STAMP, SUBJECT, clusters, latencies, put_large, put_small

MIB = 1024 * 1024
SMALL_BYTES = 10 * 1024
MESSAGE_EVERY_S = 0.1
QUIET_S = 3.0
BUSY_S_PER_MIB = 0.01


def share(cluster, bucket, more=""):
    """Add a bucket to a running bridge; the answer is the time."""
    cluster.configure("warm", bucket, more=more)
    cluster.process.send_signal(signal.SIGHUP)
    return time.monotonic()


async def timed(work, *arguments):
    began = time.monotonic()
    await asyncio.to_thread(work, *arguments)
    return time.monotonic() - began


async def with_messages(a, b, work):
    """The result of `work`, and the median time of live messages meanwhile, in ms."""
    task = asyncio.create_task(work)
    async with latencies(b) as took_s:
        while not task.done() or not took_s:
            await a.side.say(SUBJECT, STAMP.pack(0, time.monotonic()).ljust(500))
            await asyncio.wait([task], timeout=MESSAGE_EVERY_S)
    return task.result(), 1000 * median(took_s)


def encode(source, folder, stream=None):
    """`rmb-peer bao encode` on one thread, as in a bridge."""
    words = [sys.executable, "-m", "rmb_peer", "bao", "encode", source, "-o", folder / "outboard", "--quiet"]
    with subprocess.Popen([*words, "--threads", "1"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as process:
        if stream is not None:
            shutil.copyfileobj(stream, process.stdin, MIB)
    assert process.returncode == 0
    (folder / "outboard").unlink()


async def large(a, b, bucket, mib):
    """One object: hashed, fetched, and fetched again while messages cross."""
    await put_large(a.store, bucket, "k", mib * MIB)
    here, there, folder = a.store.login.client(CONNECTIONS), b.store.login.client(CONNECTIONS), a.side.folder

    def body():
        return here.get_object(Bucket=bucket, Key="k")["Body"]

    await timed(here.download_file, bucket, "k", folder / "k")
    await timed(os.sync)
    start_s = await timed(encode, folder / "gateway.toml", folder)
    file_s = await timed(encode, folder / "k", folder) - start_s
    piped_s = await timed(encode, "-", folder, body()) - start_s
    (folder / "k").unlink()
    began = share(a, bucket)
    hash_s = await a.until(bucket, lambda one: one["objects"]) - began

    began = share(b, bucket)
    ended = await b.until(bucket, lambda one: one["objects"], 0.1)
    await timed(os.sync)
    plain_s = await timed(there.upload_fileobj, body(), bucket, "plain")

    await timed(os.sync)
    _, quiet_ms = await with_messages(a, b, asyncio.sleep(QUIET_S))
    share(b, bucket, 'prefix = "beside messages/"')
    _, busy_ms = await with_messages(a, b, asyncio.sleep(mib * BUSY_S_PER_MIB))
    [fetching] = [one for one in (await b.health())["stores"]["subscribed"] if one["wanted"]]
    return {
        **beside_plain(a, b, ended - began, plain_s),
        "hash_mib_s": mib / hash_s,
        "by_piped": piped_s / hash_s,
        "by_file": file_s / hash_s,
        "quiet_ms": quiet_ms,
        "busy_ms": busy_ms,
        "busy_mib_s": fetching["bytes_per_s"] / MIB,
    }


async def small(a, b, bucket, objects):
    """Many objects that neither bridge knows: listed, hashed and fetched."""
    await put_small(a.store, bucket, map(str, range(objects)), SMALL_BYTES)
    here, there = a.store.login.client(CONNECTIONS), b.store.login.client(CONNECTIONS)

    def copy(one):
        content = here.get_object(Bucket=bucket, Key=one["Key"])["Body"].read()
        there.put_object(Bucket=bucket, Key=f"plain/{one['Key']}", Body=content)

    def copy_all():
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(copy, here.get_paginator("list_objects_v2").paginate(Bucket=bucket).search("Contents")))

    plain_s = await timed(copy_all)
    began = share(a, bucket)
    await a.until(bucket, lambda one: True)
    share(b, bucket)
    return beside_plain(a, b, await b.until(bucket, lambda one: one["objects"] == objects, 0.1) - began, plain_s)


def beside_plain(a, b, took_s, plain_s):
    return {"took_s": took_s, "plain_s": plain_s, "by_plain": plain_s / took_s, "peak_mib": max(a.peak_mib, b.peak_mib)}


async def measure(a, b, bucket, name, size):
    """With new bridges, which have a link and have carried one object."""
    await a.store.put("warm", bucket, os.urandom(SMALL_BYTES))
    for cluster in (a, b):
        await cluster.store.make_bucket(bucket)
        cluster.configure("warm")
        await cluster.start()
    warm = sum([len(page) async for page in a.store.pages("warm", leave_out=".rhio/")])
    await b.until("warm", lambda one: one["objects"] == warm)
    figures = await {"large": large, "small": small}[name](a, b, bucket, int(size))
    await asyncio.gather(a.kill(), b.kill())
    return figures


async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)  # ends the servers
    with tempfile.TemporaryDirectory(prefix="rmb-objects-") as folder:
        async with clusters(Path(folder), "warm") as (a, b):
            numbers = count()
            while line := await asyncio.to_thread(sys.stdin.readline):
                print(json.dumps(await measure(a, b, f"round-{next(numbers)}", *line.split())), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
