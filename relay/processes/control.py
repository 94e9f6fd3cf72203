"""Control channel between a relay worker process and its supervisor: JSON lines over a socket pair.

| From the worker | Meaning |
|---|---|
| `ready` | the worker is serving clients |
| `sample` | the worker's metrics, in response to `sample` |
| `scrape` | requests the metrics of all workers |
| `reloaded` | the result of a `reload` |

| To the worker | Meaning |
|---|---|
| `settings` | the first line: the configuration file at the relay's start, and as each setting was last applied |
| `sample` | requests the worker's metrics, and says how many workers are down and how full the disk is |
| `scraped` | the metrics of all workers, in response to `scrape` |
| `reload` | makes the worker read its settings again |

If the supervisor exits, the worker shuts down gracefully: it would not be restarted, and the embedded Redis may stop.
"""

import asyncio
import json
import logging
import os
import socket
from collections.abc import Callable
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Self

from relay.settings.config import RelayConfig
from rmb_peer.runtime.configuration.reloads import ReloadResult
from rmb_peer.runtime.logs import event, get_logger

LINE_BYTES_MAX = 16 * 1024 * 1024
"""Maximum size of a control message; the metrics of a relay with very many peers take a few hundred KB."""

SCRAPE_S_MAX = 5.0
"""How long a worker that serves `/metrics` waits for the other workers' metrics before it returns only its own.

Prometheus waits 10 s.
"""

VARIABLE = "RMB_RELAY_PROCESS"
"""Environment variable that marks a process as a worker: `<number>:<port>:<admin port>:<file descriptor>`."""

SETTINGS_VARIABLE = "RMB_RELAY_PROCESS_SETTINGS"
"""Announces the line `settings`, so that a worker never waits for one that does not come."""

SEED_BYTES = 32

_LOG = get_logger("relay.control")


@dataclass(frozen=True, slots=True)
class WorkerInfo:
    """The parameters that a multi-process relay's parent process (the supervisor) passes to one worker process.

    Attributes:
        number: the worker's index, from 0.
        port: the port that all workers share.
        descriptor: the file descriptor of the control socket to the supervisor.
        admin_port: the shared port for metrics and health checks, or 0 if there is no separate one.
        probe_seed: the secret, shared by all workers, for the key with which the relay's health check connects to the
            relay as a client; `None` until it has been read from the control socket.
    """

    number: int
    port: int
    descriptor: int
    admin_port: int = 0
    probe_seed: bytes | None = field(default=None, repr=False)

    @classmethod
    def from_environment(cls) -> "WorkerInfo | None":
        """Read this process's worker parameters from `RMB_RELAY_PROCESS`; return `None` if it is not a worker.

        The variable is removed, so that child processes do not inherit it. The secret seed of the health probe's key is
        read from the control socket instead, because other programs can read a process's environment.
        """
        text = os.environ.pop(VARIABLE, None)
        if text is None:
            return None
        number, port, admin_port, descriptor = map(int, text.split(":"))
        with socket.socket(fileno=os.dup(descriptor)) as line:
            probe_seed = line.recv(SEED_BYTES, socket.MSG_WAITALL)
        return cls(number, port, descriptor, admin_port, probe_seed)

    def read_files(self) -> dict[str, dict[str, Any]]:
        """Return the entries of the configuration file: first those of the relay's start, then by reloaded setting."""
        if not os.environ.pop(SETTINGS_VARIABLE, None):
            return {}
        with open(self.descriptor, "rb", buffering=0, closefd=False) as line:
            return dict(json.loads(line.readline())["files"])

    def configure(self, config: RelayConfig) -> RelayConfig:
        """Return `config` adjusted to listen on the ports that all workers share."""
        operating = config.operating
        if self.admin_port:
            operating = replace(operating, admin_port=self.admin_port)
        return replace(config, listen_port=self.port, shared_port=True, operating=operating)

    def variable(self) -> dict[str, str]:
        """Return the environment variable with which to start this worker, as `{name: value}`.

        It holds the worker's number, its ports, and the descriptor of its control socket.
        """
        return {VARIABLE: f"{self.number}:{self.port}:{self.admin_port}:{self.descriptor}"}


class SupervisorConnection:
    """A worker process's connection to the relay's parent process (the supervisor).

    It carries readiness reports and metrics. Create it with `open`, and run `run` as a task.

    Attributes:
        reload: reloads the worker's settings.
        processes_down: the number of workers that have died and do not serve yet.
        disk_state: the `DiskState` of the embedded Redis.
    """

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        own_metrics: Callable[[], bytes],
        stop: Callable[[], None],
        *,
        reload: Callable[[], ReloadResult],
    ) -> None:
        self.reload = reload
        self.processes_down = 0
        self.disk_state = 0
        self._reader = reader
        self._writer = writer
        self._own_metrics = own_metrics
        self._stop = stop
        self._waiting: list[asyncio.Future[bytes]] = []

    @classmethod
    async def open(
        cls,
        place: WorkerInfo,
        own_metrics: Callable[[], bytes],
        stop: Callable[[], None],
        *,
        reload: Callable[[], ReloadResult],
    ) -> Self:
        """Open the control channel on the inherited socket.

        Args:
            place: this worker's parameters.
            own_metrics: returns this process's metrics.
            stop: called when the supervisor has exited.
            reload: reloads the worker's settings.
        """
        line = socket.socket(fileno=place.descriptor)
        line.setblocking(False)
        reader, writer = await asyncio.open_connection(sock=line, limit=LINE_BYTES_MAX)
        return cls(reader, writer, own_metrics, stop, reload=reload)

    def ready(self, address: str) -> None:
        """Notify the supervisor, the relay's parent process, that this worker is serving clients at `address`."""
        write_line(self._writer, {"say": "ready", "address": address})

    async def run(self) -> None:
        """Handle the supervisor's messages until the channel closes, then stop the worker."""
        while (message := await read_line(self._reader)) is not None:
            if message.get("say") == "sample":
                self.processes_down = message.get("down", 0)
                self.disk_state = message.get("disk", 0)
                write_line(self._writer, {"say": "sample", "text": self._own_metrics().decode()})
            elif message.get("say") == "reload":
                write_line(self._writer, {"say": "reloaded", **asdict(self.reload())})
            elif message.get("say") == "scraped":
                waiting, self._waiting = self._waiting, []
                for future in waiting:
                    if not future.done():
                        future.set_result(str(message["text"]).encode())
        event(_LOG, logging.WARNING, "the supervisor process is gone: stopping")
        self._stop()

    async def scrape(self) -> bytes:
        """Return the combined metrics of all workers, or only this worker's on timeout."""
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._waiting.append(future)
        write_line(self._writer, {"say": "scrape"})
        try:
            async with asyncio.timeout(SCRAPE_S_MAX):
                return await future
        except TimeoutError:
            event(_LOG, logging.WARNING, "no metrics of the other processes")
            return self._own_metrics()

    def close(self) -> None:
        """Close the control channel."""
        self._writer.close()


def write_line(writer: asyncio.StreamWriter, message: dict[str, Any]) -> None:
    """Send a control message as a JSON line; do nothing if the channel is closing."""
    if not writer.is_closing():
        writer.write(json.dumps(message).encode() + b"\n")


async def read_line(reader: asyncio.StreamReader) -> dict[str, Any] | None:
    """Read the next control message, or return `None` if the channel is closed or broken."""
    try:
        line = await reader.readline()
    except (OSError, ValueError):  # ValueError: the line is too long
        return None
    if not line.endswith(b"\n"):
        return None
    message: dict[str, Any] = json.loads(line)
    return message
