"""Gives a work queue each job once, although several subscriptions map it to different subjects of that queue.

The subscription whose filter sorts first stores the job. The others pass it only after that one has, so removing
either loses and repeats nothing.
"""

import asyncio
from collections.abc import Callable, Sequence

from rmb_peer.bridges.configuration.subscription import Subscription
from rmb_peer.bridges.core.records import Record
from rmb_peer.bridges.core.subjects import mapped, matches, why_reserved
from rmb_peer.bridges.nats.target import MustWait, Target

_PAUSES_S = (0.005, 0.02, 0.1, 0.4, 1.0, 0.0)
"""Pauses between looks at the other subscription, which usually receives the same job at the same time."""

Reached = Callable[[str, str], int]
"""Callback `(filter, source stream)` that returns the last sequence that another subscription has passed."""


async def own_jobs(
    records: Sequence[Record], own: Subscription, target: Target, reached: Reached
) -> tuple[Record, ...]:
    """Return `records` without the jobs that another subscription has given to the same work queue.

    Raises:
        MustWait: that subscription is behind.
    """
    if not own.overlapping:
        return tuple(records)
    await target.expire_routes(len(records))
    writers = {subject: await _other_writer(subject, own, target) for subject in {one.subject for one in records}}
    last_jobs = {writer: record for record in records if (writer := writers[record.subject])}
    for writer, job in last_jobs.items():
        for pause_s in _PAUSES_S:
            if reached(writer, job.stream) >= job.sequence:
                break
            await asyncio.sleep(pause_s)
        else:
            raise MustWait(f"the subscription {writer} feeds the same work queue, and is behind")
    return tuple(record for record in records if not writers[record.subject])


async def _other_writer(subject: str, own: Subscription, target: Target) -> str | None:
    for other in own.overlapping:
        if other.subject < own.subject and matches(other.subject, subject) and own.takes(subject):
            stored_as = mapped(other.subject, other.target, subject)
            queue = await target.work_queue_of(own.target_of(subject))
            if queue and not why_reserved(other.target, stored_as) and queue == await target.work_queue_of(stored_as):
                return other.subject
    return None
