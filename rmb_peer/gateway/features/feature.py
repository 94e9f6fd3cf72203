"""How a part of the gateway is loaded, run and shown in the status."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from rmb_peer.runtime.concurrency.tasks import unless_stopped
from rmb_peer.runtime.problems import ProblemSource

Step = Callable[[], Coroutine[Any, Any, Any]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Feature:
    """One entry in the gateway's list of features. They are loaded, and then started, in the order of that list.

    Attributes:
        load: reads the state of an earlier run, or waits until an early `run` is ready. No message is sent or received
            until all features have loaded.
        run: works until it is cancelled.
        starts_early: `run` starts before any feature loads.
        stops_first: `run` takes on new work, so it is cancelled before the messages in flight are drained.
        status: returns its fields of the live status.
        metrics: returns its lines of `/metrics`.
        problems: yields what is wrong with it.
    """

    load: Step | None = None
    run: Step | None = None
    starts_early: bool = False
    stops_first: bool = False
    status: Callable[[], dict[str, Any]] = dict
    metrics: Callable[[], list[str]] = list
    problems: ProblemSource = tuple


async def launch_features(
    features: Sequence[Feature], tasks: asyncio.TaskGroup, stop: asyncio.Event
) -> list[asyncio.Task[None]]:
    """Load and start the features, and return the tasks that must be cancelled before draining.

    Raises:
        Stopped: `stop` was set while they were loading.
    """
    early = start_features((feature for feature in features if feature.starts_early), tasks)
    await unless_stopped(load_features(features), stop)
    return start_features((feature for feature in features if not feature.starts_early), tasks) + early


async def load_features(features: Iterable[Feature]) -> None:
    """Load one feature after the other."""
    for feature in features:
        if feature.load is not None:
            await feature.load()


def start_features(features: Iterable[Feature], tasks: asyncio.TaskGroup) -> list[asyncio.Task[None]]:
    """Start the features, and return the tasks that must be cancelled before draining."""
    first_to_stop = []
    for feature in features:
        if feature.run is not None:
            task = tasks.create_task(feature.run())
            if feature.stops_first:
                first_to_stop.append(task)
    return first_to_stop
