"""The same requests through our programs and through those of another make, in turns."""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import cycle
from pathlib import Path

from tests.benchmarks.end_to_end import Load, Route, route
from tests.benchmarks.other_make import other_route
from tests.benchmarks.parts.part import NETWORK_S, Part
from tests.benchmarks.parts.requests import TURN_S, WARM_S, bytes_text
from tests.benchmarks.rounds import Case, Figures
from tests.benchmarks.settings import KIB, LONE, MANY, SOME, Settings

LOADS = (Load(MANY, 100), Load(SOME, 100), Load(SOME, 64 * KIB), Load(LONE, 100))


async def start(stack: AsyncExitStack, folder: Path, settings: Settings) -> Sequence[Case]:
    """Both routes; the one that is not measured is idle."""
    key = settings.keys[0]
    theirs = await stack.enter_async_context(other_route(settings.against, folder / "theirs", key))
    ours = await stack.enter_async_context(route(folder / "ours", key, settings.protocols[0]))
    for way in (ours, theirs):
        await way.run(LOADS[0], min(WARM_S, settings.seconds))
    return [
        Case(
            "against",
            f"{load.in_flight} in flight, {bytes_text(load.payload_bytes)}",
            partial(_both, ours, theirs, cycle([(ours, theirs), (theirs, ours)]), load, settings.seconds),
        )
        for load in LOADS
    ]


async def _both(ours: Route, theirs: Route, turns, load: Load, seconds: float) -> Figures:
    seen = {way: await way.run(load, seconds) for way in next(turns)}
    figures = {
        "in_flight": load.in_flight,
        "payload_bytes": load.payload_bytes,
        "per_s_by_theirs": seen[ours].per_s / seen[theirs].per_s,
        "p50_by_theirs": seen[ours].p50_s / seen[theirs].p50_s,
    }
    for whose, one in (("", seen[ours]), ("their_", seen[theirs])):
        own = {"per_s": one.per_s, "p50_ms": one.p50_s * 1000, "commands": one.commands}
        own |= {f"{role}_us": used_s * 1e6 for role, used_s in one.cpu_s.items()}
        figures |= {whose + name: value for name, value in own.items()}
    return figures


def estimate_s(settings: Settings) -> float:
    """Starting, and all runs."""
    return 2 * (NETWORK_S + settings.rounds * len(LOADS) * (settings.seconds + TURN_S))


PART = Part("against", "the same requests through another make; needs --against", [start], estimate_s)
