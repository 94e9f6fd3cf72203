"""How a part of the gateway is loaded, run and shown in the status."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass
from typing import Any

Step = Callable[[], Coroutine[Any, Any, None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Feature:
    """One entry in the gateway's list of features. They are loaded, and then started, in the order of that list.

    Attributes:
        load: reads the state of an earlier run. No message is sent or received until all features have loaded.
        run: works until it is cancelled.
        stops_first: `run` takes on new work, so it is cancelled before the messages in flight are drained.
        status: returns its fields of the live status.
        metrics: returns its lines of `/metrics`.
    """

    load: Step | None = None
    run: Step | None = None
    stops_first: bool = False
    status: Callable[[], dict[str, Any]] = dict
    metrics: Callable[[], list[str]] = list


async def load_features(features: Iterable[Feature]) -> None:
    """Load one feature after the other."""
    for feature in features:
        if feature.load is not None:
            await feature.load()


def start_features(features: Iterable[Feature], tasks: asyncio.TaskGroup) -> list[asyncio.Task[None]]:
    """Start the loaded features, and return the tasks that must be cancelled before draining."""
    first_to_stop = []
    for feature in features:
        if feature.run is not None:
            task = tasks.create_task(feature.run())
            if feature.stops_first:
                first_to_stop.append(task)
    return first_to_stop
