"""WebSocket keepalive: sends the pings that `protocol/heartbeat.py` schedules and measures the round-trip time."""

import asyncio
from collections.abc import Callable
from typing import Generic, TypeVar

from rmb_peer.protocol.heartbeat import Heartbeat, KeepaliveSettings, LinkDead
from rmb_peer.transport.client_socket import ClientSocket
from rmb_peer.transport.tcp import arriving_at, backlog_position, silent_s

Entry = TypeVar("Entry")


class KeepaliveDriver(Generic[Entry]):
    """The ping/pong keepalive of one WebSocket connection.

    It detects a dead peer. It also tracks written messages (*entries*): a pong confirms that the peer has read all
    those written before the ping.

    Attributes:
        round_trip_s: the latest measured round-trip time.
        reading_held_up: whether reading is paused locally; the timeout does not run during that time.
    """

    def __init__(
        self,
        socket: ClientSocket,
        rhythm: KeepaliveSettings,
        clock: Callable[[], float],
        confirmed: Callable[[list[Entry]], None],
    ) -> None:
        """Set up pinging on a newly opened WebSocket connection.

        Args:
            socket: the connection.
            rhythm: ping intervals and timeout.
            clock: returns monotonic seconds.
            confirmed: called on a pong with the messages written before its ping, which the peer has therefore read.
        """
        self.round_trip_s: float | None = None
        self.reading_held_up = False
        self._socket = socket
        self._rhythm = rhythm
        self._clock = clock
        self._confirmed = confirmed
        self._heartbeat: Heartbeat[Entry] = Heartbeat(clock(), rhythm)
        self._sent_bytes = 0
        self._pinged_at_s = 0.0
        self._soon = asyncio.Event()
        socket.pong_listeners.append(self._ponged)

    @property
    def unconfirmed(self) -> int:
        """The number of written messages whose receipt no pong has confirmed yet."""
        return self._heartbeat.unconfirmed

    def take_unconfirmed(self) -> list[Entry]:
        """Remove and return the written messages that no pong has confirmed. Call after the connection has closed."""
        return self._heartbeat.take_unconfirmed()

    def unanswered_s(self) -> float:
        """Return for how many seconds a ping has gone unanswered with no other traffic from the peer.

        The value reflects the keepalive task's last check of the connection; `soon` triggers a new check.
        """
        return self._heartbeat.unanswered_s(self._clock())

    def heard(self) -> None:
        """Record that a complete frame was received, which shows that the peer is alive."""
        self._heartbeat.heard(self._clock())

    def writes(self, size_bytes: int, *entries: Entry) -> None:
        """Register messages (`entries`) that are about to be written, so that a later pong can confirm them.

        `size_bytes` is their total size. Call `soon` after the write, to schedule the ping.
        """
        self._sent_bytes += size_bytes
        for entry in entries:
            self._heartbeat.wrote(entry)

    def soon(self) -> None:
        """Wake the keepalive task to check the connection and send a ping if one is due."""
        self._soon.set()

    async def run(self) -> None:
        """Send pings when they are due. Runs as a separate task, because the writer may block on a slow connection.

        Raises:
            TimeoutError: the peer did not respond to a ping in time.
        """
        while True:
            self._soon.clear()
            now_s = self._clock()
            heard_s = self._heartbeat.heard_at
            transport = self._socket.transport
            silence_s = silent_s(transport) if self._heartbeat.waiting else None  # only a ping's timeout needs it
            arriving_s = now_s if self.reading_held_up else arriving_at(now_s, heard_s, silence_s)
            if self._heartbeat.waiting:
                self._heartbeat.backlog_at(now_s, backlog_position(transport))
            unsent_bytes = transport.get_write_buffer_size()
            drained_bytes = self._sent_bytes - unsent_bytes
            try:
                ping = self._heartbeat.expire(now_s, drained_bytes, arriving_s, is_backlogged=unsent_bytes > 0)
            except LinkDead:
                transport.abort()
                raise TimeoutError(f"no response to a ping for {self._rhythm.dead_s:g} s") from None
            if ping is not None:
                self._pinged_at_s = self._clock()
                await self._socket.ping(ping)
            await self._wait(self._heartbeat.deadline() - now_s)

    def _ponged(self, payload: bytes) -> None:
        self.heard()
        waited = self._heartbeat.waiting
        confirmed = self._heartbeat.pong(payload)
        if waited and not self._heartbeat.waiting:
            self.round_trip_s = self._clock() - self._pinged_at_s
            self._confirmed(confirmed)
            self._soon.set()

    async def _wait(self, seconds: float) -> None:
        timer = asyncio.get_running_loop().call_later(max(seconds, 0.0), self._soon.set)
        await self._soon.wait()
        timer.cancel()
