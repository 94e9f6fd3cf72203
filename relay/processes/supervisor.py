"""The supervisor of `--processes N`: starts N relay workers, and serves no clients itself.

It reserves the port, owns the embedded Redis, forwards signals, and restarts dead workers with exponential backoff. It
polls each worker's metrics every few seconds, so that the counters of one that exits are not lost, and kills a worker
that stops responding.

All workers listen on one port (SO_REUSEPORT): the kernel distributes new connections, and a worker that dies loses
only its own.
"""

import asyncio
import logging
import os
import random
import secrets
import signal
import socket
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from operator import attrgetter
from pathlib import Path
from typing import Any

from relay.network_start import settled
from relay.processes.control import LINE_BYTES_MAX, SEED_BYTES, SETTINGS_VARIABLE, WorkerInfo, read_line, write_line
from relay.processes.metrics_sum import MetricsSum
from relay.redis_setup import STORE_TIMEOUT_S, RedisSetup
from relay.settings.config import RelayConfig
from relay.settings.location import write_location
from relay.settings.sockets import reserve
from relay.start_failed import StartFailed
from relay.store.client import STORE_ERRORS, server_of
from rmb_peer.embedded.folder import EmbeddedServerFailed, make_folder
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.concurrency.tasks import Stopped, TaskSet, end_tasks, is_set_within, unless_stopped
from rmb_peer.runtime.configuration.reload_socket import serving_reloads
from rmb_peer.runtime.configuration.reloads import ReloadResult
from rmb_peer.runtime.configuration.settings import read_toml
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.interpreter import PYTHON, with_own_packages
from rmb_peer.runtime.processes.program import end_with_parent
from rmb_peer.runtime.processes.service_manager import READY, kept_alive, tell
from rmb_peer.runtime.processes.signals import stop_or_give_up, watch_signals

RESTART_S_FIRST = 0.5
RESTART_S_MAX = 30.0
"""Maximum seconds before a dead worker is restarted. The delay grows from `RESTART_S_FIRST`; see `Backoff`."""

STEADY_S = 60.0
"""Uptime after which a worker's restart backoff is reset."""

ASK_S = 5.0
"""Seconds between the supervisor's collections of each worker's metrics.

If a worker is killed, its counts since the last collection are lost.
"""

HANG_S_MAX = 60.0
"""Seconds for which a worker may fail to respond before the supervisor kills and restarts it.

This is longer than machines usually stall.
"""

SAMPLE_S_MAX = 2.0
"""Maximum seconds that the supervisor waits for its worker processes to report their metrics for a `/metrics` request.
"""

STOP_S_MAX = 30.0
"""Seconds that workers get to exit at shutdown, in addition to the time for disconnecting their sessions.

This is longer than the sum of their own shutdown timeouts.
"""

_OWN_SETTINGS = ("listen_port", "operating.admin_port", "redis_url")
"""The settings that the supervisor overrides for its workers, which therefore cannot notice a change."""

_LOG = get_logger("relay.processes")


class _Child:
    """The supervisor's state for one worker process."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.process: asyncio.subprocess.Process | None = None
        self.writer: asyncio.StreamWriter | None = None
        self.ready = asyncio.Event()
        self.sampled = asyncio.Event()
        self.is_down = False
        self.heard_s = 0.0
        self.reloads: list[asyncio.Future[ReloadResult]] = []

    def send_signal(self, number: signal.Signals) -> None:
        if self.process is not None and self.process.returncode is None:
            with suppress(ProcessLookupError):
                self.process.send_signal(number)

    def ask(self, children: Sequence["_Child"], disk_state: int) -> None:
        if self.writer is not None:
            down = sum(child.is_down for child in children)
            write_line(self.writer, {"say": "sample", "down": down, "disk": disk_state})

    def reload(self) -> asyncio.Future[ReloadResult]:
        assert self.writer is not None
        self.reloads.append(asyncio.Future())
        write_line(self.writer, {"say": "reload"})
        return self.reloads[-1]


class Supervisor:
    """Runs several relay processes as one relay. Call `run` once."""

    def __init__(
        self, config: RelayConfig, argv: Sequence[str], read: Callable[[], RelayConfig], *, file: Path | None = None
    ) -> None:
        """Create the supervisor without starting any worker.

        Args:
            config: the relay's configuration.
            argv: the command-line arguments of `config`, which are passed to the workers.
            read: rereads the configuration, or raises `LocalError`.
            file: the configuration file.
        """
        self._config = config
        self._first_config = config
        self._read = read
        self._file = file
        self._files = {"": self._read_file()}
        """What a new worker starts with; see `WorkerInfo.read_files`."""
        self._argv = list(argv)  # a worker ignores --processes
        self._children = [_Child(number) for number in range(config.processes)]
        self._sum = MetricsSum()
        self._disk_state: Callable[[], int] = int
        self._requests: TaskSet[asyncio.Task[object]] = TaskSet()
        self._stopping = asyncio.Event()
        self._port = self._admin_port = 0
        self._probe_seed = secrets.token_bytes(SEED_BYTES)
        self._failed: str | None = None
        self._now_s = asyncio.get_running_loop().time

    async def run(self, paths: Sequence[Path] = ()) -> None:
        """Start the workers and supervise them until a stop signal arrives. `rmb-relay reload` finds them by `paths`.

        Raises:
            StartFailed: startup failed; the message or a worker's log gives the reason.
        """
        started = asyncio.Event()
        watch_signals(
            "relay",
            stop_or_give_up(self._stopping, started),
            lambda: self._requests.keep(asyncio.create_task(self._reload())),
        )
        operating = self._config.operating
        async with AsyncExitStack() as stack:
            asked = self._config
            first = await stack.enter_async_context(AsyncExitStack())
            if not asked.network.is_port_undecided:
                self._port = self._reserve(first, asked.listen_host, asked.listen_port)
            if operating.admin_host is not None:
                self._admin_port = self._reserve(stack, operating.admin_host, operating.admin_port)
            await self._settle(await self._start_store(stack))
            if not self._port or self._config.listen_port != asked.listen_port:
                await first.aclose()
                self._port = self._reserve(stack, asked.listen_host, self._config.listen_port)
            if self._config.limits.tls_own:
                with suppress(EmbeddedServerFailed, OSError):  # the child processes report it
                    make_folder(self._config.data_folder)
            write_location(self._config, self._port, self._admin_port)
            started.set()
            supervising = [asyncio.create_task(self._supervise(child)) for child in self._children]
            polling = asyncio.create_task(self._poll_metrics())
            stack.push_async_callback(end_tasks, [polling, *supervising])
            stack.push_async_callback(self._stop, supervising)
            await self._started()
            await stack.enter_async_context(serving_reloads("relay", paths, self._reload))
            tell(READY)
            async with kept_alive():
                await self._stopping.wait()
        if self._failed is not None:
            raise StartFailed(self._failed)

    # --- startup and shutdown -----------------------------------------------------------------------------------------

    @staticmethod
    def _reserve(stack: AsyncExitStack, host: str, port: int) -> int:
        try:
            reserved = reserve(host, port)
        except OSError as error:
            raise StartFailed(f"cannot listen on {host}:{port}: {error.strerror}") from None
        stack.callback(reserved.close)
        return int(reserved.getsockname()[1])

    async def _settle(self, url: str) -> None:
        """Take the port and the transport that the workers will derive from a network's stored data."""
        if not self._config.network.is_tls_unset:
            return
        redis = RedisSetup(self._config)
        with suppress(StartFailed):  # the child processes report it
            await redis.check(url)
            async with AsyncExitStack() as stack:
                self._config, _ = await settled(self._config, redis.connect(stack, url), quiet=True)

    async def _start_store(self, stack: AsyncExitStack) -> str:
        """Start the embedded Redis, or wait for the operator's; return its URL."""
        if self._config.redis_url or self._config.redis_cluster:
            # Only the main process can extend systemd's start timeout while Redis loads its data.
            with suppress(ValueError, *STORE_ERRORS):  # the child processes report these
                await server_of(self._config.redis_cluster or (self._config.redis_url or "",), STORE_TIMEOUT_S)
            return next(iter(self._config.redis_cluster), self._config.redis_url or "")
        try:
            folder = self._config.data_folder
            bytes_max = self._config.redis_bytes_max
            valkey = await EmbeddedValkey.start(folder, fsync=self._config.redis_fsync, memory_bytes_max=bytes_max)
        except (EmbeddedServerFailed, OSError) as error:
            raise StartFailed(f"cannot start the embedded Redis: {error}") from None
        stack.push_async_callback(valkey.stop)
        running = asyncio.create_task(valkey.keep_running())
        stack.push_async_callback(end_tasks, [running])
        self._argv += ["--redis", valkey.url]
        self._disk_state = valkey.disk_state
        return valkey.url

    async def _started(self) -> None:
        with suppress(Stopped):
            for child in self._children:
                await unless_stopped(child.ready.wait(), self._stopping)
            event(_LOG, logging.INFO, "all processes serve", processes=len(self._children), port=self._port)

    def _read_file(self) -> dict[str, Any] | None:
        with suppress(OSError, ValueError):  # the workers report the error
            return None if self._file is None else read_toml(self._file)
        return None

    async def _reload(self) -> ReloadResult:
        """Make the workers reload their settings, and combine their results. A dead one gets them when it starts.

        The supervisor also rereads the shutdown delays, which tell it how long the workers may take to stop.
        """
        entries = self._read_file()
        pending = [child.reload() for child in self._children if child.writer is not None]
        result = ReloadResult(unconfirmed=not pending)
        with suppress(LocalError):  # the workers report the error
            new = self._read()
            self._config = replace(self._config, operating=new.operating)
            old = self._first_config
            result.restart = [name for name in _OWN_SETTINGS if attrgetter(name)(old) != attrgetter(name)(new)]
        if result.restart:
            event(_LOG, logging.WARNING, "settings changed that need a restart", settings=result.restart)
        for future in pending:
            result.add(await asyncio.shield(future))
            self._files |= dict.fromkeys(result.applied, entries)
        return result

    def _signal_workers(self, number: signal.Signals) -> None:
        for child in self._children:
            child.send_signal(number)

    async def _stop(self, supervising: "list[asyncio.Task[None]]") -> None:
        self._stopping.set()
        self._signal_workers(signal.SIGTERM)
        operating = self._config.operating
        timeout_s = STOP_S_MAX + operating.drain_notice_s + operating.drain_s
        _, left = await asyncio.wait(supervising, timeout=timeout_s)
        if left:
            event(_LOG, logging.ERROR, "processes do not stop, killing them", count=len(left))
            self._signal_workers(signal.SIGKILL)
            await asyncio.wait(supervising)

    # --- one process --------------------------------------------------------------------------------------------------

    async def _supervise(self, child: _Child) -> None:
        backoff = Backoff(RESTART_S_FIRST, RESTART_S_MAX, random.random)
        while not self._stopping.is_set():
            began_s = self._now_s()
            code = await self._run_worker(child)
            if self._stopping.is_set():
                return
            if not child.ready.is_set():
                self._failed = f"process {child.number} ended with code {code} during its start"
                self._stopping.set()
                return
            if self._now_s() - began_s > STEADY_S:
                backoff.reset()
            child.is_down = True
            pause_s = backoff.next_s()
            event(
                _LOG,
                logging.ERROR,
                "process died, starting it again",
                number=child.number,
                code=code,
                pause_s=round(pause_s, 2),
            )
            await is_set_within(self._stopping, pause_s)

    async def _run_worker(self, child: _Child) -> int:
        """Start one worker, handle its control messages until it exits, and return its exit code."""
        ours, theirs = socket.socketpair()
        ours.sendall(self._probe_seed)
        ours.setblocking(False)
        place = WorkerInfo(child.number, self._port, theirs.fileno(), self._admin_port)
        try:
            process = await asyncio.create_subprocess_exec(
                *(*PYTHON, "-m", "relay", *self._argv),
                env=with_own_packages(os.environ) | place.variable() | {SETTINGS_VARIABLE: "1"},
                stdin=asyncio.subprocess.DEVNULL,
                pass_fds=(theirs.fileno(),),
                start_new_session=True,  # only the supervisor receives Ctrl-C, and forwards it
                preexec_fn=end_with_parent,
            )
        finally:
            theirs.close()
        reader, writer = await asyncio.open_connection(sock=ours, limit=LINE_BYTES_MAX)
        child.process = process
        child.writer = writer
        write_line(writer, {"say": "settings", "files": self._files})
        if any(other.reloads for other in self._children):
            child.reload()
        child.heard_s = self._now_s()
        if self._stopping.is_set():  # it was being started when the signal came
            child.send_signal(signal.SIGTERM)
        event(_LOG, logging.INFO, "process started", number=child.number, pid=process.pid)
        try:
            while (message := await read_line(reader)) is not None:
                await self._on_message(child, message)
            return await process.wait()
        finally:
            child.writer = None
            writer.close()
            while child.reloads:
                child.reloads.pop().set_result(ReloadResult(unconfirmed=True))
            self._sum.end(child.number)
            child.sampled.set()

    async def _on_message(self, child: _Child, message: dict[str, object]) -> None:
        child.heard_s = self._now_s()
        if message.get("say") == "ready":
            child.ready.set()
            child.is_down = False
        elif message.get("say") == "sample":
            self._sum.update(child.number, str(message["text"]))
            child.sampled.set()
        elif message.get("say") == "reloaded":
            child.reloads.pop(0).set_result(ReloadResult.from_fields(message))
        elif message.get("say") == "scrape":
            self._requests.keep(asyncio.create_task(self._scrape(child)))

    # --- metrics ------------------------------------------------------------------------------------------------------

    async def _poll_metrics(self) -> None:
        while True:
            await asyncio.sleep(ASK_S)
            for child in self._children:
                if child.writer is None or not child.ready.is_set():
                    continue
                if self._now_s() - child.heard_s > HANG_S_MAX:
                    event(_LOG, logging.ERROR, "process hangs, killing it", number=child.number)
                    child.send_signal(signal.SIGKILL)
                else:
                    child.ask(self._children, self._disk_state())

    async def _scrape(self, requester: _Child) -> None:
        living = [child for child in self._children if child.writer and child.ready.is_set() and not child.is_down]
        for child in living:
            child.sampled.clear()
            child.ask(self._children, self._disk_state())
        with suppress(TimeoutError):
            async with asyncio.timeout(SAMPLE_S_MAX):
                for child in living:
                    await child.sampled.wait()
        if requester.writer is not None:
            write_line(requester.writer, {"say": "scraped", "text": self._sum.text()})
