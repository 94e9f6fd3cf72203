"""`serve --tcp`: a service that joins each caller's connection to one TCP address."""

import asyncio
import errno
import os
import socket
import time
from collections.abc import Coroutine
from contextlib import suppress

from aiohappyeyeballs import AddrInfoType, start_connection

from rmb_peer.connections.admission import Admission
from rmb_peer.connections.connection import Connection, Reset
from rmb_peer.connections.core.frames import is_fresh
from rmb_peer.connections.drain import Drain
from rmb_peer.connections.log_line import CountedPipe, LogLine
from rmb_peer.connections.pipes import PROTOCOL, TcpPipe, join, reset_on_close
from rmb_peer.connections.service import ConnectionService
from rmb_peer.connections.turns import Turn
from rmb_peer.monitoring.request_counts import RequestCounts
from rmb_peer.protocol.shares import share_of
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks, is_set_within
from rmb_peer.runtime.logs import get_logger
from rmb_peer.runtime.processes.server import run_tuned
from rmb_peer.sdk.errors import STOPPED, ServiceError
from rmb_peer.sdk.handling import Request, reject_file
from rmb_peer.sdk.payloads import Payload
from rmb_peer.transport.localhost import service_addresses

CONNECT_S_MAX = 10.0
"""Seconds in which the server must accept. The wait for a worker before that ends when the opening expires."""

KNOWN_ADDRESS_S = 2.0
"""Seconds after which the other addresses are tried if the last working one is silent."""

_STOPPED = STOPPED, "the service was stopped"
_LOG = get_logger("serve")


def _new_socket(info: AddrInfoType) -> socket.socket:
    return reset_on_close(socket.socket(*info[:3]))


async def _connect_at_once(info: AddrInfoType) -> socket.socket:
    """Connect, sending the SYN before any other task runs. uvloop's `sock_connect` does not keep the order of calls."""
    tcp = _new_socket(info)
    try:
        tcp.setblocking(False)
        with suppress(BlockingIOError):
            tcp.connect(info[4])
        with suppress(OSError):
            tcp.getpeername()  # a server on this machine has usually accepted already
            return tcp
        loop = asyncio.get_running_loop()
        is_done = asyncio.Event()
        loop.add_writer(tcp.fileno(), is_done.set)
        try:
            await is_set_within(is_done, KNOWN_ADDRESS_S)
        finally:
            loop.remove_writer(tcp.fileno())
        if tcp.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) not in (errno.ECONNRESET, errno.EPIPE):
            tcp.getpeername()  # it fails unless the server has accepted
    except BaseException:
        tcp.close()
        raise
    return tcp


class TcpService(ConnectionService):
    """Connects to its server in the order of each caller's openings, at most `workers` times at once."""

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
        self.drain = Drain(drain_s, _LOG)
        self._admission = Admission(connections_max)
        self._reached: str | None = None
        self._connecting = asyncio.Semaphore(workers)
        self._turns: dict[int, dict[Turn, None]] = {}
        self._joined: TaskSet[asyncio.Task[None]] = TaskSet()
        self.add(command, self._accept, concurrency=workers, description=description, accepts_http=True)

    def metrics(self) -> list[str]:
        """Return the service's metrics as Prometheus text lines."""
        return self._connections.metrics()

    def _run_loop(self, main: Coroutine[None, None, None]) -> None:
        run_tuned(main)

    def _abort(self) -> None:
        super()._abort()
        self.drain.abort()

    async def serve(self) -> None:
        """Serve until `stop` is called, then reset the connections that are still open after `drain_s`."""
        async with self._connections:
            try:
                await super().serve()
                await self.drain.wait(lambda: len(self._joined))
            finally:
                self._connections.reset_all(*_STOPPED)
                await asyncio.sleep(0)  # a task that is cancelled before its first step would not close its socket
                await end_tasks(self._joined)

    async def _accept(self, request: Request) -> Payload:
        line = LogLine(_LOG, request.source_name or request.twin, request.command, source=request.twin, uid=request.uid)
        try:
            with self._counts.request():
                reject_file(request)
                return await self._open(request, line)
        except ServiceError as error:
            self._counts.errors[error.code] += 1
            line.write(Reset(error.code, error.text), "connection rejected")
            raise
        except asyncio.CancelledError:
            line.write(Reset(*_STOPPED), "connection rejected")
            raise

    async def _open(self, request: Request, line: LogLine) -> Payload:
        """Connect and then accept, unless the opening is late: the caller must then show that it still waits."""
        end = await self._connections.check(request, PROTOCOL)
        pipe = None
        share = share_of(request.twin, request.source_name)
        self._admission.enter(share)
        turn = Turn(self._turns, request.twin)
        try:
            if is_fresh(request.payload, time.time()):
                pipe = TcpPipe(await self._connect(turn, request.ends_at_s))
            connection, response = self._connections.accept(end, share)
        except BaseException:
            turn.leave()
            self._leave(share, pipe, cleanly=False)
            raise
        self._joined.keep(asyncio.create_task(self._join(pipe, connection, share, line, turn, request.ends_at_s)))
        return response

    def _leave(self, share: int, pipe: TcpPipe | None, *, cleanly: bool) -> None:
        self._admission.leave(share)
        if pipe is not None:
            pipe.close(cleanly=cleanly)

    async def _connect(self, turn: Turn, ends_at_s: float) -> socket.socket:
        """Errors are not encrypted, so they never name the address."""
        too_slow = "the opening has expired while it waited for a worker or a name lookup: raise --workers of `serve`"
        try:
            async with asyncio.timeout(max(ends_at_s - time.time(), CONNECT_S_MAX)) as limit:
                addresses = await service_addresses(*self._address)
                await turn.wait()
                async with self._connecting:
                    too_slow = f"the TCP service did not accept within {CONNECT_S_MAX:g} s"
                    limit.reschedule(asyncio.get_running_loop().time() + CONNECT_S_MAX)
                    return await self._connect_in_turn(addresses, turn)
        except TimeoutError:
            raise ServiceError(504, too_slow) from None
        except (socket.gaierror, UnicodeError):
            raise ServiceError(502, "the host name of the TCP service cannot be resolved") from None
        except OSError as error:
            cause = os.strerror(error.errno) if error.errno else "no connection"
            raise ServiceError(502, f"the TCP service is not reachable ({cause}); check that it is running") from None

    async def _connect_in_turn(self, addresses: list[AddrInfoType], turn: Turn) -> socket.socket:
        """The next one may follow once the SYN to the last working address is sent, or else after the whole search."""
        if known := [info for info in addresses if info[4][0] == self._reached]:
            turn.leave()
            with suppress(OSError):
                return await _connect_at_once(known[0])
            self._reached = None
        connected = await start_connection(addresses, happy_eyeballs_delay=0.25, socket_factory=_new_socket)
        with suppress(OSError):
            self._reached = connected.getpeername()[0]
        turn.leave()
        return connected

    async def _join(
        self, pipe: TcpPipe | None, connection: Connection, share: int, line: LogLine, turn: Turn, ends_at_s: float
    ) -> None:
        failure: Reset | None = Reset(*_STOPPED)
        try:
            if pipe is None:
                await connection.wait_heard()
                pipe = TcpPipe(await self._connect(turn, ends_at_s))
            await join(CountedPipe(pipe, line), connection, "the TCP service")
            failure = None
        except Reset as error:
            failure = error.with_traceback(None)
        except ServiceError as error:
            self._counts.errors[error.code] += 1
            failure = Reset(error.code, error.text)
            connection.close(error.code, error.text)
        finally:
            turn.leave()
            connection.close()
            self._leave(share, pipe, cleanly=failure is None)
            line.write(failure)
