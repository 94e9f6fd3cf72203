"""What all services, forwards and proxies of one process share: the link to their gateway, and the memory budget."""

import asyncio
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from weakref import WeakValueDictionary

from rmb_peer.connections.connection import Connection, Peer
from rmb_peer.connections.core import frames
from rmb_peer.connections.core.budget import PeerBudget, RecentPaths, Usage
from rmb_peer.connections.core.frames import End, Key, Kind
from rmb_peer.connections.core.limits import SILENCE_S
from rmb_peer.connections.gateway_link import GatewayLink
from rmb_peer.connections.spill_file import SpillFile
from rmb_peer.queues.codec.messages import local_error
from rmb_peer.runtime.concurrency.tasks import end_tasks

_EARLY_BYTES_MAX = 2 * frames.FRAME_BYTES_MAX
_ENDED_MAX = 1024
"""Number of the latest ended connections that a new gateway is told of."""

_GATEWAY_STOPPED = local_error(None, 502, "this site's gateway has stopped: try again; the request was not run")


@dataclass(slots=True)
class Opening:
    """A caller's end before the response. The service's first frames may be faster than that, and wait here."""

    end: End
    early: list[tuple[int, bytes]] = field(default_factory=list)
    early_bytes: int = 0
    response: "asyncio.Future[bytes] | None" = None
    """Gets the response as JSON, if the request went over the socket."""

    def respond(self, entry: bytes) -> None:
        """Pass on the first response."""
        if self.response is not None and not self.response.done():
            self.response.set_result(entry)


@dataclass(frozen=True, slots=True)
class _Service:
    secret: bytes
    on_opening: Callable[[End, bytes], None]


class Program:
    """Routes the gateway's messages to connections, openings and services. Get it from `shared_program`.

    Attributes:
        counts: the events of the link.
    """

    def __init__(self, redis_url: str) -> None:
        self.counts: Counter[str] = Counter()
        self.link = GatewayLink(redis_url, self._on_message, self._register_all, self.counts, self._fail_openings)
        self.open: dict[Key, Connection] = {}
        self.opening: dict[Key, Opening] = {}
        self.users = 0
        self.task = asyncio.create_task(self.link.run())
        self._services: dict[tuple[str, str], _Service] = {}
        self._peers: dict[tuple[int, int], Peer] = {}
        self._usage = Usage(SpillFile())
        self._paths = RecentPaths()
        self._shares: WeakValueDictionary[int, Usage] = WeakValueDictionary()
        self._last_messages: deque[tuple[float, list[tuple[bytes, bytes]]]] = deque(maxlen=_ENDED_MAX)

    def add(self, end: End, share: int, counts: Counter[str], on_close: Callable[[], object]) -> Connection:
        """Return a new connection, whose unread bytes count against `share`."""

        def remove() -> None:
            on_close()
            if messages := self.open.pop(end.key).last_messages:
                self._last_messages.append((time.monotonic(), messages))
            peer.connections -= 1
            if not peer.connections:
                self._peers.pop(key).budget.close()
                self._paths.keep(end.twin, peer.budget.path, time.monotonic())

        if (key := (end.twin, share)) not in self._peers:
            path = self._paths.get(end.twin, time.monotonic())
            self._peers[key] = Peer(PeerBudget(self._usage, self._shares.setdefault(share, Usage()), path))
        peer = self._peers[key]
        peer.connections += 1
        self.open[end.key] = Connection(end, peer, self.link.send, counts, remove, self.link.send_later)
        return self.open[end.key]

    def announce(self, secret: bytes, command: str, on_opening: Callable[[End, bytes], None]) -> None:
        """Tell this and every later gateway of a service. `on_opening` gets the end to respond with, and the JSON."""
        worker = frames.worker_id(secret)
        self._services[worker, command] = _Service(secret, on_opening)
        self._tell_of(worker, command)

    def withdraw(self, worker: str, command: str) -> None:
        """Tell the gateway that a service takes no more requests. Idempotent."""
        if self._services.pop((worker, command), None) is not None:
            self._tell_of(worker, command)

    def _tell_of(self, worker: str, command: str) -> None:
        if self.link.takes_services:
            kind = Kind.ACCEPTS if self.link.takes_openings else Kind.RUNS
            end = frames.NO_END._replace(uid=worker, command=command)
            service = self._services.get((worker, command))
            kind, secret = (kind, service.secret) if service else (Kind.STOPS, b"")
            self.link.send(frames.message_head(kind, end), secret)

    def _register_all(self) -> None:
        for opening in self.opening.values():
            self.link.send(frames.message_head(Kind.FRAME, opening.end), b"")
        for connection in self.open.values():
            connection.register()
        for ended_s, messages in self._last_messages:
            if time.monotonic() - ended_s < SILENCE_S:  # after that, the other end has given up
                for message in messages:
                    self.link.send(*message)
        for service in self._services:
            self._tell_of(*service)

    def _fail_openings(self) -> None:
        for opening in self.opening.values():
            opening.respond(_GATEWAY_STOPPED)

    def _on_message(self, message: memoryview) -> None:
        kind, end, frame = frames.parse_message(message)
        if kind is Kind.OPEN:
            if (service := self._services.get((end.uid, end.command))) is not None:
                service.on_opening(end, bytes(frame))
            else:
                self.link.send(frames.message_head(Kind.RESPONSE, end), b"")
        elif (connection := self.open.get(end.key)) is not None:
            if kind is Kind.RESET or end.twin == connection.end.twin:
                connection.on_frame(frame)
        elif (opening := self.opening.get(end.key)) is not None:
            if kind is Kind.RESPONSE:
                opening.respond(bytes(frame))
            elif opening.early_bytes < _EARLY_BYTES_MAX:
                opening.early.append((end.twin, bytes(frame)))
                opening.early_bytes += max(len(frame), 1024)


_PROGRAMS: dict[tuple[asyncio.AbstractEventLoop, str], Program] = {}


@asynccontextmanager
async def shared_program(redis_url: str) -> AsyncIterator[Program]:
    """Yield the one `Program` of this event loop and Redis. Its link ends with its last user."""
    key = asyncio.get_running_loop(), redis_url
    program = _PROGRAMS[key] = _PROGRAMS.get(key) or Program(redis_url)
    program.users += 1
    try:
        yield program
    finally:
        program.users -= 1
        if not program.users:
            del _PROGRAMS[key]
            program.link.flush()
            try:
                await asyncio.sleep(0)  # lets the socket write the last frames
            finally:
                await end_tasks([program.task])
