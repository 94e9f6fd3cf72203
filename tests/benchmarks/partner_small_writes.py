"""How much one site's 400 small writes a second delay another site's request across a partnership.

    python -m tests.benchmarks.partner_small_writes

All limits have their defaults. Each round measures an idle link, and then one on which twenty connections write to an
echo service. The exit code is 1 if the median of the added times misses its target.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from contextlib import AsyncExitStack, closing, suppress
from pathlib import Path
from statistics import median

from rmb_peer.sdk import Client
from tests.benchmarks.end_to_end import COMMAND, programs_at_the_ends
from tests.benchmarks.network_setup import operate, reached
from tests.benchmarks.partner_requests import start_gateway, start_partners
from tests.support.ports import server_port
from tests.support.programs import Program, running

ADDED_S_MAX = 0.2
CONNECTIONS, WRITES_PER_S, READING = 20, 20, bytes(20)


async def echo(reader, writer):
    with closing(writer), suppress(ConnectionError):
        while data := await reader.read(65536):
            writer.write(data)


async def write_readings(port: int, seconds: float, number: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    began_s, count = time.monotonic() + number / CONNECTIONS / WRITES_PER_S, int(seconds * WRITES_PER_S)
    with closing(writer):
        for written in range(count):
            await asyncio.sleep(began_s + written / WRITES_PER_S - time.monotonic())
            writer.write(READING)
        await reader.readexactly(count * len(READING))


async def request_times(client: Client, twin: int, seconds: float) -> list[float]:
    times, end_s = [], time.monotonic() + seconds
    while (began_s := time.monotonic()) < end_s:
        await client.call(twin, COMMAND, b"x")
        times.append(time.monotonic() - began_s)
        await asyncio.sleep(0.1)
    return times


async def measure(folder: Path, rounds: int, seconds: float) -> bool:
    async with AsyncExitStack() as stack:
        globex, acme, office, warehouse = await start_partners(stack, folder, allow="*@globex:*")
        plant = await start_gateway(stack, folder / "plant", globex, globex)
        await operate(globex, "partner", "share", "acme", "plant")

        async def is_imported() -> bool:
            return len((await operate(acme, "partner", "list"))[0]["imported"]) == 2

        await reached(is_imported)
        service, port = server_port(), server_port()
        stack.callback((await asyncio.start_server(echo, "127.0.0.1", service)).close)
        for site, text, *words in (
            (warehouse, "serving", "serve", "readings", "--tcp", f"127.0.0.1:{service}"),
            (plant, "listening", "forward", str(port), "warehouse@acme", "readings"),
        ):
            program = await stack.enter_async_context(running(Program("rmb_peer", *words, "-r", site.store.url)))
            await program.event(text)
        await stack.enter_async_context(programs_at_the_ends(office.store, warehouse.store, warehouse.twin))
        client, added = await stack.enter_async_context(Client(office.store.url)), []
        for _ in range(rounds):
            idle_s = median(await request_times(client, warehouse.twin, 3))
            writing = asyncio.gather(*(write_readings(port, seconds, number) for number in range(CONNECTIONS)))
            await asyncio.sleep(seconds / 2)  # until the partner's burst is used up
            busy = await request_times(client, warehouse.twin, seconds / 2)
            await writing
            added.append(median(busy) - idle_s)
            print(f"idle {idle_s:.3f} s; beside the writes {median(busy):.3f} s, at most {max(busy):.3f} s")
        print(f"added: {median(added):.3f} s (target: {ADDED_S_MAX} s)")
        return median(added) <= ADDED_S_MAX


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=25, help="of writing in each round")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="rmb-bench-") as folder:
        return int(not asyncio.run(measure(Path(folder), options.rounds, options.seconds)))


if __name__ == "__main__":
    sys.exit(main())
