"""Lifecycle of one accepted WebSocket: reading frames, sending pings and closing gracefully.

The same class serves clients and other relays, over both protocols; `interfaces` defines the parts that differ. The
first failure or close request ends the whole connection, and an `End` records the reason.
"""

import asyncio
from collections.abc import Callable, Coroutine
from itertools import count
from math import ceil

from aiohttp import WSCloseCode
from aiohttp.web import RequestHandler
from websockets.frames import Opcode

from relay.connections.ends import (
    CLIENT_CLOSED,
    LOST,
    SHUTDOWN,
    SILENT,
    STUCK,
    SUPERSEDED,
    End,
    how_it_ended,
)
from relay.connections.ends import TEXT as TEXT_END
from relay.connections.interfaces import LinkProtocol, Peer
from relay.connections.websocket import TAKEN, ClientSocket, Heard
from relay.mailboxes.base import EntryId
from relay.monitoring.metrics import Metrics
from relay.routing_rules import Refusal
from rmb_peer.protocol.heartbeat import Heartbeat, KeepaliveSettings, LinkDead
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.concurrency.tasks import TaskGroup, TaskSet, end_tasks
from rmb_peer.transport.tcp import arriving_at

TURN_FRAMES = 64
"""Number of frames from one client that are handled before yielding to other tasks.

Handling this many is estimated to take a few milliseconds.
"""

FAR_S = 1.0
TOGETHER_S = 0.25
"""Seconds used to make the ping timers of many connections fire together.

A deadline more than `FAR_S` away is rounded up to a multiple of `TOGETHER_S`. Thousands of idle clients then wake the
event loop only four times a second. With 10,000 clients pinged every 20 s, each wakeup runs 125 timers, an estimated
few milliseconds of work.
"""

CLOSE_TEXT_BYTES_MAX = 123
"""Maximum size of the reason in a Close frame (RFC 6455, 5.5)."""

_LATE_TASKS: TaskSet["asyncio.Task[None]"] = TaskSet()
"""Keeps the tasks of ended connections alive; the event loop has only weak references."""


class WebSocketConnection:
    """One accepted WebSocket connection, with its reader task and heartbeat. Call `enter`, then `run` once.

    Attributes:
        socket: the WebSocket.
        peer: the connected client or relay.
        heartbeat: tracks pings, and the mailbox entries that a pong acknowledges.
        reading_paused: whether backpressure has paused reading; a missing pong then does not count as a timeout.
        on_pong: also gets the connection and the payload of each pong.
        on_displaced: called if a newer connection has replaced this one although its client still responded.
    """

    def __init__(
        self,
        socket: ClientSocket,
        peer: Peer,
        speak: Callable[["WebSocketConnection"], LinkProtocol],
        *,
        rhythm: KeepaliveSettings,
        metrics: Metrics,
        on_pong: Callable[["WebSocketConnection", bytes], None] | None,
        on_displaced: Callable[[], None] | None,
    ) -> None:
        """Wrap a WebSocket that was just accepted.

        Args:
            socket: the WebSocket.
            peer: the connected client or relay.
            speak: creates the object that implements the wire protocol (rmb.1 or rmb.2) on this connection.
            rhythm: ping intervals and timeouts.
            metrics: the counters to update.
            on_pong, on_displaced: see the attributes.
        """
        self.socket = socket
        self.peer = peer
        self.reading_paused = False
        self.on_pong = on_pong
        self.on_displaced = on_displaced
        self._loop = asyncio.get_running_loop()
        self.heartbeat: Heartbeat[EntryId] = Heartbeat(self._loop.time(), rhythm)
        self._metrics = metrics
        self._refused: tuple[int, Refusal] | None = None
        """The WebSocket close code and the reason to send if the relay rejects this connection; otherwise `None`."""
        self._ended: asyncio.Future[End] = self._loop.create_future()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        self._upgrade_done = SingleWaiterEvent()
        self._finished = False
        self._is_broken = False
        self._helpers: list[asyncio.Task[None]] = []
        """Background tasks of this connection, such as writing frames or sending a ping; cancelled when it ends."""
        self._tasks: asyncio.TaskGroup
        self._protocol = speak(self)

    # --- lifecycle ----------------------------------------------------------------------------------------------------

    @property
    def http_protocol(self) -> RequestHandler:
        """The aiohttp protocol object of this connection."""
        return self.socket.protocol

    @property
    def ending(self) -> bool:
        """Whether the connection is closing or closed."""
        return self._ended.done()

    @property
    def is_lost(self) -> bool:
        """Whether the connection has ended although neither side closed it."""
        return self._ended.done() and not self._ended.cancelled() and self._ended.result() in (LOST, SILENT, STUCK)

    def enter(self) -> None:
        """Register the connected client or relay, and close any older connection of the same session.

        Call immediately after the handshake response.
        """
        refusal = self.peer.enter(self.supersede)
        if refusal is not None:
            self._refused = WSCloseCode.TRY_AGAIN_LATER, refusal

    def turn_away(self) -> None:
        """Reject the connection because shutdown began during the handshake. Call instead of `enter`.

        The rejection keeps envelopes in order. During shutdown, envelopes for a disconnected session stay
        unacknowledged, and their senders resend them later. If that session reconnected now, it would get newer
        envelopes first (see `Routing`).
        """
        self._refused = WSCloseCode.GOING_AWAY, Refusal("shutting_down", SHUTDOWN.reason)

    def go_on(self) -> None:
        """Let this connection start reading and writing its socket.

        Called once aiohttp has finished with the HTTP request that opened the WebSocket.
        """
        self._upgrade_done.set()

    def stop(self) -> None:
        """End the connection because the relay is shutting down."""
        self.end(SHUTDOWN)

    def supersede(self) -> None:
        """End the connection because a newer one has just replaced it."""
        self._protocol.left()
        self.end(SUPERSEDED)

    def end(self, end: End) -> None:
        """End the connection for the reason `end`. Calls after the first have no effect."""
        if not self._ended.done():
            self._ended.set_result(end)

    def abort(self) -> None:
        """Abort the connection without a closing handshake."""
        self.socket.abort()

    async def run(self) -> None:
        """Serve the connection until it ends, then wait until the envelopes already received have been routed."""
        end = LOST
        try:
            if self._refused is not None:
                await self._refuse(*self._refused)
                return
            self.peer.opened()
            await self.peer.ready(self._ended)
            await self._upgrade_done.wait()
            async with TaskGroup() as self._tasks:
                end = await self._serve()
        finally:
            self._finished = True
            self._leave()
            self.peer.closed(end, self._protocol.unconfirmed)

    async def _refuse(self, code: int, refusal: Refusal) -> None:
        self._metrics.refusals[refusal.reason] += 1
        await self._upgrade_done.wait()
        await self.socket.close(code, refusal.text)

    def _leave(self) -> None:
        self.peer.leave()
        self._protocol.left()

    async def _serve(self) -> End:
        work = self._protocol.begin()
        reader = self._tasks.create_task(self._read())
        for item in work:
            self.help(item)
        self.arm()
        try:
            end = await self._ended
            self._leave()
            await self._protocol.wind_up(end, reader, self._helpers)
            await end_tasks([reader])
            await self._close_socket(end)
        finally:
            if self._timer is not None:
                self._timer.cancel()
            for task in (reader, *self._helpers):
                task.cancel()
        return end

    def spawn(self, work: Coroutine[None, None, None]) -> "asyncio.Task[None]":
        """Start a task that runs to completion even if the connection ends first."""
        if not self._finished:
            return self._tasks.create_task(work)
        # An envelope that waited for another process is routed only now.
        return _LATE_TASKS.keep(asyncio.create_task(work))

    def help(self, work: Coroutine[None, None, None]) -> "asyncio.Task[None]":
        """Run `work` in a background task that is cancelled when the connection ends, and return the task."""
        helper = self._tasks.create_task(work)
        self._helpers.append(helper)
        return helper

    async def _close_socket(self, end: End) -> None:
        async def on_frame(heard: Heard) -> None:
            if end.listen and heard[0] == Opcode.BINARY:
                await self._protocol.late_frame(heard[1])

        if end is CLIENT_CLOSED:
            await self.socket.answer_close()
        elif end.code is None:
            self.socket.abort()
        else:
            text = end.reason.encode()[:CLOSE_TEXT_BYTES_MAX].decode(errors="ignore")
            is_answered = await self.socket.close(end.code, text, on_frame)
            if is_answered and end is SUPERSEDED and self.on_displaced is not None:
                self.on_displaced()

    # --- reading ------------------------------------------------------------------------------------------------------

    async def _read(self) -> None:
        protocol = self._protocol
        for number in count():
            if self._is_broken:
                return
            if number % TURN_FRAMES == 0:
                await asyncio.sleep(0)
            if not protocol.has_room:
                await protocol.room()
            first, data = await self.socket.receive(self._take)
            self.heartbeat.heard(self._loop.time())
            if first == Opcode.BINARY:
                self._frame(data)
            elif first == Opcode.PING:
                await protocol.on_ping(data)
            elif first == Opcode.PONG:
                protocol.on_pong(data)
                if self.on_pong is not None:
                    self.on_pong(self, data)
            elif first == Opcode.TEXT:
                self.end(TEXT_END)
                return
            elif first != TAKEN:
                self.end(how_it_ended(first, data))
                return

    def _take(self, data: bytes) -> bool:
        """Process a binary message while the reader task sleeps. Return whether the next may follow without a pause."""
        self.heartbeat.heard(self._loop.time())
        self._frame(data)
        return not self._is_broken and self._protocol.has_room

    def _frame(self, data: bytes) -> None:
        if (end := self._protocol.frame(data)) is not None:
            self._is_broken = True
            self.end(end)

    async def pong(self, payload: bytes) -> None:
        """Send a pong; end the connection if the write fails."""
        try:
            await self.socket.pong(payload)
        except ConnectionError:
            self.end(LOST)

    # --- outgoing pings -----------------------------------------------------------------------------------------------

    async def ping(self, payload: bytes) -> None:
        """Send a WebSocket ping with this payload; end the connection if the write fails."""
        try:
            await self.socket.ping(payload)
        except ConnectionError:
            self.end(LOST)

    def due_ping(self) -> bytes | None:
        """Return the payload of the keepalive ping to send now, or `None` if no ping is due.

        End the connection if the peer has not responded to an earlier ping in time.
        """
        if self._ended.done():
            return None
        now = self._loop.time()
        if self.heartbeat.waiting:
            self.heartbeat.backlog_at(now, self.socket.backlog_position())
        try:
            # The last receive time needs a costly system call, and matters only while a ping is outstanding.
            arriving_at_s = self._arriving_at(now) if self.heartbeat.waiting else now
            return self.heartbeat.expire(
                now, self.socket.drained_bytes, arriving_at_s, is_backlogged=self.socket.blocked
            )
        except LinkDead:
            self.end(STUCK if self.socket.blocked else SILENT)
            return None

    def _arriving_at(self, now: float) -> float:
        if self.reading_paused:
            return now
        return arriving_at(now, self.heartbeat.heard_at, self.socket.silent_s())

    def answered(self) -> None:
        """Handle a pong from the client by scheduling the next ping.

        A pong acknowledges the mailbox entries sent before its ping. If all entries are now acknowledged, no early ping
        is needed. The running timer is then replaced by one for the next keepalive deadline.
        """
        if self._timer is not None and not self.heartbeat.unconfirmed:
            self._timer.cancel()
            self._timer = None
        self.arm()

    def arm(self) -> None:
        """Set the timer for the next keepalive deadline, unless it is already set to fire no later than that."""
        if self._ended.done():
            return
        deadline = self.heartbeat.deadline()
        if deadline - self._loop.time() > FAR_S:
            deadline = ceil(deadline / TOGETHER_S) * TOGETHER_S
        if self._timer is not None:
            if self._timer_at <= deadline:
                return
            self._timer.cancel()
        self._timer_at = deadline  # uvloop's handles do not always report their deadline
        self._timer = self._loop.call_at(deadline, self._on_timer)

    def _on_timer(self) -> None:
        """Timer callback: send a keepalive ping if it is time to, and set the timer again.

        Never blocks, so that a client that stopped reading is still detected.
        """
        self._timer = None
        payload = self.due_ping()
        if payload is not None:
            self.help(self.ping(payload)).add_done_callback(self._helpers.remove)
        self.arm()
