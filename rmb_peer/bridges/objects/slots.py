"""Concurrent work on the objects of one subscription, within the connections of the S3 client."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

from rmb_peer.bridges.s3.store import CONNECTIONS
from rmb_peer.runtime.concurrency.tasks import TaskGroup, first_error

DELETIONS = CONNECTIONS // 2
LOCAL_COPIES = CONNECTIONS // 3
EXPIRIES = CONNECTIONS // 6
"""Objects in progress at once. Each kind has its own slots, because a copy into the trash can take hours."""

T = TypeVar("T")
R = TypeVar("R")


async def in_slots(slots: asyncio.Semaphore, work: Callable[[T], Awaitable[R]], items: Iterable[T]) -> list[R]:
    """Return the result of `work` for each item. Each call holds a slot. An error cancels the others, and is raised."""

    async def in_slot(item: T) -> R:
        async with slots:
            return await work(item)

    try:
        async with TaskGroup() as tasks:
            started = [tasks.create_task(in_slot(item)) for item in items]
    except ExceptionGroup as errors:
        raise first_error(errors) from None
    return [task.result() for task in started]
