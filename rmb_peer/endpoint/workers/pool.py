"""The pool of worker processes that do the gateway's cryptography.

It starts, feeds, monitors and replaces them. The scheduler in `stage.py` assigns and orders the jobs.

A worker receives the keys only through its socket. A worker that exits, hangs or writes garbage is replaced, and its
jobs are reassigned. While no worker is running, jobs run in the gateway process.
"""

import asyncio
import contextlib
import logging
import os
import random
import signal
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

from rmb_peer.endpoint.crypto import Crypto
from rmb_peer.endpoint.workers.frames import EXIT_NOISE, HEAD, BrokenPipeData, FrameReader, encode, encode_all
from rmb_peer.endpoint.workers.jobs import (
    KEYS,
    OPEN,
    READY,
    SEAL,
    Job,
    Result,
    UnknownJob,
    carry_out,
    encode_keys,
    open_here,
    open_job,
    result_of,
    seal_here,
    seal_job,
)
from rmb_peer.endpoint.workers.stage import BATCH_JOBS, JobScheduler
from rmb_peer.monitoring import prometheus
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.lifetime import stamp_envelope
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.twin import Twin
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.interpreter import PYTHON, with_own_packages

JOB_BYTES_MAX = 16 * 1024
"""Maximum size of an envelope that is passed to a worker. The gateway encrypts or decrypts larger ones itself.

Message order is still kept. At 16 KiB, copying to a worker and back was measured to cost about as much as the
cryptography. At 100 bytes it costs a third as much, and at 64 KiB it costs more.
"""

START_S_MAX = 60.0
"""Timeout for a new worker to acknowledge the twin's keys that were sent to it.

It usually needs 0.1 s, more on a loaded machine.
"""

SILENT_S_MAX = 10.0
"""Time without a result after which a worker with jobs counts as hung. The largest message takes about 0.1 s."""

LOOK_EVERY_S = 1.0
"""Interval at which the watchdog checks for hung workers.

A worker's silence is measured in checks, not in seconds, so that a system suspend does not get it killed.
"""

RESTART_S_FIRST = 0.1
RESTART_S_MAX = 15.0
"""First and maximum delay in seconds before a worker process is restarted.

The delay is reset once a worker has returned a result. The values are estimates.
"""

END_S_MAX = 1.0
"""Seconds that a worker process may take to exit after its pipe has closed, before it is killed.

The value is an estimate.
"""

READ_BYTES = 256 * 1024
"""Maximum bytes per read from a worker's pipe; the worker process uses the same size."""

COMMAND = (*PYTHON, "-m", "rmb_peer.endpoint.workers.worker")

_OUR_VARIABLES = "RMB_"
"""Prefix of the environment variables that are withheld from workers, because some hold secrets."""

_LOG = get_logger("workers")


@dataclass
class _Slot:
    """The state of one worker of the pool: its current process, pipes and counters.

    It is reused when the process is replaced.
    """

    number: int
    process: asyncio.subprocess.Process | None = None
    reader: asyncio.StreamReader | None = None
    writer: asyncio.StreamWriter | None = None
    up: bool = False
    answers: int = 0
    seen_answers: int = 0
    silent_looks: int = 0
    why: str = ""
    """The reason why the pool killed the process; empty if it did not."""

    @property
    def pid(self) -> int | None:
        return self.process.pid if self.process else None

    @property
    def reachable(self) -> bool:
        """Whether the pipe to the worker is open, as far as the event loop knows."""
        return self.writer is not None and not self.writer.transport.is_closing()

    def write(self, data: bytes) -> None:
        """Write data to the worker's pipe, or drop it if the pipe is closed (uvloop would raise).

        Jobs that are dropped this way stay pending, and are later reassigned.
        """
        if self.writer is not None and self.reachable:
            self.writer.write(data)


@dataclass(frozen=True, slots=True)
class WorkersStatus:
    """A snapshot of the worker pool's state.

    Attributes:
        wanted: the configured number of workers.
        running: workers that accept jobs.
        jobs: jobs queued or in progress.
        replaced: workers that exited unexpectedly.
    """

    wanted: int
    running: int
    jobs: int
    replaced: int


class Workers(Crypto):
    """A pool of worker processes that sign, encrypt, verify and decrypt envelopes for the gateway (a `Crypto`)."""

    def __init__(
        self,
        count: int,
        identity: Identity,
        *,
        command: Sequence[str] = COMMAND,
        look_every_s: float = LOOK_EVERY_S,
        silent_looks_max: int = int(SILENT_S_MAX / LOOK_EVERY_S),
        start_s_max: float = START_S_MAX,
    ) -> None:
        """Create the pool of encryption worker processes without starting any; see `open_workers`.

        Args:
            count: the number of workers.
            identity: the twin's keys, which the workers receive.
            command: the command line that starts a worker.
            look_every_s: seconds between checks for hung workers.
            silent_looks_max: number of such checks without a job result after which a worker counts as hung.
            start_s_max: seconds that a new worker may take to acknowledge the keys.
        """
        self._identity = identity
        self._command = command
        self._look_every_s = look_every_s
        self._silent_looks_max = silent_looks_max
        self._start_s_max = start_s_max
        self._stage = JobScheduler(self._do_here)
        self._slots = [_Slot(number) for number in range(1, count + 1)]
        self._work_available = asyncio.Event()
        self._capacity_freed = asyncio.Event()
        self._replaced = 0

    @property
    def idle(self) -> bool:
        return not self._stage.jobs

    def status(self) -> WorkersStatus:
        """Return the current worker and job counts."""
        running = sum(slot.up for slot in self._slots)
        return WorkersStatus(len(self._slots), running, self._stage.jobs, self._replaced)

    def metrics(self) -> list[str]:
        """Return the metrics of the worker processes as Prometheus text lines."""
        family = prometheus.family
        status = self.status()
        counts: list[prometheus.Sample] = [({"state": "wanted"}, status.wanted), ({"state": "running"}, status.running)]
        return [
            *family("rmb_gateway_workers", "gauge", "Processes of --workers.", counts),
            *family("rmb_gateway_workers_jobs", "gauge", "Jobs pending in worker processes.", [({}, status.jobs)]),
            *family("rmb_gateway_workers_replaced_total", "counter", "Workers that died.", [({}, status.replaced)]),
        ]

    def seal(
        self,
        lane: int,
        envelope: Envelope,
        receiver_public_key: bytes | None,
        now_s: int,
        done: Callable[[Result], None],
    ) -> None:
        stamp_envelope(envelope, now_s)  # as the worker does with its copy
        if envelope.ByteSize() + len(receiver_public_key or b"") > JOB_BYTES_MAX:
            self._stage.put_result(-lane, SEAL, seal_here(self._identity, envelope, receiver_public_key, now_s), done)
        else:
            self._submit(-lane, seal_job(envelope, receiver_public_key, now_s), done)

    def after_sealed(self, lane: int, result: Result, done: Callable[[Result], None]) -> None:
        self._stage.put_result(-lane, SEAL, result, done)

    def after_opened(self, twin: int, result: Result, done: Callable[[Result], None]) -> None:
        self._stage.put_result(twin, OPEN, result, done)

    async def sealed(self, lane: int) -> None:
        await self._drain_lane(-lane, SEAL)

    async def opened(self, twin: int) -> None:
        await self._drain_lane(twin, OPEN)

    async def _drain_lane(self, lane: int, kind: int) -> None:
        out = asyncio.get_running_loop().create_future()
        self._stage.put_result(lane, kind, b"", lambda result: None if out.done() else out.set_result(None))
        await out

    def open(self, envelope: Envelope, sender: Twin, done: Callable[[Result], None]) -> None:
        account = sender.account
        key = sender.public_key
        if envelope.ByteSize() + len(account) + len(key or b"") > JOB_BYTES_MAX:
            self._stage.put_result(sender.id, OPEN, open_here(self._identity, envelope, account, key), done)
        else:
            self._submit(sender.id, open_job(envelope, account, key), done)

    async def room(self) -> None:
        while not self._stage.has_room(OPEN):
            self._capacity_freed.clear()
            await self._capacity_freed.wait()

    def _submit(self, lane: int, job: Job, done: Callable[[Result], None]) -> None:
        self._stage.submit(lane, job, done)
        self._work_available.set()

    def _do_here(self, job: Job) -> Result:
        return result_of(*carry_out(self._identity, job))

    # --- processes ----------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Start the worker processes without waiting until they are ready.

        Raises:
            OSError: a process cannot be started.
        """
        for slot in self._slots:
            await self._spawn(slot)

    async def ready(self) -> None:
        """Wait until every worker has started and has acknowledged the twin's keys that were sent to it.

        Raises:
            BadRequest: a worker failed to start.
        """
        for slot in self._slots:
            try:
                await self._await_ready(slot)
            except OSError as error:
                raise cannot_start(len(self._slots), str(error)) from None

    async def run(self) -> None:
        """Dispatch jobs and replace failed workers until cancelled."""
        async with TaskGroup() as tasks:
            tasks.create_task(self._dispatch())
            tasks.create_task(self._watchdog())
            for slot in self._slots:
                tasks.create_task(self._supervise(slot))

    async def close(self) -> None:
        """Kill all worker processes; they hold no state that needs saving."""
        for slot in self._slots:
            await self._end(slot)

    async def _dispatch(self) -> None:
        stage = self._stage
        while True:
            await self._work_available.wait()
            self._work_available.clear()
            while stage.waiting:
                up = [slot for slot in self._slots if slot.up and slot.reachable]
                free = [slot for slot in up if stage.can_take(slot.number)]
                if free:
                    slot = min(free, key=lambda slot: stage.held_by(slot.number))
                    slot.write(encode_all(stage.take(slot.number)))
                elif up:
                    break  # the next result wakes this loop
                else:
                    stage.do_here(BATCH_JOBS)
                    self._signal_capacity()
                    await asyncio.sleep(0)

    async def _watchdog(self) -> None:
        while True:
            await asyncio.sleep(self._look_every_s)
            for slot in self._slots:
                silent = slot.up and slot.answers == slot.seen_answers and self._stage.held_by(slot.number)
                slot.silent_looks = slot.silent_looks + 1 if silent else 0
                slot.seen_answers = slot.answers
                if slot.silent_looks >= self._silent_looks_max and not slot.why:
                    slot.why = f"it returned no result for {slot.silent_looks * self._look_every_s:g} s"
                    _kill(slot)

    async def _supervise(self, slot: _Slot) -> None:
        backoff = Backoff(RESTART_S_FIRST, RESTART_S_MAX, random.random)
        while True:
            if slot.up:
                self._work_available.set()
                answers = slot.answers
                reason = await self._read_results(slot)
                if slot.answers > answers:
                    backoff.reset()
                await self._handle_failure(slot, reason)
            await asyncio.sleep(backoff.next_s())
            try:
                await self._spawn(slot)
                await self._await_ready(slot)
                event(_LOG, logging.INFO, "worker started", worker=slot.number, pid=slot.pid)
            except OSError as error:
                event(_LOG, logging.WARNING, "worker cannot be started", worker=slot.number, reason=str(error))
                await self._end(slot)

    async def _handle_failure(self, slot: _Slot, reason: str) -> None:
        """Kill and reap a failed worker, requeue its jobs, and log the reason."""
        pid = slot.pid
        await self._end(slot)
        self._replaced += 1
        jobs = self._stage.lost(slot.number)
        event(
            _LOG,
            logging.WARNING,
            "worker ended: its jobs go to others, and it is started again",
            worker=slot.number,
            pid=pid,
            reason=slot.why or reason,
            jobs=jobs,
        )
        self._work_available.set()
        self._signal_capacity()

    async def _read_results(self, slot: _Slot) -> str:
        """Pass a worker process's job results to the job scheduler until its pipe closes or it sends invalid data.

        Return a description of why reading ended.
        """
        frames = FrameReader()
        while data := await _read(slot):
            try:
                for frame in frames.feed(data):
                    self._stage.answered(slot.number, frame)
                    slot.answers += 1
            except (BrokenPipeData, UnknownJob) as error:
                return f"it sent an invalid response: {error}"
            self._work_available.set()
            self._signal_capacity()
        return await _describe_exit(slot)

    def _signal_capacity(self) -> None:
        if self._stage.has_room(OPEN):
            self._capacity_freed.set()

    async def _spawn(self, slot: _Slot) -> None:
        slot.why = ""
        slot.silent_looks = 0
        ours, theirs = socket.socketpair()
        with theirs:
            try:
                slot.process = await asyncio.create_subprocess_exec(
                    *self._command,
                    env=_environment(),
                    stdin=theirs.fileno(),
                    stdout=asyncio.subprocess.DEVNULL,
                    start_new_session=True,  # only the gateway should receive Ctrl-C
                )
            except BaseException:
                ours.close()
                raise
        slot.reader, slot.writer = await asyncio.open_connection(sock=ours)
        slot.write(encode(0, KEYS, encode_keys(self._identity)))

    async def _await_ready(self, slot: _Slot) -> None:
        """Wait for a new worker to acknowledge the twin's keys that were sent to it, then let it receive jobs.

        Raises:
            OSError: the worker exited, timed out or sent an invalid reply.
        """
        assert slot.reader is not None
        try:
            async with asyncio.timeout(self._start_s_max):
                answer = await slot.reader.readexactly(HEAD.size)
        except TimeoutError:
            raise OSError(f"it did not start within {self._start_s_max:g} s") from None
        except (asyncio.IncompleteReadError, ConnectionError):
            raise OSError(await _describe_exit(slot)) from None
        if answer != encode(0, READY, b""):
            raise OSError("it sent an invalid response")
        slot.up = True

    async def _end(self, slot: _Slot) -> None:
        slot.up = False
        if slot.writer is not None:
            slot.writer.transport.abort()
            slot.writer = None
        if slot.process is not None:
            _kill(slot)
            await slot.process.wait()
            slot.process = None


@asynccontextmanager
async def open_workers(
    count: int, identity: Identity, command: Sequence[str] = COMMAND
) -> AsyncIterator[Workers | None]:
    """Run a worker pool for the duration of the context; yield `None` if `count` is 0.

    Workers need about 0.1 s to start, so the caller can do other work first and call `ready` later.

    Raises:
        BadRequest: a worker process cannot be started.
    """
    if not count:
        yield None
        return
    workers = Workers(count, identity, command=command)
    try:
        try:
            await workers.start()
        except OSError as error:
            raise cannot_start(count, str(error)) from None
        yield workers
    finally:
        await workers.close()


def cannot_start(count: int, why: str) -> BadRequest:
    """Build the error for a gateway that cannot start its `count` encryption worker processes, for the reason `why`."""
    return BadRequest(f"workers is {count}, and a worker process cannot be started: {why}; 0 works without any")


def _environment() -> dict[str, str]:
    """Return the environment variables for a worker process.

    They are the gateway's, without the `RMB_` variables, which may hold secrets. The import path is set so that the
    worker uses the gateway's Python packages.
    """
    kept = {name: value for name, value in os.environ.items() if not name.startswith(_OUR_VARIABLES)}
    return with_own_packages(kept)


def _kill(slot: _Slot) -> None:
    if slot.process is not None and slot.process.returncode is None:
        with contextlib.suppress(ProcessLookupError):  # already exited, but not yet reaped
            slot.process.kill()


async def _read(slot: _Slot) -> bytes:
    """Read the next bytes from a worker's pipe; empty if the pipe was closed or reset."""
    assert slot.reader is not None
    try:
        return await slot.reader.read(READ_BYTES)
    except ConnectionError:
        return b""


async def _describe_exit(slot: _Slot) -> str:
    """Wait for a worker process to exit, and return a description of its exit status.

    This is called after the worker's pipe has closed. The worker is killed if it has not exited within `END_S_MAX`.
    """
    assert slot.process is not None
    try:
        async with asyncio.timeout(END_S_MAX):
            code = await slot.process.wait()
    except TimeoutError:
        _kill(slot)  # still running, but useless without its pipe
        code = await slot.process.wait()
    if code == EXIT_NOISE:
        return "it could not read what it was sent"
    if code < 0:
        return f"it was ended by {signal.Signals(-code).name}"
    return f"it ended with code {code}"
