"""One topic among ten gateways, through a relay and over direct links."""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from tests.benchmarks.helper import helper
from tests.benchmarks.parts.part import NETWORK_S, Part
from tests.benchmarks.rounds import Case
from tests.benchmarks.settings import Settings
from tests.support import own_network

BURST = 5000
STEADY_PER_S = 700
"""Messages that are offered one by one: 6,300 deliveries a second."""


async def start(route: str, stack: AsyncExitStack, folder: Path, settings: Settings) -> Sequence[Case]:
    """Bursts, which fill their batches, and a steady stream, which does not."""
    if route == "direct" and not (find_spec("iroh") and own_network.is_possible()):
        return []
    swarm = await stack.enter_async_context(helper("tests.benchmarks.topics_run", str(folder / route), route))
    stack.push_async_callback(swarm.leave)
    steady = round(STEADY_PER_S * max(2.0, settings.seconds))
    return [
        Case("topics", f"{route}, {name}", partial(swarm.tell, authors=authors, count=count, per_s=per_s))
        for name, authors, count, per_s in (
            ("burst of one author", 1, BURST, 0),
            ("burst of ten authors", 10, BURST, 0),
            (f"ten authors, {STEADY_PER_S} a second one by one", 10, steady, STEADY_PER_S),
        )
    ]


def estimate_s(settings: Settings) -> float:
    """Starting, and all runs."""
    return 2 * (3 * NETWORK_S + settings.rounds * (5.0 + max(2.0, settings.seconds)))


PART = Part("topics", "one topic among ten gateways", [partial(start, "relay"), partial(start, "direct")], estimate_s)
