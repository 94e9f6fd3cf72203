"""`serve --tcp`: a service that joins each caller's connection to one TCP address."""

import asyncio
import os
import socket
from collections.abc import Coroutine

from aiohappyeyeballs import start_connection

from rmb_peer.connections.admission import Admission
from rmb_peer.connections.connection import Connection, Reset
from rmb_peer.connections.connections import Connections
from rmb_peer.connections.drain import Drain
from rmb_peer.connections.log_line import CountedPipe, LogLine
from rmb_peer.connections.pipes import TcpPipe, join, reset_on_close
from rmb_peer.monitoring.request_counts import RequestCounts
from rmb_peer.protocol.shares import share_of
from rmb_peer.runtime.logs import get_logger
from rmb_peer.runtime.server import run_tuned
from rmb_peer.runtime.tasks import TaskSet, end_tasks
from rmb_peer.sdk.errors import STOPPED, ServiceError
from rmb_peer.sdk.handling import Request
from rmb_peer.sdk.payloads import Payload
from rmb_peer.sdk.service import Service
from rmb_peer.transport.localhost import service_addresses

PROTOCOL = "tcp"
CONNECT_S_MAX = 10.0

_STOPPED = STOPPED, "the service was stopped"
_LOG = get_logger("serve")


class TcpService(Service):
    """A `Service` for one command. Its workers only open connections, and are then free again."""

    def __init__(
        self,
        redis_url: str,
        command: str,
        address: tuple[str, int],
        counts: RequestCounts,
        *,
        workers: int,
        connections_max: int,
        lease_s: float,
        description: str | None = None,
        drain_s: float = 0,
    ) -> None:
        super().__init__(redis_url, lease_s=lease_s, retries=0)
        self._address = address
        self._counts = counts
        self._drain = Drain(drain_s, _LOG)
        self._admission = Admission(connections_max)
        self._connections = Connections(self._url)
        self._joined: TaskSet[asyncio.Task[None]] = TaskSet()
        self.add(command, self._accept, concurrency=workers, description=description)

    def metrics(self) -> list[str]:
        """Return the service's metrics as Prometheus text lines."""
        return self._connections.metrics()

    def _run_loop(self, main: Coroutine[None, None, None]) -> None:
        run_tuned(main)

    def _abort(self) -> None:
        super()._abort()
        self._drain.abort()

    async def serve(self) -> None:
        """Serve until `stop` is called, then reset the connections that are still open after `drain_s`."""
        async with self._connections:
            try:
                await super().serve()
                await self._drain.wait(lambda: len(self._joined))
            finally:
                self._connections.reset_all(*_STOPPED)
                await asyncio.sleep(0)  # a task that is cancelled before its first step would not close its socket
                await end_tasks(self._joined)

    async def _accept(self, request: Request) -> Payload:
        line = LogLine(_LOG, request.source_name or request.twin, request.command, source=request.twin, uid=request.uid)
        try:
            with self._counts.request():
                return await self._open(request, line)
        except ServiceError as error:
            self._counts.errors[error.code] += 1
            line.write(Reset(error.code, error.text), "connection rejected")
            raise
        except asyncio.CancelledError:
            line.write(Reset(*_STOPPED), "connection rejected")
            raise

    async def _open(self, request: Request, line: LogLine) -> Payload:
        end, pipe = await self._connections.check(request, PROTOCOL), None
        share = share_of(request.twin, request.source_name)
        self._admission.enter(share)
        try:
            pipe = TcpPipe(await self._connect())
            connection, response = self._connections.accept(end, share)
        except BaseException:
            self._leave(share, pipe, cleanly=False)
            raise
        self._joined.keep(asyncio.create_task(self._join(pipe, connection, share, line)))
        return response

    def _leave(self, share: int, pipe: TcpPipe | None, *, cleanly: bool) -> None:
        self._admission.leave(share)
        if pipe is not None:
            pipe.close(cleanly=cleanly)

    async def _connect(self) -> socket.socket:
        """Errors are not encrypted, so they never name the address."""
        try:
            async with asyncio.timeout(CONNECT_S_MAX):
                return await start_connection(
                    await service_addresses(*self._address),
                    happy_eyeballs_delay=0.25,
                    socket_factory=lambda info: reset_on_close(socket.socket(*info[:3])),
                )
        except TimeoutError:
            raise ServiceError(504, f"the TCP service did not accept within {CONNECT_S_MAX:g} s") from None
        except (socket.gaierror, UnicodeError):
            raise ServiceError(502, "the host name of the TCP service cannot be resolved") from None
        except OSError as error:
            cause = os.strerror(error.errno) if error.errno else "no connection"
            raise ServiceError(502, f"the TCP service is not reachable ({cause}); check that it is running") from None

    async def _join(self, pipe: TcpPipe, connection: Connection, share: int, line: LogLine) -> None:
        failure: Reset | None = Reset(*_STOPPED)
        try:
            await join(CountedPipe(pipe, line), connection, "the TCP service")
            failure = None
        except Reset as error:
            failure = error.with_traceback(None)
        finally:
            self._leave(share, pipe, cleanly=failure is None)
            line.write(failure)
