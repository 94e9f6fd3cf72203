"""Gives a work queue each job once, although several subscriptions map it to different subjects of that queue.

The subscription whose filter sorts first stores the job. The others pass it as soon as that one has, so removing
either loses nothing. A job from before its start falls to the next subscription.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence

from rmb_peer.bridges.configuration.subscription import Subscription
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.core.records import Record
from rmb_peer.bridges.core.subjects import mapped, matches, why_reserved
from rmb_peer.bridges.nats.target import MustWait, Target

_PAUSES_S = (0.005, 0.02, 0.1, 0.4, 1.0)
"""Pauses between looks at the other subscription, which usually receives the same job at the same time."""

ProgressOf = Callable[[str, str], Progress]
"""Callback `(filter, source stream)` that returns the progress of another subscription."""


async def own_jobs(
    records: Sequence[Record], own: Subscription, target: Target, progress_of: ProgressOf
) -> tuple[tuple[Record, ...], MustWait | None]:
    """Return `records` without the jobs that another subscription has given to the same work queue.

    They end before the first job that such a subscription has not passed yet. The second result then names that job.
    """
    if not own.overlapping:
        return tuple(records), None
    await target.expire_routes(len(records))
    writers = {subject: await _other_writers(subject, own, target) for subject in {one.subject for one in records}}
    pauses = iter(_PAUSES_S)  # for all jobs, so that the saved position lags by less than a `duplicate_window`
    jobs = []
    try:
        for job in records:
            if not await _is_stored(job, writers[job.subject], progress_of, pauses):
                jobs.append(job)  # noqa: PERF401 - a wait keeps the earlier ones
    except MustWait as wait:
        return tuple(jobs), wait
    return tuple(jobs), None


async def _is_stored(job: Record, writers: Iterable[str], progress_of: ProgressOf, pauses: Iterator[float]) -> bool:
    for writer in writers:
        while not (other := progress_of(writer, job.stream)).starts_after(job):
            if (other.latest if other.is_chained else other.reached).sequence >= job.sequence:
                return True
            if (pause_s := next(pauses, None)) is None:
                raise MustWait(f"the subscription {writer} feeds the same work queue, and is behind", job)
            await asyncio.sleep(pause_s)
    return False


async def _other_writers(subject: str, own: Subscription, target: Target) -> Iterable[str]:
    """Return the filters that precede `own` and map `subject` to the same work queue: the first for each subject."""
    writers: dict[str, str] = {}
    for other in own.overlapping:
        if other.subject < own.subject and matches(other.subject, subject) and own.takes(subject):
            stored_as = mapped(other.subject, other.target, subject)
            queue = await target.work_queue_of(own.target_of(subject))
            if queue and not why_reserved(other.target, stored_as) and queue == await target.work_queue_of(stored_as):
                writers.setdefault(stored_as, other.subject)
    return writers.values()
