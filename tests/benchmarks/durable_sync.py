"""What the sync before durable receipts and acknowledgements costs: `python -m tests.benchmarks.durable_sync`.

Two sites with an embedded Redis take turns with two that use the same server as an external one, which they do not
sync. TMPDIR selects the disk. The exit code is 1 unless the rates keep 80 %.
"""

import asyncio
import json
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median

from rmb_peer.durable.keys import AWAITED_DEADLINES
from rmb_peer.queues.keys import LOCAL_REQUESTS
from tests.support.embedded_site import embedded_site
from tests.support.programs import Site, network, new_secret
from tests.support.waiting import until

ROUNDS = 7
MESSAGES = 4000
LONE_MESSAGES = 20
RATE_SHARE_MIN = 0.8


async def accept_s(sender: Site, twin: int, count: int) -> float:
    """Return the seconds until `count` messages of 1 kB have their receipts."""
    fields = {"dst": twin, "cmd": "order", "json": "x" * 1000, "ret": "my-ret", "receipt": "accepted"}
    request = json.dumps(fields | {"one_way": True, "keep": 3600})
    began_s = time.monotonic()
    await sender.redis.lpush(LOCAL_REQUESTS, *[request] * count)
    await sender.pop_all(count)
    return time.monotonic() - began_s


async def one_round(sender: Site, receiver: Site) -> dict[str, float]:
    """Build a backlog while the receiver is offline, and let it drain."""
    await receiver.gateway.stop()
    await receiver.redis.connection_pool.disconnect()
    lone_s = median([await accept_s(sender, receiver.twin, 1) for _ in range(LONE_MESSAGES)])
    accepted_s = await accept_s(sender, receiver.twin, MESSAGES)
    await receiver.gateway.start()
    requests = await receiver.pop_all(LONE_MESSAGES, "msgbus.order")
    began_s = time.monotonic()
    requests += await receiver.pop_all(MESSAGES, "msgbus.order")
    drained_s = time.monotonic() - began_s
    for request in requests:
        await receiver.respond(request)
    await until(lambda: sender.redis.exists(AWAITED_DEADLINES), equals=0)
    return {"lone_ms": 1000 * lone_s, "accepted_per_s": MESSAGES / accepted_s, "drained_per_s": MESSAGES / drained_s}


async def run(folder: Path) -> bool:
    """Print the medians, and return whether the rates suffice."""
    async with network(folder, (), ()) as net, AsyncExitStack() as stack:
        sites = [await stack.enter_async_context(embedded_site(folder / n, net.relay.url, new_secret())) for n in "ab"]
        rounds = [(await one_round(*sites), await one_round(*net.sites)) for _ in range(ROUNDS)]
    ratios = {name: median(synced[name] / control[name] for synced, control in rounds) for name in rounds[0][0]}
    for name, ratio in ratios.items():
        print(f"{name}: {median(synced[name] for synced, _ in rounds):.1f}, {ratio:.2f} of that without a sync")
    return min(ratios["accepted_per_s"], ratios["drained_per_s"]) >= RATE_SHARE_MIN


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="rmb-bench-") as temporary:
        sys.exit(0 if asyncio.run(run(Path(temporary))) else 1)
