"""The base of the services that accept connections. They get openings over the socket as well as from their list."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from functools import partial

from rmb_peer.connections.connections import Connections
from rmb_peer.connections.core.frames import End, Kind, message_head, worker_id
from rmb_peer.connections.drain import Drain
from rmb_peer.queues.leasing.leases import LeaseList
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks
from rmb_peer.sdk.handling import Command
from rmb_peer.sdk.leasing import LeaseHeartbeat, LeaseResult, Slot
from rmb_peer.sdk.part_writer import StreamConnections
from rmb_peer.sdk.service import Service

_SOCKET = "socket"


class ConnectionService(Service):
    """A subclass enters `_connections` before it calls `serve`."""

    drain: Drain
    """The wait for open connections after `stop`. A subclass sets it."""

    def __init__(self, redis_url: str, *, lease_s: float, retries: int) -> None:
        super().__init__(redis_url, lease_s=lease_s, retries=retries, stop_grace_s=None)
        self._connections = Connections(self._url)
        self._from_socket: TaskSet[asyncio.Task[None]] = TaskSet()

    async def serve(self) -> None:
        """Serve until `stop` is called, and the openings in progress have their responses."""
        self._accepting = asyncio.create_task(self._stopping.wait())
        try:
            await super().serve()
            if self._from_socket:
                await asyncio.wait(self._from_socket)
        finally:
            await end_tasks([self._accepting])
            await end_tasks(self._from_socket)

    def _new_worker_id(self) -> str:
        self._secret = os.urandom(16)
        return worker_id(self._secret)

    def _slots_of(self, command: Command, heart: LeaseHeartbeat, streams: StreamConnections) -> list[Slot]:
        """Also let the socket reach the command, until the service stops."""
        program = self._connections.program
        lease = LeaseList(heart.worker, _SOCKET, command.name)
        handle = partial(self._handle, lease=lease, command=command, streams=streams)
        program.announce(self._secret, command.name, partial(self._on_opening, handle))
        self._accepting.add_done_callback(lambda _: program.withdraw(heart.worker, command.name))
        return super()._slots_of(command, heart, streams)

    async def _handle(self, raw: bytes, lease: LeaseList, command: Command, streams: StreamConnections) -> LeaseResult:
        """Give back what arrives after the stop, which would reset it. Not every login can end a blocking move."""
        if not self._stopping.is_set():
            return await super()._handle(raw, lease, command, streams)
        return self._give_back(raw, lease)

    def _give_back(self, raw: bytes, lease: LeaseList) -> LeaseResult:
        self._connections.program.withdraw(lease.worker, lease.command)
        return super()._give_back(b"" if lease.slot == _SOCKET else raw, lease)

    def _abort(self) -> None:
        super()._abort()
        for task in self._from_socket:
            task.cancel()

    def _on_opening(self, handle: Callable[[bytes], Awaitable[LeaseResult]], end: End, entry: bytes) -> None:
        link = self._connections.program.link

        def respond(response: bytes) -> None:
            if link.takes_openings:  # otherwise the gateway that has asked is gone
                link.send(message_head(Kind.RESPONSE, end), response)

        async def run() -> None:
            respond((await handle(entry)).answer)

        task = self._from_socket.keep(asyncio.create_task(run()))
        task.add_done_callback(lambda done: respond(self._stopped(entry).answer) if done.cancelled() else None)
