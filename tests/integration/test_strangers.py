"""Two ordinary gateways beside strangers who send all that the relay lets them."""

import asyncio
import sys
import time
from collections import Counter
from pathlib import Path

import pytest
from aiohttp import ClientSession
from redis.asyncio import Redis

from relay.registry.store import RegistryStore
from rmb_peer.embedded.valkey_socket import url_in
from tests.support.hosted_registry import signer
from tests.support.programs import Network, Site, network, payload
from tests.support.relay import metric

pytestmark = pytest.mark.real_start

ED25519 = ("--key-type", "ed25519")
RATE_PER_S = 50
RATE = ("--rate-messages", f"{RATE_PER_S}/s,100", "--stored-bytes", "33554432")
"""What each stranger may send here. Together they must not need all processors of a small machine, which no limit of a
relay can share out."""

RSS_GROWTH_MAX = 128 * 1024
"""KiB that any process may grow by: less than what is sent in a minute would take if it were kept."""


async def enter(net: Network, first: int, count: int) -> list[int]:
    """Twins with keys of tests, in the registry of the relay; their ids."""
    async with Redis.from_url(url_in(net.relay.folder)) as store:
        registry = RegistryStore(store)
        relays = frozenset({f"localhost:{net.relay.port}"})
        keys = [signer(str(number), "ed25519") for number in range(first, first + count)]
        return [(await registry.put(key, relays, None)).id for key in keys]


async def ask(place: Site, destination: int, seconds: float) -> list[float]:
    """Requests one after another, at most 10 a second; how long each took. None may fail, or be answered twice."""
    times: list[float] = []
    until_s = time.monotonic() + seconds
    references: Counter[str] = Counter()
    while time.monotonic() < until_s:
        began_s = time.monotonic()
        await place.push(destination, ref=f"{len(times)}", exp=60)
        answer = await place.pop()
        times.append(time.monotonic() - began_s)
        assert (answer["err"], payload(answer)) == (None, b"hello"), answer
        references[answer["ref"]] += 1
        await asyncio.sleep(0.1)
    assert set(references.values()) == {1}
    assert await place.redis.llen("my-ret") == 0
    return times


def p99_ms(times: list[float]) -> float:
    return sorted(times)[len(times) * 99 // 100] * 1000


def rss_kib(pid: int) -> int:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmRSS:")[2].split()[0])


def processes(net: Network) -> dict[str, int]:
    """Resident memory of the relay, its store, and the gateways."""
    relay = net.relay.pid
    [store] = Path(f"/proc/{relay}/task/{relay}/children").read_text().split()[:1]
    names = {"relay": relay, "store": int(store), **{f"gateway {site.twin}": site.gateway.pid for site in net.sites}}
    return {name: rss_kib(pid) for name, pid in names.items()}


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize(
    ("strangers", "seconds"),
    [
        pytest.param(5, 1.0, marks=pytest.mark.long_simulation),
        pytest.param(50, 60.0, marks=[pytest.mark.long_simulation, pytest.mark.timeout(400)]),
    ],
)
async def test_strangers_at_full_rate(tmp_path: Path, strangers: int, seconds: float) -> None:
    """The gateways lose nothing, and no process grows without bound. Over a minute, the slowest percent of their
    requests takes less than three times as long as on a quiet relay."""
    async with network(tmp_path, ED25519, ED25519, relay_flags=RATE) as net:
        a, b = net.sites
        for place in net.sites:
            place.serve("test.echo")
        ids = await enter(net, 1000, strangers)
        away = await enter(net, 2000, 3)
        await asyncio.gather(ask(a, b.twin, 0.5), ask(b, a.twin, 0.5))
        quiet = await asyncio.gather(ask(a, b.twin, seconds / 3), ask(b, a.twin, seconds / 3))
        before = processes(net)
        targets = ",".join(map(str, (a.twin, b.twin, *away)))
        noise = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "tests.support.strangers", net.relay.url, str(seconds), targets),
            *(str(ids[0]), str(strangers), "1000"),
            stdout=asyncio.subprocess.PIPE,
        )
        loud = await asyncio.gather(ask(a, b.twin, seconds), ask(b, a.twin, seconds))
        out, _ = await noise.communicate()
        after = processes(net)
        sent = int(out)
        figures = [(p99_ms(still), p99_ms(busy)) for still, busy in zip(quiet, loud, strict=True)]
        print(f"strangers sent {sent} messages; p99 quiet and loud, ms: {figures}; KiB: {before} then {after}")
        async with ClientSession() as http, http.get(f"http://127.0.0.1:{net.relay.port}/metrics") as answer:
            routed = metric(await answer.text(), "rmb_cache_hits_total")  # much of `sent` is in buffers
        assert routed >= 0.95 * strangers * RATE_PER_S * seconds, "the strangers did not reach their rate"
        assert all(after[name] - before[name] < RSS_GROWTH_MAX for name in before)
        if seconds >= 60:
            assert all(busy < 3 * still for still, busy in figures), figures
