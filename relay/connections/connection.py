"""One accepted WebSocket from handshake to end: it is read, pinged, and ended in order.

The connection is the same for clients and for other relays, and for both protocols; see `parts` for what differs.
Whatever ends first ends everything; `End` says why.
"""

import asyncio
from collections.abc import Callable, Coroutine
from itertools import count
from math import ceil

from aiohttp import WSCloseCode
from aiohttp.web import RequestHandler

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
from relay.connections.fallback_parser import TEXT
from relay.connections.interfaces import LinkProtocol, Peer
from relay.connections.splitter import BINARY, PING, PONG
from relay.connections.websocket import ClientSocket, Heard
from relay.mailboxes.base import EntryId
from relay.monitoring.metrics import Metrics
from relay.routing_rules import Refusal
from rmb_peer.protocol.heartbeat import Heartbeat, LinkDead, Rhythm
from rmb_peer.runtime.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.tasks import end_tasks
from rmb_peer.transport.tcp import arriving_at

TURN_FRAMES = 64
"""Frames of one client that are handled before others get their turn. Estimate: a few milliseconds."""

FAR_S, TOGETHER_S = 1.0, 0.25
"""Timers that are further away than the first go off at multiples of the second, so that thousands of idle clients wake
us four times a second. Estimates: of 10,000 that are pinged every 20 s it makes 125 at a time, a few milliseconds."""

CLOSE_TEXT_BYTES_MAX = 123
"""Reason in a Close frame (RFC 6455, 5.5)."""


class Connection:
    """One connection. Call `enter`, then `run` once.

    Attributes:
        socket: the WebSocket.
        peer: who is connected.
        heartbeat: its pings, and the mailbox entries that a pong confirms.
        reading_paused: while we do not read, the other side cannot be blamed for a pong that we do not see.
    """

    def __init__(
        self,
        socket: ClientSocket,
        peer: Peer,
        speak: Callable[["Connection"], LinkProtocol],
        *,
        rhythm: Rhythm,
        metrics: Metrics,
    ) -> None:
        """Take over a WebSocket that was just accepted.

        Args:
            socket: it.
            peer: who the other side is.
            speak: makes the protocol for this connection.
            rhythm: pings.
            metrics: counts.
        """
        self.socket = socket
        self.peer = peer
        self.reading_paused = False
        self._loop = asyncio.get_running_loop()
        self.heartbeat: Heartbeat[EntryId] = Heartbeat(self._loop.time(), rhythm)
        self._metrics = metrics
        self._refused: tuple[int, Refusal] | None = None
        """Close code and reason, for a connection that is not served."""
        self._ended: asyncio.Future[End] = self._loop.create_future()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        self._may_go_on = SingleWaiterEvent()
        self._helpers: list[asyncio.Task[None]] = []
        """What runs beside the reader."""
        self._tasks: asyncio.TaskGroup
        self._protocol = speak(self)

    # --- from the beginning to the end --------------------------------------------------------------------------------

    @property
    def http_protocol(self) -> RequestHandler:
        """The web server's, of the connection."""
        return self.socket.protocol

    @property
    def ending(self) -> bool:
        """Whether something has ended the connection."""
        return self._ended.done()

    def enter(self) -> None:
        """The handshake has just been answered: take the place of an older session before its client hears more."""
        refusal = self.peer.enter(self.supersede)
        if refusal is not None:
            self._refused = WSCloseCode.TRY_AGAIN_LATER, refusal

    def turn_away(self) -> None:
        """Instead of `enter`: the relay began to stop during the handshake. A session that has left must not come back
        now, or newer envelopes would overtake those that were left to their senders (see `Routing`)."""
        self._refused = WSCloseCode.GOING_AWAY, Refusal("shutting_down", SHUTDOWN.reason)

    def go_on(self) -> None:
        """The web server has done with the request that began the connection: it may be read and written."""
        self._may_go_on.set()

    def stop(self) -> None:
        """End the connection because the relay stops."""
        self.end(SHUTDOWN)

    def supersede(self) -> None:
        """End the connection because a newer one has taken its place, just now."""
        self._protocol.left()
        self.end(SUPERSEDED)

    def end(self, end: End) -> None:
        """End the connection; only the first reason counts."""
        if not self._ended.done():
            self._ended.set_result(end)

    def abort(self) -> None:
        """Cut the connection."""
        self.socket.abort()

    async def run(self) -> None:
        """Serve the connection until it ends. Look-ups that its last envelopes wait for are finished first."""
        end = LOST
        try:
            if self._refused is not None:
                await self._refuse(*self._refused)
                return
            self.peer.opened()
            await self.peer.ready(self._ended)
            await self._may_go_on.wait()
            async with asyncio.TaskGroup() as self._tasks:
                end = await self._serve()
        finally:
            self._leave()
            self.peer.closed(end, self._protocol.unconfirmed)

    async def _refuse(self, code: int, refusal: Refusal) -> None:
        self._metrics.refusals[refusal.reason] += 1
        await self._may_go_on.wait()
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
            await self._say_goodbye(end)
        finally:
            if self._timer is not None:
                self._timer.cancel()
            for task in (reader, *self._helpers):
                task.cancel()
        return end

    def spawn(self, work: Coroutine[None, None, None]) -> "asyncio.Task[None]":
        """Run something that has to end even if the connection ends first."""
        return self._tasks.create_task(work)

    def help(self, work: Coroutine[None, None, None]) -> "asyncio.Task[None]":
        """Run something beside the reader, until it or the connection ends."""
        helper = self._tasks.create_task(work)
        self._helpers.append(helper)
        return helper

    async def _say_goodbye(self, end: End) -> None:
        async def on_frame(heard: Heard) -> None:
            if end.listen and heard[0] == BINARY:
                await self._protocol.late_frame(heard[1])

        if end is CLIENT_CLOSED:
            await self.socket.answer_close()
        elif end.code is None:
            self.socket.abort()
        else:
            text = end.reason.encode()[:CLOSE_TEXT_BYTES_MAX].decode(errors="ignore")
            await self.socket.close(end.code, text, on_frame)

    # --- reading ------------------------------------------------------------------------------------------------------

    async def _read(self) -> None:
        protocol, receive, heard, now = self._protocol, self.socket.receive, self.heartbeat.heard, self._loop.time
        for number in count():
            if number % TURN_FRAMES == 0:
                await asyncio.sleep(0)
            if not protocol.has_room:
                await protocol.room()
            first, data = await receive()
            heard(now())
            if first == BINARY:
                if (end := protocol.frame(data)) is not None:
                    self.end(end)
                    return
            elif first == PING:
                await protocol.on_ping(data)
            elif first == PONG:
                protocol.on_pong(data)
            elif first == TEXT:
                self.end(TEXT_END)
                return
            else:
                self.end(how_it_ended(first, data))
                return

    async def pong(self, payload: bytes) -> None:
        """Answer a ping."""
        try:
            await self.socket.pong(payload)
        except ConnectionError:
            self.end(LOST)

    # --- pings of ours ------------------------------------------------------------------------------------------------

    async def ping(self, payload: bytes) -> None:
        """Write a ping that `heartbeat` has made."""
        try:
            await self.socket.ping(payload)
        except ConnectionError:
            self.end(LOST)

    def due_ping(self) -> bytes | None:
        """Ask the heartbeat what is due; a dead link ends the connection."""
        if self._ended.done():
            return None
        now = self._loop.time()
        try:
            # What has arrived matters while a ping is on its way; to ask the system costs more than all else here.
            arriving_at_s = self._arriving_at(now) if self.heartbeat.waiting else now
            return self.heartbeat.expire(now, self.socket.drained_bytes, arriving_at_s)
        except LinkDead:
            self.end(STUCK if self.socket.blocked else SILENT)
            return None

    def _arriving_at(self, now: float) -> float:
        if self.reading_paused:
            return now
        return arriving_at(now, self.heartbeat.heard_at, self.socket.silent_s())

    def answered(self) -> None:
        """A ping was answered: the timer that was to look after it need not go off."""
        if self._timer is not None and not self.heartbeat.unconfirmed:
            self._timer.cancel()
            self._timer = None
        self.arm()

    def arm(self) -> None:
        """Set the timer for the next ping that may be due."""
        if self._ended.done():
            return
        deadline = self.heartbeat.deadline()
        if deadline - self._loop.time() > FAR_S:
            deadline = ceil(deadline / TOGETHER_S) * TOGETHER_S
        if self._timer is not None:
            if self._timer_at <= deadline:
                return
            self._timer.cancel()
        self._timer_at = deadline  # uvloop's handles do not always tell theirs
        self._timer = self._loop.call_at(deadline, self._on_timer)

    def _on_timer(self) -> None:
        """Never waits: a client that takes nothing must not stop us from noticing."""
        self._timer = None
        payload = self.due_ping()
        if payload is not None:
            self.help(self.ping(payload)).add_done_callback(self._helpers.remove)
        self.arm()
