"""One connection as its program uses it: reading, writing, half-close and reset."""

import asyncio
import logging
import math
import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress

from google.protobuf.message import DecodeError

from rmb_peer.connections.core import limits
from rmb_peer.connections.core.budget import PeerBudget
from rmb_peer.connections.core.duplex import BROKEN, Duplex
from rmb_peer.connections.core.frames import End, Kind, Side, message_head, parse_frame, reset_frame
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.display.printable import printable

LOCAL_RESET = 499
"""The code with which a client or server has ended its own connection."""

CLOSED = LOCAL_RESET, "the other end has closed the connection"

Send = Callable[[bytes, bytes], None]
"""Passes a message, as its head and its frame, to the gateway."""


class Reset(Exception):
    """A connection has ended without delivering everything in both directions.

    Attributes:
        code: the RMB error code.
    """

    def __init__(self, code: int, text: str) -> None:
        super().__init__(printable(text))
        self.code = code

    @property
    def log_level(self) -> int:
        """A warning, unless a client or server has ended its own connection."""
        return logging.INFO if self.code == LOCAL_RESET else logging.WARNING


class Peer:
    """A program's connections to one twin. Those that wait for room on the path take turns."""

    def __init__(self, budget: PeerBudget) -> None:
        self.budget = budget
        self.connections = 0
        self.waiting: dict[Connection, None] = {}
        self.merging: dict[Connection, None] = {}
        """Those that wait because too many small parts are in flight."""
        self._is_granting = False

    def let_write(self) -> None:
        """Give the room on the path to the connections that have waited longest."""
        if self._is_granting:  # a connection has ended in its turn
            return
        self._is_granting = True
        while queue := self._queue_with_room():
            connection = next(iter(queue))
            del queue[connection]
            connection.take_turn()
        self._is_granting = False

    def _queue_with_room(self) -> "dict[Connection, None] | None":
        if self.merging and self.budget.may_send_small():
            return self.merging
        return self.waiting if self.waiting and self.budget.may_send else None

    def leave_queues(self, connection: "Connection") -> None:
        """Record that a connection no longer waits."""
        self.waiting.pop(connection, None)
        self.merging.pop(connection, None)


class Connection:
    """A two-way byte stream. One task may read while another writes. `close` must be called in every case."""

    def __init__(
        self,
        end: End,
        peer: Peer,
        send: Send,
        counts: Counter[str],
        on_close: Callable[[], None],
        send_later: Send | None = None,
    ) -> None:
        """`send_later` is for messages that may wait a moment for the next one."""
        self.end = end
        self._peer = peer
        self._send = send
        self._send_later = send_later or send
        self._counts = counts
        self._on_close = on_close
        self._head = message_head(Kind.FRAME, end)
        self._core = Duplex(peer.budget, 1 + secrets.randbits(62), time.monotonic())
        self._loop = asyncio.get_running_loop()
        self._readable = SingleWaiterEvent()
        self._writable = SingleWaiterEvent()
        self._ended = asyncio.Event()
        self._unwritten = b""
        self._merged_bytes = 0
        """How many of the unwritten bytes `write` does not wait for, so that the next ones can join them."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = math.inf
        self._is_closed = self._is_heard = False
        self.last_messages: list[tuple[bytes, bytes]] = []
        """Once it has ended: what lets a new gateway repeat the final acknowledgement or the reset."""
        (self._send_later if end.side is Side.CALLER else send)(self._head, b"")  # a caller's offer is registered
        self._set_timer()

    @property
    def part_bytes(self) -> int:
        """How many bytes to pass to `write` at a time. It is less if many connections wait, which bounds memory."""
        share_bytes = limits.PEER_BYTES // (2 + 2 * self._peer.connections) if self._peer.waiting else math.inf
        return int(max(limits.SMALL_BYTES, min(self._core.part_bytes, share_bytes)))

    @property
    def progress(self) -> int:
        """A number that grows when the other end receives or reads a part, even if its window stays closed."""
        return self._core.progress

    @property
    def has_sent_all(self) -> bool:
        """Whether the other end has acknowledged the own half-close."""
        return self._core.has_sent_all

    @property
    def has_received_all(self) -> bool:
        """Whether `read` will reach the end of the stream, even if the connection has failed."""
        return self._core.has_received_all

    def confirm_reading(self) -> None:
        """Let the connection complete, at both ends, only once `read` has been called after the last bytes."""
        self._core.confirms_reading = True

    def parts_of(self, data: bytes) -> Iterator[bytes]:
        """Split bytes for `write`. Each part has the `part_bytes` of the moment at which it is taken."""
        rest = memoryview(data)
        while rest:
            part = data if len(rest) == len(data) <= self.part_bytes else bytes(rest[: self.part_bytes])
            rest = rest[len(part) :]
            yield part

    async def read(self) -> bytes:
        """Return the next bytes; empty once the other end has half-closed and all its bytes have been read.

        Raises:
            Reset: the connection has failed, and the bytes that arrived before have been read.
        """
        while not (data := self._core.read(time.monotonic())):
            if self._core.at_end:
                self._flush()
                return b""
            self._check()
            self._set_timer()
            self._readable.clear()
            await self._readable.wait()
        self._counts["received bytes"] += len(data)
        self._set_timer()
        return data

    async def write(self, data: bytes) -> None:
        """Send bytes, waiting while the path is full or the other end does not read.

        A few bytes may be sent after it has returned, in one part with those of later calls.

        Raises:
            Reset: the connection has failed.
        """
        for start in range(0, len(data), limits.PART_BYTES_MAX):
            self._check()
            self._unwritten += data[start : start + limits.PART_BYTES_MAX]
            self.take_turn()
            while len(self._unwritten) > self._merged_bytes:
                self._writable.clear()
                await self._writable.wait()
                self._check()

    def write_end(self) -> None:
        """Half-close. The other end reads the end of the stream after all bytes, and can still write."""
        if not self._ended.is_set():
            self._write_part(self._merged_bytes)
            self._core.write_end()
            self._flush()

    async def drain(self, timeout_s: float) -> None:
        """Wait until the other end has all written bytes, the connection has ended, or the timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while (self._merged_bytes or self._core.unacknowledged_bytes) and not self._ended.is_set():
                    self._writable.clear()
                    await self._writable.wait()

    async def wait_heard(self) -> None:
        """Wait for the other end's first frame, before anything is read.

        Raises:
            Reset: the connection has failed instead.
        """
        while not self._is_heard:
            self._check()
            self._readable.clear()
            await self._readable.wait()

    async def wait_ended(self) -> None:
        """Wait until both ends have half-closed and all bytes have arrived.

        Raises:
            Reset: the connection has failed instead.
        """
        await self._ended.wait()
        if self._core.error is not None:
            raise Reset(*self._core.error)

    def close(self, code: int = CLOSED[0], text: str = CLOSED[1]) -> None:
        """Release the connection. Unless it has ended, the other end gets a reset with this code and text."""
        if self._is_closed:
            return
        self._is_closed = True
        if (self._merged_bytes or self._core.unacknowledged_bytes) and not self._ended.is_set():
            self._write_part(self._merged_bytes)
            self._flush()
        if not self._ended.is_set():
            self._core.fail(code, text)
            self._finish(tell=True)
        self._core.discard()
        if self._timer is not None:
            self._timer.cancel()
        self._on_close()

    def _check(self) -> None:
        if self._core.error is not None or self._is_closed:
            raise Reset(*self._core.error or CLOSED)

    # --- called by its owner ------------------------------------------------------------------------------------------

    def register(self) -> None:
        """Make the end known to a gateway that has just been reached."""
        if not self._ended.is_set():
            self._send(self._head, b"")
            self._core.repeat_ack(time.monotonic())  # the other gateway answers with a reset that was missed
            self._set_timer()
        for message in self.last_messages:
            self._send(*message)

    def on_frame(self, data: bytes | memoryview) -> None:
        """Apply a frame of the other end, or a reset by the own gateway."""
        if self._ended.is_set():
            return
        try:
            frame = parse_frame(data)
        except DecodeError:
            self._core.fail(*BROKEN)
        else:
            self._core.on_frame(frame, len(data), time.monotonic())
            if frame.HasField("reset"):
                self._finish(tell=False)
                return
        self._is_heard |= self._core.error is None  # after a replay, the caller's gateway repeats an old final ack
        self._readable.set()
        self._writable.set()
        self._flush()
        self._peer.let_write()
        self.take_turn()

    def take_turn(self) -> None:
        """Send the bytes that wait, if there is room. If only the path lacks it, queue for it."""
        while self._unwritten and not self._ended.is_set():
            room_bytes = max(self._merged_bytes, self._core.room_bytes(time.monotonic()))  # they had room before
            if not (size_bytes := min(len(self._unwritten), room_bytes)):
                return
            if self._core.must_merge(size_bytes):
                self._merged_bytes = size_bytes
                self._writable.set()
                if not self._core.has_small_part:  # otherwise it queues once that is acknowledged
                    self._peer.merging[self] = None
                return
            if not self._core.path_takes(size_bytes):
                self._peer.waiting[self] = None
                return
            self._write_part(size_bytes)
            if size_bytes > limits.SMALL_BYTES:
                self._flush()
            else:
                self._loop.call_soon(self._flush)  # a half-close that follows at once shares the frame

    # ------------------------------------------------------------------------------------------------------------------

    def _write_part(self, size_bytes: int) -> None:
        if size_bytes:
            self._peer.leave_queues(self)
            self._counts["sent bytes"] += size_bytes
            self._core.write(self._unwritten[:size_bytes], time.monotonic())
            self._unwritten = self._unwritten[size_bytes:]
            self._merged_bytes = 0
            self._writable.set()

    def _flush(self) -> None:
        if self._ended.is_set():
            return
        # A service's half-close never waits: for a client, it may be the end of a response.
        may_wait = self._core.is_closing if self.end.side is Side.CALLER else self._core.is_complete
        send = self._send_later if may_wait else self._send
        for frame in self._core.frames(time.monotonic()):
            send(self._head, frame.SerializeToString())
        if self._core.error is not None or self._core.is_complete:
            self._finish(tell=True)
        self._set_timer()

    def _set_timer(self) -> None:
        at_s = min(self._core.spill_at_s, math.inf if self._ended.is_set() else self._core.wake_at_s)
        if at_s < self._timer_s:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_s = at_s
            self._timer = self._loop.call_later(max(0, at_s - time.monotonic()), self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._timer_s = math.inf
        self._core.spill(time.monotonic())
        self._flush()
        self._set_timer()
        self._peer.let_write()
        self.take_turn()

    def _finish(self, *, tell: bool) -> None:
        error = self._core.error
        head = message_head(Kind.FORGET, self.end)
        if error is None:
            self.last_messages = [(head, self._core.final_ack().SerializeToString())]
            self._send_later(*self.last_messages[0])
        elif tell:
            self.last_messages = [(self._head, reset_frame(*error)), (head, b"")]
            for message in self.last_messages:
                self._send(*message)
        else:
            self._send(head, b"")
        self._counts["completed" if error is None else "reset"] += 1
        self._counts["part resent"] += self._core.retransmitted
        for flag in (self._ended, self._readable, self._writable):
            flag.set()
        self._peer.leave_queues(self)
        self._peer.let_write()
