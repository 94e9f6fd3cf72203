"""Ten gateways in one topic, as a helper of the benchmark: `python -m tests.benchmarks.topics_run FOLDER relay|direct`.

For direct links it moves into a network of its own. A delivery is a message in the list of another gateway.
"""

import asyncio
import json
import os
import sys
import time
from pathlib import Path
from statistics import median

import orjson

from rmb_peer.queues import keys
from rmb_peer.queues.codec.topic_messages import NewPublication, write_publication
from tests.benchmarks.end_to_end import programs_at_the_ends
from tests.benchmarks.machine import children, cpu_s
from tests.support import own_network
from tests.support.programs import Network, Site, network
from tests.support.topics import DIRECT, HTTP, LIST, all_direct, counted, joined, subscribe

GATEWAYS, PAYLOAD_BYTES = 10, 500
TOPIC = "bench"
SAID = write_publication(NewPublication(None, TOPIC, bytes(PAYLOAD_BYTES), None, None))
PATIENCE_S = 60.0
LOOK_S = 0.05
"""Readers take what has come this often, so that they leave the processors to what is measured."""


def used_s(net: Network) -> float:
    """Processor time of gateways, relay and all their stores."""
    own = [pid for place in net.sites for pid in (place.gateway.pid, place.store.pid)]
    return sum(map(cpu_s, (*own, net.relay.pid, *children(net.relay.pid))))


async def say(authors: list[Site], count: int, per_s: float) -> None:
    """All at once, or one by one at this rate."""
    if not per_s:
        await asyncio.gather(
            *(one.redis.lpush(keys.PUBLICATIONS, *[SAID] * (count // len(authors))) for one in authors)
        )
        return

    async def in_turn(first: int, place: Site) -> None:
        for number in range(first, count, len(authors)):
            await asyncio.sleep(began_s + number / per_s - time.monotonic())
            await place.redis.lpush(keys.PUBLICATIONS, SAID)

    began_s = time.monotonic()
    await asyncio.gather(*(in_turn(*each) for each in enumerate(authors)))


async def hear(place: Site, count: int) -> None:
    while count:
        _, some = await place.redis.blmpop(0, 1, LIST, direction="RIGHT", count=count)
        assert not any(orjson.loads(raw)["missed"] for raw in some), f"twin {place.twin} has missed something"
        count -= len(some)
        await asyncio.sleep(LOOK_S if count else 0)


async def spread_s(net: Network, authors: list[Site], count: int, per_s: float = 0) -> float:
    """From the first push until everybody has everything."""
    began_s = time.monotonic()
    async with asyncio.timeout(PATIENCE_S):
        await asyncio.gather(say(authors, count, per_s), *(hear(place, count) for place in net.sites))
    return time.monotonic() - began_s


async def measure(net: Network, request_s: float, authors: int, count: int, per_s: float) -> dict[str, float]:
    before, before_s = await counted(*net.sites), used_s(net)
    took_s = await spread_s(net, net.sites[:authors], count, per_s)
    deliveries = count * (GATEWAYS - 1)
    each_s = (used_s(net) - before_s) / deliveries
    lone_s = []
    for place in net.sites[:3]:
        await asyncio.sleep(0.2)
        lone_s.append(await spread_s(net, [place], 1))
    counts = await counted(*net.sites) - before
    return {
        "per_s": deliveries / took_s,
        "cpu_us": each_s * 1e6,
        "by_request": each_s / request_s,
        "redundancy": counts["duplicates"] / counts["batches"],
        "lone_ms": median(lone_s) * 1000,
    }


async def one_request_s(net: Network) -> float:
    """Processor time of a request and its answer, with ten in flight: what one pays without a topic."""
    near, far = net.sites[:2]
    async with programs_at_the_ends(near.store, far.store, far.twin) as asker:
        for duration_s in (0.2, 1.0):  # the first one warms up
            before_s = used_s(net)
            seen = await asker.tell(in_flight=GATEWAYS, payload_bytes=PAYLOAD_BYTES, duration_s=duration_s)
        return (used_s(net) - before_s) / seen["answers"]


async def main(folder: Path, direct: bool) -> None:
    async with network(folder, *[HTTP + DIRECT * direct] * GATEWAYS) as net:
        request_s = await one_request_s(net)
        for place in net.sites:
            await subscribe(place, TOPIC)
        await joined(*net.sites, topic=TOPIC)
        if direct:
            await all_direct(*net.sites)
        await spread_s(net, net.sites, 100, 50)  # a tree forms
        while line := await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await measure(net, request_s, **json.loads(line))), flush=True)


if __name__ == "__main__":
    if sys.argv[2] == "direct" and not own_network.is_alone():
        words = own_network.command(sys.executable, *sys.orig_argv[1:])
        os.execvp(words[0], words)
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2] == "direct"))
