"""Requests and processor time for the first copy of objects of 20 KiB: bridges, rclone, and another installation.

    python -m tests.benchmarks.small_objects --baseline VENV/bin/python
    TMPDIR=/dev/shm python -m tests.benchmarks.small_objects --objects 100000 --rounds 1 --only-bridges

Needs `minio` and `rclone` on the PATH; conda-forge has both. These bridges have the guide's settings, and the baseline
has its defaults. The time is that of both bridges, without their start. MinIO counts the requests, and rclone compares
each copy with its source.
"""

import argparse
import asyncio
import io
import os
import re
import resource
import secrets
import signal
import sys
import tarfile
import tempfile
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from statistics import median
from types import SimpleNamespace

import aiohttp

from rmb_peer.bridges.s3.login import S3Login
from rmb_peer.bridges.s3.store import S3Store
from tests.benchmarks.machine import cpu_s, peak_resident_bytes
from tests.support.bridge_programs import make_identity
from tests.support.ports import server_port
from tests.support.processes import background
from tests.support.relay_process import RelayProcess

SIZE = 20 * 1024
PER_FOLDER = 1000
REQUESTS_MAX = 4
RATIO_MAX = 0.5
PROGRESS_S = 15
STALL_S = 900
USER = "benchmark"


class Program:
    """A process with a log and an HTTP port."""

    def __init__(self, folder, http):
        folder.mkdir()
        self.folder = folder
        self.address = f"127.0.0.1:{server_port()}"
        self._http = http

    async def start(self, stack, *words, **variables):
        with (self.folder / "log").open("w") as log:
            self.process = await asyncio.create_subprocess_exec(
                *words, cwd=self.folder, env=os.environ | variables, stdout=log, stderr=log
            )
        await stack.enter_async_context(background(self.process))

    async def get(self, path):
        """Return the response for `path`; waits while the program starts."""
        while self.process.returncode is None:
            with suppress(aiohttp.ClientConnectionError):
                async with self._http.get(f"http://{self.address}/{path}") as response:
                    await response.read()
                    return response
            await asyncio.sleep(0.1)
        raise RuntimeError((self.folder / "log").read_text()[-4000:])


class Minio(Program):
    async def open(self, stack):
        self.login = S3Login(f"http://{self.address}", "us-east-1", USER, secrets.token_hex(16))
        await self.start(
            stack, "minio", "server", "data", "--address", self.address, "--certs-dir", "certs",
            MINIO_ROOT_USER=USER, MINIO_ROOT_PASSWORD=self.login.secret_key, MINIO_UPDATE="off", MINIO_BROWSER="off",
            MINIO_PROMETHEUS_AUTH_TYPE="public", MINIO_SCANNER_SPEED="slowest",
        )  # fmt: skip
        while not (await self.get("minio/health/cluster")).ok:
            await asyncio.sleep(0.1)
        self.store = S3Store(self.login)
        stack.push_async_callback(self.store.close)

    async def fill(self, bucket, objects):
        """Create `bucket` with objects that are an hour old, from archives that MinIO unpacks; and an empty target."""
        await self.store.make_bucket(bucket)
        await self.store.make_bucket(f"{bucket}-copy")
        for first in range(0, objects, PER_FOLDER):
            packed = io.BytesIO()
            with tarfile.open(fileobj=packed, mode="w") as archive:
                for number in range(first, min(objects, first + PER_FOLDER)):
                    entry = tarfile.TarInfo(f"{first}/{number}")
                    entry.size = SIZE
                    entry.mtime = int(time.time()) - 3600
                    archive.addfile(entry, io.BytesIO(os.urandom(SIZE)))
            await self.store.put(bucket, "all.tar", packed.getvalue(), (("x-amz-meta-snowball-auto-extract", "true"),))
            if first and first % (10 * PER_FOLDER) == 0:
                print(f"filled {first} of {objects}", flush=True)

    async def requests(self):
        """Return the number of requests so far, by operation."""
        text = await (await self.get("minio/metrics/v3/api/requests")).text()
        found = re.findall(r'^minio_api_requests_total\{name="(\w+)".*\} (\S+)', text, re.MULTILINE)
        return Counter({name: int(float(count)) for name, count in found})

    async def wait_for_last_write(self):
        puts = None
        while puts != (puts := (await self.requests())["PutObject"]):
            await asyncio.sleep(0.5)

    async def rclone(self, command, bucket, *flags):
        """Run rclone and return its processor time. With two remotes, it makes no server-side copies."""
        remote = {
            "TYPE": "s3", "PROVIDER": "Minio", "ENDPOINT": self.login.endpoint, "REGION": self.login.region,
            "ACCESS_KEY_ID": USER, "SECRET_ACCESS_KEY": self.login.secret_key,
        }  # fmt: skip
        variables = {f"RCLONE_CONFIG_{side}_{name}": value for side in ("FROM", "TO") for name, value in remote.items()}
        before_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        process = await asyncio.create_subprocess_exec(
            "rclone", command, f"from:{bucket}", f"to:{bucket}-copy", "--config", os.devnull, *flags,
            env={"PATH": os.environ["PATH"], "HOME": str(self.folder), **variables},
        )  # fmt: skip
        async with background(process):
            assert await process.wait() == 0, f"rclone {command} failed"
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before_s


class Bridge(Program):
    async def open(self, stack, python, twin, relay, login, entry):
        """Start with a bucket to warm up. `entry` is the table for a bucket, with `{0}` for its name."""
        await make_identity(SimpleNamespace(folder=self.folder, twin=twin), relay)
        self._settings = (
            f'relay = "{relay.url}"\nmnemonic-file = "me"\nredis = "embedded"\n[bridge]\nhttp = "{self.address}"\n'
            f'[bridge.s3]\nendpoint = "{login.endpoint}"\naccess-key = "{USER}"\nsecret-key = "{login.secret_key}"\n'
            + entry
        )
        self._configure(f"{self.folder.parent.name}-warm")
        await self.start(stack, python, "-m", "rmb_peer", "bridge", "--config", "gateway.toml")

    def _configure(self, bucket):
        self._bucket = bucket
        (self.folder / "gateway.toml").write_text(self._settings.format(bucket))

    async def switch_to(self, bucket):
        self._configure(bucket)
        self.process.send_signal(signal.SIGHUP)
        while not await self._status():
            await asyncio.sleep(0.05)

    async def _status(self):
        stores = (await (await self.get("health")).json())["stores"]
        entries = stores["published"] + stores["subscribed"]
        return next((one for one in entries if one.get("bucket", one.get("remote_bucket")) == self._bucket), {})

    async def wait_for(self, objects):
        """Wait until the copy is complete. Only a long time without progress is an error."""
        copied = 0
        moved_s = shown_s = time.monotonic()
        while (status := await self._status()).get("objects") != objects:
            now_s = time.monotonic()
            if status.get("objects", 0) > copied:
                copied = status["objects"]
                moved_s = now_s
            assert now_s - moved_s < STALL_S, status
            if now_s - shown_s > PROGRESS_S:
                shown_s = now_s
                print(f"copied {copied} of {objects} {status.get('last_error') or ''}", flush=True)
            await asyncio.sleep(0.5)


async def bridges(stack, folder, http, minio, python, *, follows_guide):
    """Start two bridges and let them copy one object. Return a function that copies a bucket and returns their time."""
    folder.mkdir()
    relay = await RelayProcess.start(folder / "relay")
    stack.push_async_callback(relay.end)
    await minio.fill(f"{folder.name}-warm", 1)
    offer = '[[bridge.publish.buckets]]\nbucket = "{0}"\nreaders = [2]\n'
    wish = '[[bridge.subscribe.buckets]]\nbucket = "{0}"\nlocal-bucket = "{0}-copy"\ntwin = 1\ntrash-days = 0\n'
    publisher = Bridge(folder / "publisher", http)
    subscriber = Bridge(folder / "subscriber", http)
    await publisher.open(stack, python, 1, relay, minio.login, offer + "read-only = true\n" * follows_guide)
    await subscriber.open(stack, python, 2, relay, minio.login, wish + "small-sidecars = false\n" * follows_guide)
    await subscriber.wait_for(1)
    pids = publisher.process.pid, subscriber.process.pid

    async def copy(bucket, objects):
        before_s = sum(map(cpu_s, pids))
        await publisher.switch_to(bucket)
        await subscriber.switch_to(bucket)
        await subscriber.wait_for(objects)
        await minio.wait_for_last_write()
        print(f"{bucket}: peak memory {max(map(peak_resident_bytes, pids)) >> 20} MiB", flush=True)
        return sum(map(cpu_s, pids)) - before_s

    return copy


async def measure(minio, copy, bucket, objects, check_flags):
    """Return the requests and the milliseconds of processor time for each object."""
    await minio.fill(bucket, objects)
    before = await minio.requests()
    took_ms = 1000 * await copy(bucket, objects) / objects
    requests = await minio.requests() - before
    assert requests["PutObject"] >= objects, requests
    print(f"{bucket}: {took_ms:.1f} ms, {dict(requests)}", flush=True)
    await minio.rclone("check", bucket, *check_flags)
    return requests.total() / objects, took_ms


@asynccontextmanager
async def running_minio():
    """Yield a temporary folder, an HTTP session and a MinIO."""
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)  # ends the servers
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rmb-objects-")))
        http = await stack.enter_async_context(aiohttp.ClientSession())
        minio = Minio(folder / "minio", http)
        await minio.open(stack)
        yield folder, http, minio


async def main(baseline, rounds, objects, only_bridges):
    async with running_minio() as (folder, http, minio), AsyncExitStack() as stack:
        ways = {"bridges": await bridges(stack, folder / "bridges", http, minio, sys.executable, follows_guide=True)}
        if baseline:
            ways["baseline"] = await bridges(stack, folder / "baseline", http, minio, baseline, follows_guide=False)
        if not only_bridges:
            ways["rclone"] = lambda bucket, _: minio.rclone("sync", bucket)
        rows = {name: [] for name in ways}
        for number in range(rounds):
            for name, copy in ways.items():
                flags = ["--exclude=/.rhio/**"] if name == "baseline" else []
                rows[name].append(await measure(minio, copy, f"{name}-{number}", objects, flags))
    return judge(rows)


def judge(rows):
    """Print the medians, and return whether the bridges meet their targets."""
    medians = {name: [median(column) for column in zip(*one, strict=True)] for name, one in rows.items()}
    for name, (requests, took_ms) in medians.items():
        print(f"{name}: {requests:.2f} requests and {took_ms:.1f} ms per object")
    ratio = 0
    if "baseline" in rows:
        ratio = median(ours[1] / theirs[1] for ours, theirs in zip(rows["bridges"], rows["baseline"], strict=True))
        print(f"ratio to the baseline's processor time: {ratio:.2f} (target: {RATIO_MAX})")
    return medians["bridges"][0] <= REQUESTS_MAX and ratio <= RATIO_MAX


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--baseline", help="the Python of an installation of 0.6.0")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--objects", type=int, default=500, help="per round")
    parser.add_argument("--only-bridges", action="store_true", help="use rclone only to check the copy")
    sys.exit(0 if asyncio.run(main(**vars(parser.parse_args()))) else 1)
