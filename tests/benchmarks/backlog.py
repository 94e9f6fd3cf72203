"""Measures what a backlog of orders costs its sender, beside JetStream and our NATS bridge, and judges the growth."""

import argparse
import asyncio
import sys
import time
from base64 import b64encode
from collections.abc import Awaitable, Iterator
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from nats.js.api import ExternalStream, StreamSource

from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.queues import keys
from tests.benchmarks.helper import BenchmarkFailed
from tests.benchmarks.machine import children, resident_bytes
from tests.benchmarks.readme_network import stored_bytes
from tests.faults.backlogs.gateway_rows import DURABLE, redis_of, submit
from tests.faults.backlogs.nats_rows import BridgedLog, add_stream, jetstream, start_worker
from tests.faults.backlogs.programs import OFFICE, PYTHON
from tests.faults.backlogs.row import ALL, Row
from tests.support.ports import server_port
from tests.support.processes import run_peer

GROWTH_MAX = 1.2
"""Ten times the backlog may take twelve times the memory and time."""
ORDER_BYTES_MAX = 1000
COMMAND_S_MAX = 2.0


@dataclass(frozen=True)
class Figures:
    """`resident_bytes` are those of the sender's processes. `stored_bytes` is what the backlog adds to its Redis."""

    count: int
    resident_bytes: int
    stored_bytes: int
    accept_s: float
    restart_s: float
    drain_s: float
    commands_s: dict[str, float]


class System(Row):
    """`senders` are the programs at the site where the backlog waits."""

    absent = OFFICE
    senders: tuple[str, ...]

    async def stored_bytes(self) -> int:
        return 0

    async def time_commands(self) -> dict[str, float]:
        return {}

    def resident_bytes(self) -> int:
        pids = [self.programs[name].process.pid for name in self.senders]
        return sum(resident_bytes(each) for pid in pids for each in (pid, *children(pid)))

    async def restart_senders(self) -> None:
        """Return when the site accepts a message again."""
        for name in reversed(self.senders):
            await self.stop(name)
        for name in self.senders:
            await self.start(name)
        await self.send_from_each(1)


class Gateways(System):
    senders = ("shop",)
    reader_stops_with = OFFICE

    async def set_up(self) -> None:
        await self.programs.start_network("shop", OFFICE)
        await self.programs.start_gateway("shop", "--durable-share", 85, "--durable-bytes-max", "1GiB")
        await self.programs.start_gateway(OFFICE)
        url = url_in(self.folder / OFFICE / "store")
        await self.programs.add("reader", "reading", *PYTHON, "tests.benchmarks.backlog_worker", url).start()

    async def send(self, author: str, texts: list[str]) -> None:
        requests = [
            DURABLE | {"ver": 1, "exp": 0, "now": 0, "dst": [OFFICE], "dat": b64encode(text.encode()).decode()}
            for text in texts
        ]
        receipt = await submit(self.folder / author, keys.LOCAL_REQUESTS, requests)
        self._last_uid = receipt["uid"]

    async def stored_bytes(self) -> int:
        async with redis_of(self.folder / "shop") as redis:
            return await stored_bytes(redis)

    async def time_commands(self) -> dict[str, float]:
        lines = (["status"], ["queues"], ["where", self._last_uid])
        return {line[0]: await seconds(self._inspect(*line)) for line in lines}

    async def _inspect(self, *words: str) -> None:
        """The output must name the destination. The exit code is not 0 for a message that still waits."""
        ended = await run_peer(*words, "--config", str(self.folder / "shop"))
        if OFFICE.encode() not in ended.out:
            raise BenchmarkFailed(f"{words[0]} does not show the backlog: {ended}")


class Bridges(BridgedLog, System):
    senders = ("source", "shop")


class JetStream(BridgedLog, System):
    """The reader's server is a leaf node, whose stream has the sender's as its source."""

    absent = "target"
    senders = ("source",)

    async def set_up(self) -> None:
        address = f"127.0.0.1:{server_port()}"
        self._source_url = await self.programs.start_nats("source", f'leafnodes {{ listen: "{address}" }}')
        await add_stream(self._source_url)
        url = await self.programs.start_nats("target", f'leafnodes {{ remotes: [{{ url: "nats://{address}" }}] }}')
        async with jetstream(url) as streams:
            source = StreamSource("BACKLOG", external=ExternalStream("$JS.source.API"))
            await streams.add_stream(name="BACKLOG", sources=[source])
        await start_worker(self.programs, url)


SYSTEMS = {"durable": Gateways, "jetstream": JetStream, "bridge": Bridges}


async def seconds(work: Awaitable[object]) -> float:
    began_s = time.monotonic()
    await work
    return time.monotonic() - began_s


async def measure(system: System, count: int) -> Figures:
    async with system.programs.stack:
        await system.set_up()
        await system.send_from_each(1)
        await system.read_until(1)
        await system.stop(system.absent)
        empty_bytes = await system.stored_bytes()
        accept_s = await seconds(system.send_from_each(count))
        added_bytes = await system.stored_bytes() - empty_bytes
        resident = system.resident_bytes()
        while_offline = await system.time_commands()
        restart_s = await seconds(system.restart_senders())
        await system.start(system.absent)
        await system.read_until(2)
        while_draining = await system.time_commands()
        system.be_quick_until(ALL)
        drain_s = await seconds(system.read_until(len(system.accepted)))
    if violations := system.violations():
        raise BenchmarkFailed("; ".join(violations))
    commands_s = {name: max(while_offline[name], while_draining[name]) for name in while_offline}
    return Figures(count, resident, added_bytes, accept_s, restart_s, drain_s, commands_s)


def targets(small: Figures, large: Figures) -> Iterator[tuple[str, float, float]]:
    """Yield each target's name, the measured value, and its limit."""
    growth_max = GROWTH_MAX * large.count / small.count
    yield "growth of the resident memory", large.resident_bytes / small.resident_bytes, growth_max
    yield "growth of the data in Redis", large.stored_bytes / small.stored_bytes, growth_max
    yield "growth of the time to accept", large.accept_s / small.accept_s, growth_max
    yield "growth of the time to restart", large.restart_s / small.restart_s, growth_max
    yield "growth of the time to drain", large.drain_s / small.drain_s, growth_max
    yield "bytes in Redis per waiting order", large.stored_bytes / large.count, ORDER_BYTES_MAX
    for name, large_s in large.commands_s.items():
        yield f"seconds for `{name}`", max(small.commands_s[name], large_s), COMMAND_S_MAX


def table_row(name: str, one: Figures) -> str:
    return (
        f"| {name} | {one.count:,} | {one.resident_bytes / 2**20:.0f} MiB | {one.count / one.accept_s:,.0f} "
        f"| {one.restart_s:.1f} s | {one.count / one.drain_s:,.0f} |"
    )


async def main(sizes: list[int], systems: list[str]) -> int:
    print("| System | Waiting | Sender's memory | Accepted a second | Restart | Drained a second |")
    print("|---|---|---|---|---|---|")
    figures: dict[str, list[Figures]] = {name: [] for name in systems}
    for name, runs in figures.items():
        for count in sorted(sizes):
            with TemporaryDirectory() as folder:
                runs.append(await measure(SYSTEMS[name](Path(folder)), count))
            print(table_row(name, runs[-1]), flush=True)
    judged = list(targets(*figures["durable"])) if "durable" in figures else []
    for name, value, limit in judged:
        print(f"{'met' if value <= limit else 'MISSED'}: {name} is {value:.1f}, and may be {limit:g}")
    return int(any(value > limit for _, value, limit in judged))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sizes", nargs=2, type=int, default=[30_000, 300_000], metavar=("SMALL", "LARGE"))
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    sys.exit(asyncio.run(main(**vars(parser.parse_args()))))
