"""Real processes: a relay that restarts again and again under load loses nothing and repeats nothing."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from tests.support.gateways import request_json
from tests.support.programs import Network, Site, network, payload

ED25519 = ("--key-type", "ed25519")
PAUSE_S = 0.02
"""Between two requests of one gateway: 50 a second."""


async def ask(place: Site, destination: int, ended: asyncio.Event) -> list[str]:
    """Push a request every `PAUSE_S` until the relay restarts no more; the references of all."""
    references: list[str] = []
    while not ended.is_set():
        references.append(f"{place.twin}-{len(references)}")
        request = request_json(destination, ref=references[-1], exp=300)
        await place.redis.lpush("msgbus.system.local", request)
        await asyncio.sleep(PAUSE_S)
    return references


async def restart(net: Network, times: int, period_s: float, ended: asyncio.Event) -> None:
    """Stop the relay, kill it, and so on, each time after it has run for the rest of the period."""
    ways: list[Callable[[], Awaitable[object]]] = [net.relay.stop, net.relay.kill]
    await asyncio.sleep(period_s)
    for number in range(times):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(asyncio.sleep(period_s))
            await ways[number % 2]()
            await net.relay.start()
    ended.set()


@pytest.mark.parametrize(
    ("times", "period_s"),
    [(2, 0.5), pytest.param(10, 6.0, marks=[pytest.mark.long_simulation, pytest.mark.timeout(300)])],
)
@pytest.mark.slow
async def test_every_request_is_answered_once(tmp_path: Path, times: int, period_s: float) -> None:
    """One gateway speaks rmb.2 with the relay, the other rmb.1, and each asks the other."""
    async with network(tmp_path, ED25519, ED25519, protocols=("rmb.2", "rmb.1")) as net:
        a, b = net.sites
        for place in net.sites:
            place.serve("test.echo")
        for place, other in ((a, b), (b, a)):  # a site's first lookup needs the registry, which stops with the relay
            await place.redis.lpush("msgbus.system.local", request_json(other.twin, exp=300))
            assert payload((await place.pop_all(1))[0]) == b"hello"
        ended = asyncio.Event()
        _, *asked = await asyncio.gather(
            restart(net, times, period_s, ended), ask(a, b.twin, ended), ask(b, a.twin, ended)
        )
        for place, references in zip(net.sites, asked, strict=True):
            answers = await place.pop_all(len(references), patience_s=60.0)
            assert [answer["err"] for answer in answers if answer["err"]] == []
            assert {payload(answer) for answer in answers} == {b"hello"}
            assert Counter(answer["ref"] for answer in answers) == Counter(references)
            print(f"twin {place.twin}: {len(references)} requests, {len(answers)} answers")
        for place in net.sites:
            assert await place.redis.llen("my-ret") == 0, "a request was answered twice"
