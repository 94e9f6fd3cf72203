"""Thread pool helper that returns results in submission order.

The compiled BLAKE3 function releases the GIL, so threads run in parallel and no processes are needed.
"""

import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TypeVar

T = TypeVar("T")

THREADS_DEFAULT = min(4, os.cpu_count() or 1)
"""Default number of hashing threads. Most disks are probably too slow to keep more than four busy."""

_AHEAD = 2  # jobs submitted per thread and not yet consumed: keeps threads busy and memory bounded


def in_order(jobs: Iterable[Callable[[], T]], threads: int) -> Iterator[T]:
    """Run jobs in a thread pool, and yield their results in the order of the jobs.

    Args:
        jobs: consumed lazily, only slightly ahead of the results.
        threads: number of threads; with 1, the jobs run in the caller's thread.
    """
    if threads == 1:
        for job in jobs:
            yield job()
        return
    with ThreadPoolExecutor(threads, thread_name_prefix="bao") as pool:
        in_flight: deque[Future[T]] = deque()
        try:
            for job in jobs:
                in_flight.append(pool.submit(job))
                if len(in_flight) >= _AHEAD * threads:
                    yield in_flight.popleft().result()
            while in_flight:
                yield in_flight.popleft().result()
        finally:
            for future in in_flight:
                future.cancel()
