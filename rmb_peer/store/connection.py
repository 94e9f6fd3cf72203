"""A pipelined Redis connection (RESP 2).

A command or pipeline on an idle connection is written immediately; others of that event loop iteration share one write.
Commands need no task, lock or timer of their own: one timer watches the oldest pending command.
Its timeout starts again whenever a large command or reply makes progress, so a slow link is not taken for a dead one.

Any failure closes the connection and fails all pending commands. The same happens if the server replies that it is a
replica, because a new connection may reach the new primary.
"""

import asyncio
import re
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, cast

from hiredis import Reader, pack_command

from rmb_peer.store import exceptions
from rmb_peer.store.address import Command
from rmb_peer.store.errors import demoted, error_of, is_refusal, name_command, name_script_calls

ANSWER_S_MAX = 30.0
"""Default reply timeout. A server that rewrites its append-only file on a slow disk can stall for seconds."""

COMMANDS_MAX = 1024
"""Maximum number of commands that may await a reply on one connection. Further commands wait to be sent.

A gateway normally has far fewer in flight.
"""

UNSENT_BYTES_MAX = 8 * 1024 * 1024
"""Number of bytes not yet sent to Redis at which new commands must wait. It is half the maximum message size."""

ANSWER_BYTES_MAX = 1024 * 1024 * 1024
"""Maximum size of a reply: twice Redis's default value size limit, so that any value can be fetched."""

LARGE_BYTES = 64 * 1024
"""Size from which an argument is written without copying. Below it, a copy is cheaper than an extra write."""

_SLICE_BYTES = 256 * 1024
"""Maximum bytes of a large argument that are passed to asyncio in one write.

asyncio copies whatever the socket does not accept. Writing in slices keeps that copy small.
"""

_TURN_BYTES = 1024 * 1024
"""Maximum bytes written to Redis per event loop iteration, so that large values do not block other tasks.

Writing this much takes under a millisecond.
"""

_INCOMPLETE = object()

_LARGE_STRING = re.compile(rb"\$(\d{7,10})\r\n")
_NOT_YET_KNOWN = -1

Packed = list[bytes]

_Pending = tuple[asyncio.Future[Any] | None, float, list[Any] | None, Sequence[Packed]]
"""A command that awaits its reply: the future, the send time, a pipeline's replies so far, and all its commands.

Only the last command of a pipeline has the future.
"""


def pack(command: Command, large: bool = False) -> Packed:
    """Encode a command in RESP, as a list of byte chunks.

    Args:
        command: the command name and arguments.
        large: whether an argument may reach `LARGE_BYTES`; such arguments become separate chunks, without a copy.
    """
    if not large:
        return [_packed(command)]
    pieces: Packed = []
    small = [b"*%d\r\n" % len(command)]
    for word in command:
        if isinstance(word, bytes) and len(word) >= LARGE_BYTES:
            small.append(b"$%d\r\n" % len(word))
            pieces += (b"".join(small), word)
            small = [b"\r\n"]
        else:
            small.append(_packed((word,))[4:])  # without its own "*1\r\n"
    pieces.append(b"".join(small))
    return pieces


def new_error(failure: "exceptions.RedisError | str") -> "exceptions.RedisError":
    """Return a copy of an error, or a `ConnectionError` with this text."""
    return exceptions.ConnectionError(failure) if isinstance(failure, str) else type(failure)(*failure.args)


class StoreConnection(asyncio.Protocol):
    """The asyncio protocol for one pipelined Redis connection.

    Attributes:
        ready: whether it can accept commands: it is connected and below its limits.
        lost: whether the connection has closed.
        skips_large: if the first reply on an idle connection is a string of a megabyte or more, it is discarded as it
            arrives, and returned empty. BLMOVE needs that: it always replies with the entry, however large.
    """

    def __init__(self, answer_s_max: float = ANSWER_S_MAX, on_demoted: Callable[[], None] = lambda: None) -> None:
        """Create an unconnected protocol object for the loop's `create_connection`.

        Args:
            answer_s_max: the reply timeout, after which the connection is considered dead.
            on_demoted: called after the connection is closed because the server reported that it is a replica.
        """
        self.ready = False
        self.lost = False
        self.skips_large = False
        self._skip_bytes = 0
        self._loop = asyncio.get_running_loop()
        self._answer_s_max = answer_s_max
        self._on_demoted = on_demoted
        self._reader = Reader(protocolError=ValueError, replyError=self._error_of, notEnoughData=_INCOMPLETE)
        self._demoted: exceptions.RedisError | None = None
        self._refusal = ""
        self._on_push: Callable[[Any], None] | None = None
        self._transport: asyncio.Transport | None = None
        self._ended = self._loop.create_future()
        self._capacity_waiter: asyncio.Future[None] | None = None
        self._pending: deque[_Pending] = deque()
        self._unsent: deque[bytes | memoryview] = deque()
        self._unsent_bytes = 0
        self._reply_bytes = 0  # size of the incomplete reply
        self._backlog_began_s = 0.0  # since then, there has been unsent data
        self._progress_s = 0.0  # when a large command or reply last advanced
        self._flush_is_due = False
        self._paused = False
        self._timeout_timer: asyncio.TimerHandle | None = None

    def send(self, packed: Packed) -> asyncio.Future[Any]:
        """Send a command and return a future for its reply. An error reply becomes the future's exception.

        If the future is cancelled, the reply is discarded.

        Raises:
            exceptions.ConnectionError: the connection is closed.
        """
        future = self._loop.create_future()
        self._enqueue(packed, ((future, self._loop.time(), None, (packed,)),))
        return future

    def send_many(self, commands: Sequence[Packed]) -> asyncio.Future[list[Any]]:
        """Send commands as one contiguous pipeline. Return a future for all replies, including error replies.

        Raises:
            exceptions.ConnectionError: the connection is closed.
        """
        future = self._loop.create_future()
        replies: list[Any] = []
        now_s = self._loop.time()
        waiting = [*[(None, now_s, replies, commands)] * (len(commands) - 1), (future, now_s, replies, commands)]
        pieces: Packed = []
        for packed in commands:
            pieces += packed
        self._enqueue(pieces, waiting)
        return future

    def listen(self, packed: Packed, on_push: Callable[[Any], None]) -> None:
        """Send a command that subscribes, on an idle connection. `on_push` gets all replies, and at last an error."""
        assert self._transport is not None and not self._pending
        self._on_push = on_push
        self._transport.writelines(packed)

    @property
    def peers(self) -> set[str]:
        """The server's IP address, while a TCP connection is open."""
        peer = None if self.lost or self._transport is None else self._transport.get_extra_info("peername")
        return {peer[0]} if isinstance(peer, tuple) else set()

    @property
    def is_idle(self) -> bool:
        """Whether no command awaits its reply."""
        return not self._pending

    def expect_within(self, reply: asyncio.Future[Any], limit_s: float) -> None:
        """Close the connection with a timeout error, unless `reply` arrives in time."""

        def check() -> None:
            if not reply.done():
                self._fail(exceptions.TimeoutError("no answer"))

        timer = self._loop.call_later(limit_s, check)
        reply.add_done_callback(lambda _: timer.cancel())

    async def room(self) -> None:
        """Wait until the connection can accept commands again, or has closed."""
        while not (self.ready or self.lost):
            if self._capacity_waiter is None:
                self._capacity_waiter = self._loop.create_future()
            await asyncio.shield(self._capacity_waiter)

    async def close(self) -> None:
        """Close the connection. Pending commands fail."""
        self._fail("the connection was closed by the client")
        if self._transport is not None:
            await asyncio.shield(self._ended)

    def close_soon(self) -> None:
        """Let the event loop close the connection, unless that loop is closed. Safe in any thread."""
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._fail, "the connection was closed by the client")

    # --- called by asyncio ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self.ready = True

    def connection_lost(self, error: Exception | None) -> None:
        self._fail("Connection closed by server." if error is None else _reading(error))
        if not self._ended.done():
            self._ended.set_result(None)

    def pause_writing(self) -> None:
        self._paused = True

    def resume_writing(self) -> None:
        self._paused = False
        if self._pending and self._pending[0][1] >= self._backlog_began_s:  # a frozen server's kernel accepts data too
            self._progress_s = self._loop.time()
        self._flush()

    def data_received(self, data: bytes) -> None:
        """Parse received bytes and resolve the future of each complete reply."""
        reader = self._reader
        pending = self._pending
        self._reply_bytes += len(data)
        if self._skip_bytes:
            data = self._without_skipped(data)
        try:
            reader.feed(data)
            while (reply := reader.gets()) is not _INCOMPLETE:
                self._reply_bytes = 0
                if not pending:
                    if self._on_push is not None:
                        self._on_push(reply)
                        continue
                    # "max number of clients reached" is sent unsolicited
                    text = str(reply) if isinstance(reply, Exception) else "unsolicited reply"
                    self._fail(text)
                    return
                future, _, replies, _ = pending.popleft()
                if replies is not None:
                    replies.append(reply)
                    reply = replies
                if future is None or future.done():
                    continue
                if isinstance(reply, Exception):
                    future.set_exception(reply)
                else:
                    future.set_result(reply)
        except (MemoryError, ValueError) as error:
            self._fail(f"the server does not speak the Redis protocol: {error}")
            return
        if self._reply_bytes:
            self._progress_s = self._loop.time()
        if self._refusal:
            self._fail(self._refusal)
        elif self._demoted:
            self._fail(self._demoted)
            self._on_demoted()
        elif self._reply_bytes > ANSWER_BYTES_MAX:
            self._fail("the reply exceeds the size limit")
        elif not self.ready:
            self._resume_callers()

    # --- internals ---

    def _without_skipped(self, data: bytes) -> bytes:
        header = b""
        if self._skip_bytes == _NOT_YET_KNOWN:
            if (large := _LARGE_STRING.match(data)) is None:
                self._skip_bytes = 0
                return data
            header, self._skip_bytes, data = b"$0\r\n", int(large[1]), data[large.end() :]
        skipped = min(len(data), self._skip_bytes)
        self._skip_bytes -= skipped
        return header + data[skipped:]

    def _error_of(self, text: str) -> "exceptions.RedisError":
        error = error_of(text)
        if self._pending:
            _, _, replies, commands = self._pending[0]
            _name_rejected(error, commands[len(replies or ())][0])
        if isinstance(error, demoted()):
            self._demoted = error
        elif is_refusal(text):  # it concerns the connection, not the command whose reply it seems to be
            self._refusal = str(error)
            return exceptions.ConnectionError(self._refusal)
        return error

    def _enqueue(self, pieces: Packed, waiting: Sequence[_Pending]) -> None:
        if self.lost:
            raise exceptions.ConnectionError(self._refusal or "the connection is closed")
        transport = self._transport
        is_idle = not self._pending
        if self.skips_large and is_idle:
            self._skip_bytes = _NOT_YET_KNOWN
        size_bytes = len(pieces[0]) if len(pieces) == 1 else sum(map(len, pieces))
        self._pending += waiting
        fits_one_write = size_bytes <= LARGE_BYTES or (len(pieces) == 1 and size_bytes <= _SLICE_BYTES)
        if is_idle and fits_one_write and transport is not None and not transport.is_closing():
            transport.write(b"".join(pieces))
        else:
            if not self._unsent and not self._paused:
                self._backlog_began_s = waiting[0][1]
            self._unsent += pieces
            self._unsent_bytes += size_bytes
            if not self._flush_is_due:
                self._flush_is_due = True
                self._loop.call_soon(self._flush)
        if self._timeout_timer is None:
            self._timeout_timer = self._loop.call_later(self._answer_s_max, self._check_timeout)
        if len(self._pending) >= COMMANDS_MAX or self._unsent_bytes >= UNSENT_BYTES_MAX:
            self.ready = False

    def _flush(self) -> None:
        self._flush_is_due = False
        if self._paused or self._transport is None or not self._unsent:
            return
        if self._unsent_bytes <= LARGE_BYTES:
            self._transport.write(b"".join(self._unsent))
            self._unsent.clear()
            self._unsent_bytes = 0
        else:
            self._flush_large(self._transport)
        if not self.ready:
            self._resume_callers()

    def _flush_large(self, transport: asyncio.Transport) -> None:
        """Write a large amount of buffered command data to the socket, one piece at a time.

        Small chunks are joined and large ones are sliced. Stop when the transport's write buffer is full. After writing
        `_TURN_BYTES` bytes, continue in the next event loop iteration.
        """
        written = 0
        while self._unsent and not self._paused and not self.lost and written < _TURN_BYTES:
            together: list[bytes | memoryview] = []
            size = 0
            while self._unsent and size + len(self._unsent[0]) <= LARGE_BYTES:
                together.append(self._unsent.popleft())
                size += len(together[-1])
            if together:
                transport.write(b"".join(together))
            else:
                view = memoryview(self._unsent.popleft())
                size = min(len(view), _SLICE_BYTES)
                if size < len(view):
                    self._unsent.appendleft(view[size:])
                transport.write(view[:size])
            self._unsent_bytes -= size
            written += size
        if self._unsent and not self._paused and not self._flush_is_due:
            self._flush_is_due = True
            self._loop.call_soon(self._flush)

    def _resume_callers(self) -> None:
        """Wake the callers that are waiting to send a command, if the connection is no longer overloaded.

        The number of commands awaiting a reply must be at most half its limit. So must the number of unsent bytes.
        """
        if self.lost or len(self._pending) > COMMANDS_MAX // 2 or self._unsent_bytes > UNSENT_BYTES_MAX // 2:
            return
        self.ready = self._transport is not None
        self._wake()

    def _check_timeout(self) -> None:
        self._timeout_timer = None
        if not self._pending:
            return
        until_s = max(self._pending[0][1], self._progress_s) + self._answer_s_max
        if until_s <= self._loop.time():
            self._fail(exceptions.TimeoutError("no answer"))
        else:
            self._timeout_timer = self._loop.call_at(until_s, self._check_timeout)

    def _fail(self, error: "exceptions.RedisError | str") -> None:
        if self.lost:
            return
        self.lost = True
        self.ready = False
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
        if self._transport is not None:
            self._transport.abort()
        for future, *_ in self._pending:
            if future is not None and not future.done():
                future.set_exception(new_error(error))  # one each: raising extends its traceback
        if self._on_push is not None:
            self._on_push(new_error(error))
        self._pending.clear()
        self._unsent.clear()
        self._unsent_bytes = 0
        self._wake()

    def _wake(self) -> None:
        room, self._capacity_waiter = self._capacity_waiter, None
        if room is not None and not room.done():
            room.set_result(None)


_packed: Callable[[Command], bytes] = cast(Any, pack_command)  # its annotation allows only 1-tuples


def _name_rejected(error: Exception, packed: bytes) -> None:
    """Add an encoded command's name to its error. The name follows the number of words and its own length."""
    name = b"".join(packed[:64].split()[2:3]).decode(errors="replace")
    name_command(error, name)
    if name == "EVAL":
        name_script_calls(error, packed.decode(errors="replace"))


def _reading(error: Exception) -> str:
    return f"Error while reading: {error}"
