"""Topics under load while gateways and the relay are killed, paused and cut off; the simulator's referee judges."""

import asyncio
import json
import os
import random
import signal
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from itertools import count
from pathlib import Path

from rmb_peer.runtime.concurrency.tasks import Stopped, until_stopped
from tests.faults.parts import Line
from tests.simulation.gossip.referee import Referee
from tests.support.programs import Program, RelayProgram, Site, payload, running, site
from tests.support.topics import LIST, joined, publish, subscribe

FAULTS = ("kill", "pause", "cut", "kill the relay")
LARGE_EVERY = 97
"""One of so many messages is too large to travel within gossip."""

SETTLE_S = 150.0
"""After the last fault. A lost neighbor is tried again once a minute."""


class Campaign:
    """Everybody speaks in every topic, and has a durable subscription there. Each topic has its own referee."""

    def __init__(self, relay: RelayProgram, lines: list[Line], sites: list[Site], topics: int, seed: int) -> None:
        self.referees = {f"topic {number}": Referee() for number in range(topics)}
        self.named_missed: list[object] = []
        self._relay, self._lines, self._sites = relay, lines, sites
        self._random = random.Random(seed)
        self._speaking = True

    async def run(self, faults: Sequence[str], per_s: float, away_s: float) -> None:
        for topic in self.referees:
            for place in self._sites:
                await subscribe(place, topic, durable=True)
            await joined(*self._sites, topic=topic)
        async with until_stopped() as tasks:
            for place in self._sites:
                tasks.create_task(self._listen(place))
            speaking = tasks.create_task(self._speak(per_s, random.Random(self._random.random())))
            for fault in faults:
                await asyncio.sleep(self._random.uniform(0.1, 1) * away_s / 2)
                await self._inflict(fault, self._random.uniform(0.1, 1) * away_s)
            self._speaking = False
            await speaking
            with suppress(TimeoutError):
                async with asyncio.timeout(SETTLE_S):
                    while self.verdict()["lost"]:
                        await asyncio.sleep(0.2)
            raise Stopped

    def verdict(self) -> dict[str, int]:
        referees = self.referees.values()
        return {
            "lost": sum(each.outstanding() for each in referees),
            "twice": sum(each.delivered_twice for each in referees),
            "out of order": sum(each.out_of_order for each in referees),
        }

    def lost(self) -> Counter[tuple[str, int, int]]:
        """By topic, author and receiver."""
        return Counter(
            (topic, message.author, receiver)
            for topic, referee in self.referees.items()
            for message in referee.latest(referee.round.expected)
            for receiver in message.waiting
        )

    async def _speak(self, per_s: float, chance: random.Random) -> None:
        everybody, numbers = [place.twin for place in self._sites], count()
        while self._speaking:
            place, topic = chance.choice(self._sites), chance.choice(list(self.referees))
            some = [next(numbers) for _ in range(chance.randint(1, 9))]
            texts = [str(number).ljust(500 if number % LARGE_EVERY else 20_000) for number in some]
            for text in texts:
                self.referees[topic].sent(place.twin, text.encode(), everybody)
            await publish(place, topic, *texts)
            await asyncio.sleep(len(texts) / per_s)

    async def _listen(self, place: Site) -> None:
        while True:
            _, some = await place.redis.blmpop(0, 1, LIST, direction="RIGHT", count=1000)
            for message in map(json.loads, some):
                if message["missed"]:
                    self.named_missed.append((place.twin, message["top"], message["src"], message["missed"]))
                if message["dat"] is not None:
                    self.referees[message["top"]].delivered(place.twin, payload(message), 0, 0.0)
            await asyncio.sleep(0.1)

    async def _inflict(self, fault: str, for_s: float) -> None:
        index = self._random.randrange(len(self._sites))
        program: Program = self._relay if fault == "kill the relay" else self._sites[index].gateway
        print(f"{fault}: twin {self._sites[index].twin}, {for_s:.1f} s")
        if fault == "cut":
            for _ in range(round(for_s / 0.02)):
                self._lines[index].cut()
                await asyncio.sleep(0.02)
        elif fault == "pause":
            os.kill(program.pid, signal.SIGSTOP)
            try:
                await asyncio.sleep(for_s)
            finally:
                os.kill(program.pid, signal.SIGCONT)
        else:
            await program.kill()
            await asyncio.sleep(for_s)
            await program.start()


async def check_campaign(
    folder: Path, flags: Sequence[tuple[str, ...]], *, topics: int, rounds: int, per_s: float, away_s: float, seed: int
) -> None:
    """A gateway for each of `flags`; each fault once in a round, for up to `away_s`."""
    async with AsyncExitStack() as stack:
        lines = [await stack.enter_async_context(Line(str(number))) for number in range(len(flags))]
        relay = RelayProgram(folder / "relay", "-m", *(f"localhost:{each.port}" for each in lines))
        await stack.enter_async_context(running(relay))
        sites = []
        for each, own in zip(lines, flags, strict=True):
            each.target = relay.port
            sites.append(
                await stack.enter_async_context(site(folder / each.name, [f"ws://localhost:{each.port}"], *own))
            )
        campaign = Campaign(relay, lines, sites, topics, seed)
        await campaign.run(random.Random(seed).sample(FAULTS * rounds, len(FAULTS) * rounds), per_s, away_s)
        for place in sites:
            assert place.gateway.runs, place.gateway.events[-20:]
    expected = sum(each.round.expected for each in campaign.referees.values())
    print(f"{expected} deliveries: {campaign.verdict()}")
    assert expected
    assert not any(campaign.verdict().values()), f"{sorted(campaign.lost().items())}\n{campaign.named_missed}"
    assert not campaign.named_missed
