"""One streamed download between two gateways: its rate, and the processor time and peak memory of each process.

    python -m tests.benchmarks.streamed_download [--mib 1024] [--part-kib 128] [--round-trip-ms 150]

Service and caller use the SDK in this process, as does a TCP proxy that delays the relay's traffic without limiting its
bandwidth. The round trip is that between the gateways. The exit code is 1 if a process exceeds 150 MiB (VmHWM).
"""

import argparse
import asyncio
import json
import os
import re
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from rmb_peer.sdk import Client, Request, Service
from tests.support.ports import server_port
from tests.support.programs import RelayProgram, running, site

PEAK_MIB_MAX = 150


async def delayed(port: int, delay_s: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Forward one connection to `port`, with a delay in each direction."""

    async def pump(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        queue: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

        async def read() -> None:
            with suppress(ConnectionError):
                while data := await source.read(2**20):
                    queue.put_nowait((time.monotonic() + delay_s, data))
            queue.put_nowait((0.0, b""))

        reading = asyncio.create_task(read())
        while (item := await queue.get())[1]:
            await asyncio.sleep(item[0] - time.monotonic())
            target.write(item[1])
        target.close()
        await reading

    far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port, limit=2**20)
    with suppress(asyncio.CancelledError):
        await asyncio.gather(pump(reader, far_writer), pump(far_reader, writer))


def usage(pid: int) -> dict[str, float]:
    """Return a process's peak memory and processor time."""
    peak = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    assert peak is not None
    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return {"peak_mib": round(int(peak[1]) / 1024), "cpu_s": sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")}


async def download(folder: Path, mib: int, part_kib: int, round_trip_ms: float) -> int:
    """Run the download, print the figures and return the exit code."""
    part, count, port = os.urandom(part_kib * 1024), mib * 1024 // part_kib, server_port()
    async with AsyncExitStack() as stack:
        relay = RelayProgram(folder / "relay", "--domain", f"localhost:{port}")
        await stack.enter_async_context(running(relay))
        line = partial(delayed, relay.port, round_trip_ms / 4000)
        stack.callback((await asyncio.start_server(line, "127.0.0.1", port, limit=2**20)).close)
        planned = (site(folder / name, [f"ws://localhost:{port}"]) for name in ("caller", "service"))
        caller, server = await asyncio.gather(*map(stack.enter_async_context, planned))
        service = Service(server.store.url)

        @service.command("download")
        async def parts(_request: Request) -> AsyncIterator[bytes]:
            for _ in range(count):
                yield part

        serving = asyncio.create_task(service.serve())
        client = await stack.enter_async_context(Client(caller.store.url))
        began_s, received = time.monotonic(), 0
        async for answer in client.stream(server.twin, "download", b"", timeout_s=60):
            assert answer.payload == part
            received += 1
        took_s = time.monotonic() - began_s
        assert received == count
        service.stop()
        await serving
        pids = {"relay": relay.pid}
        for name, place in (("caller", caller), ("service", server)):
            pids[f"{name} gateway"] = place.gateway.pid
            pids[f"{name} Redis"] = (await place.redis.info("server"))["process_id"]
        children = (path.read_text().split() for path in Path(f"/proc/{relay.pid}/task").glob("*/children"))
        pids["relay Redis"] = int([pid for pids_of_thread in children for pid in pids_of_thread][-1])
        used = {name: usage(pid) for name, pid in pids.items()}
    print(json.dumps({"mib_per_s": round(mib / took_s, 1), **used}, indent=1))
    return int(any(one["peak_mib"] > PEAK_MIB_MAX for one in used.values()))


def main() -> int:
    """Parse the arguments and run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=1024)
    parser.add_argument("--part-kib", type=int, default=128)
    parser.add_argument("--round-trip-ms", type=float, default=150)
    given = parser.parse_args()
    with TemporaryDirectory() as folder:
        return asyncio.run(download(Path(folder), given.mib, given.part_kib, given.round_trip_ms))


if __name__ == "__main__":
    sys.exit(main())
