"""Runs each entry in a task of its own, retries those that fail, and applies a changed file."""

import asyncio
import logging
import secrets
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field

from rmb_peer.commands.tunnelling.callers import Callers
from rmb_peer.commands.tunnelling.entries import Entry, outline_of
from rmb_peer.commands.tunnelling.reporter import Reporter
from rmb_peer.commands.tunnelling.servers import Server, Unavailable, make_server, program_problem
from rmb_peer.monitoring.prometheus import family, merged
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.concurrency.tasks import Stopped, end_tasks, in_own_task, is_set_within, unless_stopped
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.service_manager import tell
from rmb_peer.runtime.tunnel_reports import STARTING, Report

RETRY_S_MIN = 0.01
RETRY_S_MAX = 1.0
"""Range of the pause before a failed entry is tried again. It is short, because a port is often just changing hands."""

_LOG = get_logger("tunnels")


@dataclass(slots=True, eq=False)
class _Job:
    entry: Entry
    problem: str = STARTING
    server: Server | None = None
    stopping: asyncio.Event = field(default_factory=asyncio.Event)

    def stop(self, successor: Entry | None = None) -> None:
        self.stopping.set()
        if self.server is not None:
            if successor and not successor.program and self.server.drain:
                self.server.drain.seconds = successor.arguments.drain
            self.server.stop()


class Runner:
    """The server of `rmb-peer tunnels`.

    Attributes:
        started: set when each of the first entries has been tried.
        failure: why the last reload was rejected; empty if it was not.
        aborted: whether `abort` was called.
    """

    def __init__(self, redis_url: str, read: Callable[[], list[Entry]]) -> None:
        """`read` returns the file's entries, now and at each reload, or raises `BadRequest`."""
        self._redis_url = redis_url
        self._read = read
        self._first = read()
        self._jobs: dict[str, _Job] = {}
        self._tasks: dict[asyncio.Task[None], _Job] = {}  # also of the entries that are finishing
        self._stopping = asyncio.Event()
        self.started = asyncio.Event()
        self.failure = ""
        self.aborted = False
        self._load = self._digest = ""
        self._reporter = Reporter(redis_url, self._state, self._follow)

    async def run(self) -> None:
        """Serve until `stop` is called, and until every entry has finished."""
        reporting = asyncio.create_task(self._reporter.run())
        try:
            self._apply(self._first)
            await self._stopping.wait()
            for job in self._jobs.values():
                job.stop()
            self._reporter.changed.set()
            if self._tasks:
                await asyncio.wait(self._tasks)
        finally:
            await end_tasks([reporting, *self._tasks])

    def stop(self) -> None:
        """Stop every entry, as SIGTERM stops its command."""
        self._stopping.set()

    def abort(self) -> None:
        """End all requests, programs and connections at once."""
        self.aborted = True
        self.stop()
        for task, job in self._tasks.items():
            job.stopping.set()
            ((job.server and job.server.abort) or task.cancel)()

    def reload(self) -> None:
        """Read the file again. Only entries that have changed are stopped or started, and none if it is invalid."""
        try:
            entries = self._read()
            self.failure = ""
        except BadRequest as error:
            self.failure = without_wire_prefix(str(error))
            event(_LOG, logging.ERROR, "configuration not reloaded, the old one stays", reason=self.failure)
            self._report()
            return
        stopped, started = self._apply(entries)
        event(_LOG, logging.INFO, "configuration reloaded", stopped=stopped, started=started)

    def _follow(self, digest: str) -> None:
        """Reload, if the file has just the tables that the operator has made the gateway load."""
        with suppress(BadRequest):  # the gateway's status shows that the tables differ
            if (self.failure or digest != self._digest) and outline_of(self._read()).digest == digest:
                self.reload()

    def _state(self) -> Report:
        finishing = tuple(self._finishing().values())
        return Report(self._load, self._digest, self.failure, self.states(), self._stopping.is_set(), finishing)

    def _finishing(self) -> dict[asyncio.Task[None], str]:
        return {task: job.entry.name for task, job in self._tasks.items() if job.stopping.is_set()}

    def states(self) -> dict[str, str]:
        """Return, by the name of each entry, why it is not running; an empty string if it is."""
        return {name: job.problem for name, job in self._jobs.items()}

    def metrics(self) -> list[str]:
        """Return the metrics of all entries as Prometheus text lines, with the label `entry`."""
        up = [({"entry": name}, int(not problem)) for name, problem in self.states().items()]
        return [
            *family("tunnels_entry_up", "gauge", "Whether an entry is running.", up),
            *family("tunnels_reload_failed", "gauge", "Whether the last reload failed.", [({}, bool(self.failure))]),
            *merged("entry", {name: job.server.metrics() for name, job in self._jobs.items() if job.server}),
        ]

    def _apply(self, entries: Sequence[Entry]) -> tuple[list[str], list[str]]:
        """Return the names of the entries that it stops, and of those that it starts."""
        self._load, self._digest = secrets.token_hex(8), outline_of(entries).digest
        if self._stopping.is_set():  # the gateway follows, and ends the connections that are no longer allowed
            self._reporter.changed.set()
            return [], []
        wanted = {entry.name: entry for entry in entries}
        descriptions = {entry.name: entry.description for entry in entries}
        stopped = [name for name, job in self._jobs.items() if wanted.get(name) != job.entry]
        for name in stopped:
            self._jobs.pop(name).stop(wanted.get(name))
        for name, job in self._jobs.items():
            job.entry = wanted.pop(name)  # its line, `allow` or `description` may be new
        for job in self._tasks.values():  # also those that finish, which would announce the old text
            if job.server is not None:
                job.server.describe(descriptions.get(job.entry.name, job.entry.description))
        finishing = self._finishing()
        for name, entry in wanted.items():
            self._jobs[name] = job = _Job(entry)
            task = asyncio.create_task(self._keep_running(job, finishing))
            self._tasks[task] = job
            task.add_done_callback(self._tasks.pop)
            task.add_done_callback(lambda _: self._reporter.changed.set())
        if not entries:
            event(_LOG, logging.WARNING, "the settings have no [[serve]], [[forward]], [[watch]] or [proxy] table")
        self._report()
        return stopped, list(wanted)

    async def _keep_running(self, job: _Job, finishing: dict[asyncio.Task[None], str]) -> None:
        if job.entry.program and (earlier := [task for task, name in finishing.items() if name == job.entry.name]):
            await asyncio.wait(earlier)  # or more than `workers` programs would run
        pause_s = RETRY_S_MIN
        while not job.stopping.is_set():
            try:
                await self._attempt(job)
            except Stopped:
                return
            except Unavailable as error:
                if not finishing or pause_s == RETRY_S_MAX:  # until then, a stopped entry may still have the port
                    self._set(job, str(error))
            except Exception as error:  # noqa: BLE001 - it must not end the other entries
                self._set(job, f"unexpected error: {error!r}")
            await is_set_within(job.stopping, pause_s)
            pause_s = min(2 * pause_s, RETRY_S_MAX)

    async def _attempt(self, job: _Job) -> None:
        """Run an entry until it is stopped, or raise the reason why it cannot run."""

        async def confirm(server: Server) -> None:
            if server.listening is not None:
                await server.listening.wait()
            self._set(job, "")
            while job.entry.program and not await is_set_within(job.stopping, RETRY_S_MAX):
                self._set(job, program_problem(job.entry.program))

        if command := job.entry.table.command:  # until then it would take requests only to reject them
            await unless_stopped(self._reporter.until_enforced(command), job.stopping)
        if job.stopping.is_set():
            return
        callers = Callers(lambda: job.entry.allow, self._reporter.allowed_as)
        with ExitStack() as stack:
            job.server = server = make_server(job.entry, self._redis_url, stack, callers)
            server.describe(job.entry.description)
            stack.callback(asyncio.create_task(confirm(server)).cancel)
            try:
                await in_own_task(server.run())
            finally:
                job.server = None

    def _set(self, job: _Job, problem: str) -> None:
        if problem == job.problem:
            return
        job.problem = problem
        entry = job.entry
        if problem:
            event(
                _LOG, logging.ERROR, "entry failed, retrying", entry=entry.name, line=entry.table.line, reason=problem
            )
        else:
            event(_LOG, logging.INFO, "entry is running", entry=entry.name)
        self._report()

    def _report(self) -> None:
        """Update `started`, the gateway, and the line in `systemctl status`."""
        self._reporter.changed.set()
        failed = {name: problem for name, problem in self.states().items() if problem}
        parts = [f"{len(self._jobs) - len(failed)} of {len(self._jobs)} entries are running"]
        parts += [f"not reloaded: {self.failure}"] if self.failure else []
        parts += map(": ".join, failed.items())
        tell(f"STATUS={printable('; '.join(parts))[:500]}")
        if STARTING not in failed.values():
            self.started.set()
