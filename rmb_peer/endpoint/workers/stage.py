"""Assignment of cryptographic jobs (sign and encrypt, or verify and decrypt) to worker processes. No I/O.

Jobs for the same twin and direction (outgoing or incoming) form a *lane*. They may run in parallel, but their results
are passed on in submission order. The pending jobs of a dead worker are reassigned, since signing or verifying twice is
harmless.
"""

from collections import deque
from collections.abc import Callable, Hashable

from rmb_peer.endpoint.workers.frames import Frame
from rmb_peer.endpoint.workers.jobs import Job, Result, UnknownJob, result_of

BATCH_JOBS = 16
"""Maximum number of jobs sent to a worker process in one write.

The gateway creates this many jobs in one event loop iteration. They take about a millisecond to run, which amortises
the cost of waking the worker (measured: 30 to 80 us).
"""

WINDOW_JOBS = 64
"""Maximum number of unfinished jobs assigned to one worker process.

The value lets a worker always have its next batch ready. It also limits the work that is repeated after a crash.
"""

WINDOW_BYTES = 1024 * 1024
"""Maximum total bytes of the unfinished jobs assigned to one worker process; a single job may exceed this."""

JOBS_MAX = 2048
"""Limit on the number of pending jobs. At the limit, `JobScheduler.has_room` tells callers to wait.

Encryption and decryption jobs are counted separately. The value equals the gateway's limit on received but
unacknowledged messages.
"""

JOBS_BYTES_MAX = 64 * 1024 * 1024
"""Limit on the total bytes of pending jobs. At the limit, callers are told to wait.

Encryption and decryption jobs are counted separately. The value equals four messages of maximum size.
"""

LOSSES_MAX = 3
"""Maximum number of times that a job is given to workers that then crash.

After that, the gateway runs the job in its own process. The value is an estimate.
"""


class _Entry:
    """A pending job. A finished one keeps its `result` until all older jobs for the same twin and direction finish."""

    __slots__ = ("done", "job", "lane", "losses", "number", "result")

    def __init__(self, number: int, lane: Hashable, job: Job, done: Callable[[Result], None]) -> None:
        self.number = number
        self.lane = lane
        self.job = job
        self.done = done
        self.losses = 0
        self.result: Result | None = None


class _Assignment:
    """The jobs currently assigned to one worker, and their total size."""

    __slots__ = ("entries", "size_bytes")

    def __init__(self) -> None:
        self.entries: dict[int, _Entry] = {}
        self.size_bytes = 0


class JobScheduler:
    """A scheduler that assigns jobs to workers, and delivers results in submission order per lane.

    A lane is one twin and one direction (sealing or opening).

    Attributes:
        jobs: the number of jobs that are queued, running, or finished and waiting for older ones of their lane.
    """

    def __init__(
        self,
        here: Callable[[Job], Result],
        *,
        jobs_max: int = JOBS_MAX,
        bytes_max: int = JOBS_BYTES_MAX,
    ) -> None:
        """Create a scheduler with no jobs.

        Args:
            here: runs a job in this process instead of in a worker.
            jobs_max: the number of pending jobs of one kind (seal or open) at which `has_room` becomes false.
            bytes_max: the same limit in bytes.
        """
        self._here = here
        self._jobs_max = jobs_max
        self._bytes_max = bytes_max
        self._next_number = 1
        self._waiting: deque[_Entry] = deque()
        self._lanes: dict[Hashable, deque[_Entry]] = {}
        self._assignments: dict[int, _Assignment] = {}
        self._load: dict[int, list[int]] = {}
        self.jobs = 0

    @property
    def waiting(self) -> int:
        """The number of jobs not yet assigned to a worker."""
        return len(self._waiting)

    def has_room(self, kind: int) -> bool:
        """Return whether the pending jobs of `kind` are below the count and byte limits.

        `kind` is `SEAL` (encrypt and sign) or `OPEN` (verify and decrypt). Callers use the result for backpressure;
        `submit` does not enforce the limits.
        """
        jobs, size_bytes = self._load.get(kind, (0, 0))
        return jobs < self._jobs_max and size_bytes < self._bytes_max

    def held_by(self, worker: int) -> int:
        """Return the number of jobs assigned to a worker."""
        assignment = self._assignments.get(worker)
        return len(assignment.entries) if assignment else 0

    def can_take(self, worker: int) -> bool:
        """Return whether a worker is below its limits of jobs and bytes in flight, and so can take another job."""
        assignment = self._assignments.get(worker)
        return assignment is None or (len(assignment.entries) < WINDOW_JOBS and assignment.size_bytes < WINDOW_BYTES)

    def submit(self, lane: Hashable, job: Job, done: Callable[[Result], None]) -> None:
        """Queue a cryptographic job for the next free worker process.

        Args:
            lane: identifies the twin and direction; jobs with the same value get their results in submission order.
            job: the job to run.
            done: called once with the result, never from within this call; may submit further jobs.
        """
        self._waiting.append(self._enter(lane, job, done))

    def put_result(self, lane: Hashable, kind: int, result: Result, done: Callable[[Result], None]) -> None:
        """Pass a result that was computed in this process to `done`, once all older jobs of the same `lane` have
        delivered their results.

        `lane` identifies the peer twin and the direction. `kind` is `SEAL` (encrypt and sign) or `OPEN` (verify and
        decrypt).
        """
        size = result if isinstance(result, bytes) else b""
        self._finish(self._enter(lane, Job(kind, size), done), result)

    def take(self, worker: int) -> list[Frame]:
        """Assign a batch of the oldest queued jobs to a worker process, within its limits on unfinished jobs and bytes.

        Return the frames to write to its pipe.
        """
        assignment = self._assignments.setdefault(worker, _Assignment())
        batch: list[Frame] = []
        while self._waiting and len(batch) < BATCH_JOBS and self.can_take(worker):
            entry = self._waiting.popleft()
            assignment.entries[entry.number] = entry
            assignment.size_bytes += len(entry.job.body)
            batch.append(Frame(entry.number, entry.job.kind, entry.job.body))
        return batch

    def answered(self, worker: int, frame: Frame) -> None:
        """Record the job result (`frame`) that a worker process returned, and pass finished results to their jobs'
        callbacks.

        A result waits until all older jobs for the same twin and direction (outgoing or incoming) have finished.

        Raises:
            UnknownJob: the job is not assigned to this worker, or the frame is not a result.
        """
        assignment = self._assignments.get(worker)
        if assignment is None or frame.number not in assignment.entries:
            raise UnknownJob("a result for a job that this worker does not have")
        result = result_of(frame.kind, frame.body)
        entry = assignment.entries.pop(frame.number)
        assignment.size_bytes -= len(entry.job.body)
        self._finish(entry, result)

    def lost(self, worker: int) -> int:
        """Requeue the jobs of a worker process that died, ahead of newer jobs, and return how many it held.

        A job whose worker has died `LOSSES_MAX` times runs in this process instead.
        """
        assignment = self._assignments.pop(worker, None)
        if assignment is None:
            return 0
        entries = list(assignment.entries.values())  # in assignment order
        for entry in entries:
            entry.losses += 1
        self._waiting.extendleft(reversed([entry for entry in entries if entry.losses < LOSSES_MAX]))
        for entry in entries:
            if entry.losses >= LOSSES_MAX:
                self._finish(entry, self._here(entry.job))
        return len(entries)

    def do_here(self, count_max: int) -> None:
        """Run up to `count_max` of the oldest queued jobs in this process instead of in a worker process.

        Each result goes to its job's callback once all older jobs for the same twin and direction have finished.
        """
        for _ in range(min(count_max, len(self._waiting))):
            entry = self._waiting.popleft()
            self._finish(entry, self._here(entry.job))

    def _enter(self, lane: Hashable, job: Job, done: Callable[[Result], None]) -> _Entry:
        entry = _Entry(self._next_number, lane, job, done)
        self._next_number += 1
        self._lanes.setdefault(lane, deque()).append(entry)
        self._count(entry, 1)
        return entry

    def _finish(self, entry: _Entry, result: Result) -> None:
        entry.result = result
        lane = self._lanes[entry.lane]
        while lane and lane[0].result is not None:
            first = lane.popleft()
            if not lane:
                del self._lanes[entry.lane]  # before `done`, which may recreate the lane
            self._count(first, -1)
            assert first.result is not None
            first.done(first.result)

    def _count(self, entry: _Entry, jobs: int) -> None:
        self.jobs += jobs
        load = self._load.setdefault(entry.job.kind, [0, 0])
        load[0] += jobs
        load[1] += jobs * len(entry.job.body)
