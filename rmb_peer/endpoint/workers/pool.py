"""The worker pool: starts, feeds, monitors and replaces worker processes. `stage` assigns and orders the jobs.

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
from rmb_peer.endpoint.workers.stage import BATCH_JOBS, Stage
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.envelope import Envelope
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.lifetime import stamp_envelope
from rmb_peer.protocol.twin import Twin
from rmb_peer.runtime.interpreter import PYTHON, with_own_packages
from rmb_peer.runtime.logs import event, get_logger

JOB_BYTES_MAX = 16 * 1024
"""Size above which envelopes are sealed or opened in the gateway process, still in order.

Measured: copying 16 KiB to a worker and back costs about as much as the work (100 bytes: a third; 64 KiB: more).
"""

START_S_MAX = 60.0
"""Startup timeout of a worker, until it confirms the keys. It usually needs 0.1 s, more on a loaded machine."""

SILENT_S_MAX = 10.0
"""Time without a result after which a worker with jobs counts as hung. The largest message takes about 0.1 s."""

LOOK_EVERY_S = 1.0
"""Interval of the watchdog for hung workers. It counts checks, not seconds, so a system suspend kills no worker."""

RESTART_S_FIRST, RESTART_S_MAX = 0.1, 15.0
"""Backoff range for restarting a worker; reset once a worker has returned a result. An estimate."""

END_S_MAX = 1.0
"""How long a process whose pipe has closed may take to exit before it is killed. An estimate."""

READ_BYTES = 256 * 1024
"""Maximum bytes per read from a worker's pipe, as in `worker`."""

COMMAND = (*PYTHON, "-m", "rmb_peer.endpoint.workers.worker")

_OUR_VARIABLES = "RMB_"
"""Prefix of the environment variables that are withheld from workers, because some hold secrets."""

_LOG = get_logger("workers")


@dataclass
class _Place:
    """A slot in the worker pool, with the state of the process that currently fills it."""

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
        """Write to the worker, or drop the data if the pipe is closed, where uvloop would raise.

        Dropped jobs stay pending and are reassigned.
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
    """A `Crypto` implementation backed by a pool of worker processes."""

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
        """Create the pool without starting any process; see `open_workers`.

        Args:
            count: the number of workers.
            identity: the keys that the workers receive.
            command: the command line that starts a worker.
            look_every_s: see `LOOK_EVERY_S`.
            silent_looks_max: watchdog checks without a result after which a worker counts as hung.
            start_s_max: see `START_S_MAX`.
        """
        self._identity = identity
        self._command = command
        self._look_every_s = look_every_s
        self._silent_looks_max = silent_looks_max
        self._start_s_max = start_s_max
        self._stage = Stage(self._do_here)
        self._places = [_Place(number) for number in range(1, count + 1)]
        self._something = asyncio.Event()
        self._roomy = asyncio.Event()
        self._replaced = 0

    @property
    def idle(self) -> bool:
        return not self._stage.jobs

    @property
    def pids(self) -> list[int]:
        """The process ids of the workers that accept jobs."""
        return [place.pid for place in self._places if place.up and place.pid is not None]

    def status(self) -> WorkersStatus:
        """Return the current worker and job counts."""
        running = sum(place.up for place in self._places)
        return WorkersStatus(len(self._places), running, self._stage.jobs, self._replaced)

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
        await self._come_out(-lane, SEAL)

    async def opened(self, twin: int) -> None:
        await self._come_out(twin, OPEN)

    async def _come_out(self, lane: int, kind: int) -> None:
        out = asyncio.get_running_loop().create_future()
        self._stage.put_result(lane, kind, b"", lambda result: None if out.done() else out.set_result(None))
        await out

    def open(self, envelope: Envelope, sender: Twin, done: Callable[[Result], None]) -> None:
        account, key = sender.account, sender.public_key
        if envelope.ByteSize() + len(account) + len(key or b"") > JOB_BYTES_MAX:
            self._stage.put_result(sender.id, OPEN, open_here(self._identity, envelope, account, key), done)
        else:
            self._submit(sender.id, open_job(envelope, account, key), done)

    async def room(self) -> None:
        while not self._stage.has_room(OPEN):
            self._roomy.clear()
            await self._roomy.wait()

    def _submit(self, lane: int, job: Job, done: Callable[[Result], None]) -> None:
        self._stage.submit(lane, job, done)
        self._something.set()

    def _do_here(self, job: Job) -> Result:
        return result_of(*carry_out(self._identity, job))

    # --- processes ----------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Start the worker processes without waiting until they are ready.

        Raises:
            OSError: a process cannot be started.
        """
        for place in self._places:
            await self._spawn(place)

    async def ready(self) -> None:
        """Wait until every worker has confirmed the keys.

        Raises:
            BadRequest: a worker failed to start.
        """
        for place in self._places:
            try:
                await self._greet(place)
            except OSError as error:
                raise cannot_start(len(self._places), str(error)) from None

    async def run(self) -> None:
        """Dispatch jobs and replace failed workers until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._give())
            tasks.create_task(self._look())
            for place in self._places:
                tasks.create_task(self._keep(place))

    async def close(self) -> None:
        """Kill all worker processes; they hold no state that needs saving."""
        for place in self._places:
            await self._end(place)

    async def _give(self) -> None:
        stage = self._stage
        while True:
            await self._something.wait()
            self._something.clear()
            while stage.waiting:
                up = [place for place in self._places if place.up and place.reachable]
                free = [place for place in up if stage.can_take(place.number)]
                if free:
                    place = min(free, key=lambda place: stage.held_by(place.number))
                    place.write(encode_all(stage.take(place.number)))
                elif up:
                    break  # the next result wakes this loop
                else:
                    stage.do_here(BATCH_JOBS)
                    self._tell_room()
                    await asyncio.sleep(0)

    async def _look(self) -> None:
        while True:
            await asyncio.sleep(self._look_every_s)
            for place in self._places:
                silent = place.up and place.answers == place.seen_answers and self._stage.held_by(place.number)
                place.silent_looks = place.silent_looks + 1 if silent else 0
                place.seen_answers = place.answers
                if place.silent_looks >= self._silent_looks_max and not place.why:
                    place.why = f"it answered nothing for {place.silent_looks * self._look_every_s:g} s"
                    _kill(place)

    async def _keep(self, place: _Place) -> None:
        pauses = Backoff(RESTART_S_FIRST, RESTART_S_MAX, random.random)
        while True:
            if place.up:
                self._something.set()
                answers = place.answers
                reason = await self._hear(place)
                if place.answers > answers:
                    pauses.reset()
                await self._lose(place, reason)
            await asyncio.sleep(pauses.next_s())
            try:
                await self._spawn(place)
                await self._greet(place)
                event(_LOG, logging.INFO, "worker started", worker=place.number, pid=place.pid)
            except OSError as error:
                event(_LOG, logging.WARNING, "worker cannot be started", worker=place.number, reason=str(error))
                await self._end(place)

    async def _lose(self, place: _Place, reason: str) -> None:
        """Kill and reap a failed worker, requeue its jobs, and log the reason."""
        pid = place.pid
        await self._end(place)
        self._replaced += 1
        jobs = self._stage.lost(place.number)
        event(
            _LOG,
            logging.WARNING,
            "worker ended: its jobs go to others, and it is started again",
            worker=place.number,
            pid=pid,
            reason=place.why or reason,
            jobs=jobs,
        )
        self._something.set()
        self._tell_room()

    async def _hear(self, place: _Place) -> str:
        """Read a worker's results until its pipe closes or it sends garbage; return the reason."""
        frames = FrameReader()
        while data := await _read(place):
            try:
                for frame in frames.feed(data):
                    self._stage.answered(place.number, frame)
                    place.answers += 1
            except (BrokenPipeData, UnknownJob) as error:
                return f"it does not answer as a worker does: {error}"
            self._something.set()
            self._tell_room()
        return await _ending_of(place)

    def _tell_room(self) -> None:
        if self._stage.has_room(OPEN):
            self._roomy.set()

    async def _spawn(self, place: _Place) -> None:
        place.why, place.silent_looks = "", 0
        ours, theirs = socket.socketpair()
        with theirs:
            try:
                place.process = await asyncio.create_subprocess_exec(
                    *self._command,
                    env=_environment(),
                    stdin=theirs.fileno(),
                    stdout=asyncio.subprocess.DEVNULL,
                    start_new_session=True,  # only the gateway should receive Ctrl-C
                )
            except BaseException:
                ours.close()
                raise
        place.reader, place.writer = await asyncio.open_connection(sock=ours)
        place.write(encode(0, KEYS, encode_keys(self._identity)))

    async def _greet(self, place: _Place) -> None:
        """Wait for a new worker to confirm the keys, and mark it as up.

        Raises:
            OSError: the worker exited, timed out or sent an invalid reply.
        """
        assert place.reader is not None
        try:
            async with asyncio.timeout(self._start_s_max):
                answer = await place.reader.readexactly(HEAD.size)
        except TimeoutError:
            raise OSError(f"it did not start within {self._start_s_max:g} s") from None
        except (asyncio.IncompleteReadError, ConnectionError):
            raise OSError(await _ending_of(place)) from None
        if answer != encode(0, READY, b""):
            raise OSError("it does not answer as a worker does")
        place.up = True

    async def _end(self, place: _Place) -> None:
        place.up = False
        if place.writer is not None:
            place.writer.transport.abort()
            place.writer = None
        if place.process is not None:
            _kill(place)
            await place.process.wait()
            place.process = None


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
    """Build the error for a gateway that cannot start its configured workers."""
    return BadRequest(f"workers is {count}, and a worker process cannot be started: {why}; 0 works without any")


def _environment() -> dict[str, str]:
    """Return a worker's environment: no `RMB_` variables (they may hold secrets), and the gateway's own packages."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(_OUR_VARIABLES)}
    return with_own_packages(kept)


def _kill(place: _Place) -> None:
    if place.process is not None and place.process.returncode is None:
        with contextlib.suppress(ProcessLookupError):  # already exited, but not yet reaped
            place.process.kill()


async def _read(place: _Place) -> bytes:
    """Read the next bytes from a worker's pipe; empty if the pipe was closed or reset."""
    assert place.reader is not None
    try:
        return await place.reader.read(READ_BYTES)
    except ConnectionError:
        return b""


async def _ending_of(place: _Place) -> str:
    """Wait for a worker whose pipe has closed to exit, killing it if necessary, and describe its exit status."""
    assert place.process is not None
    try:
        async with asyncio.timeout(END_S_MAX):
            code = await place.process.wait()
    except TimeoutError:
        _kill(place)  # still running, but useless without its pipe
        code = await place.process.wait()
    if code == EXIT_NOISE:
        return "it could not read what it was sent"
    if code < 0:
        return f"it was ended by {signal.Signals(-code).name}"
    return f"it ended with code {code}"
