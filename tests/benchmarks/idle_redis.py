"""What an idle gateway and an idle relay cost at a provider: connections to Redis, and commands a day.

    python -m tests.benchmarks.idle_redis

Each has a server of its own, whose statistics also count the commands in scripts. No worker runs.
"""

import argparse
import asyncio
import json
import time
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from redis.asyncio import Redis

from tests.benchmarks.network_setup import join_gateway, start_direct_relay
from tests.support.programs import running

STARTUP_S = 20.0
DAY_S = 24 * 3600


async def cost(redis: Redis, seconds: float) -> dict[str, float]:
    """Measure one server, without this client's own connection and command."""
    before = await redis.info()
    began_s = time.monotonic()
    await asyncio.sleep(seconds)
    after = await redis.info()
    commands = after["total_commands_processed"] - before["total_commands_processed"] - 1
    millions = commands / (time.monotonic() - began_s) * DAY_S / 1e6
    return {"connections": after["connected_clients"] - 1, "million commands a day": round(millions, 2)}


async def run(folder: Path, seconds: float) -> dict[str, dict[str, float]]:
    async with AsyncExitStack() as stack:
        relay = await start_direct_relay(stack, folder / "relay", "--network", "acme")
        gateway = await join_gateway(stack, folder / "gateway", relay)
        await stack.enter_async_context(running(gateway.program))
        await gateway.program.event("now connected")
        await asyncio.sleep(STARTUP_S)
        costs = await asyncio.gather(cost(gateway.redis, seconds), cost(relay.redis, seconds))
        return dict(zip(("gateway", "relay"), costs, strict=True))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=120.0, metavar="S", help="(default: %(default)s)")
    with TemporaryDirectory(prefix="rmb-bench-") as temporary:
        print(json.dumps(asyncio.run(run(Path(temporary), parser.parse_args().seconds)), indent=2))
