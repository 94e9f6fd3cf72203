"""One stream to a member whose name is proven: frames, how much of them is read, and signs of life."""

import time
from collections.abc import Callable
from typing import NoReturn

from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.codec import Malformed, encode_message
from rmb_peer.px.transport.handshake import LENGTH, frame
from rmb_peer.px.transport.streams import Stream, pour

SILENT_TICKS = 4
"""A line on which nothing has come for so many seconds is made anew."""

SPARE_TICKS = 10
"""A spare line on which nothing large has come for so many seconds is closed."""

MESSAGE_BYTES_MAX = 1 << 30
UNTRUSTED_BYTES_MAX = 20 << 20
"""The largest message of a non-voter: all its pending submissions."""

CONSUMED_BYTES = 512 << 10
"""After so many bytes the reader says how far it is."""


class Connection:
    """Either end.

    Attributes:
        first: the lower name has dialled it.
        sent, consumed: bytes, and how many of them the other end has read.
        is_trusted: returns whether the other end may send messages of the full size.
    """

    def __init__(self, stream: Stream, card: pb.Card, *, first: bool, spare: bool = False) -> None:
        """`spare`: we have dialled it for old entries alone."""
        self.is_trusted: Callable[[], bool] = lambda: True
        self.stream = stream
        self.card = card
        self.first = first
        self.opened_s = time.monotonic()
        self.sent = self.consumed = 0
        self._spare = spare
        self._read = self._told = self._silent_ticks = self._slack_ticks = self._sent_at_tick = 0
        self._pieces: list[bytes] = []
        self._missing_bytes = 0

    def send(self, data: bytes) -> None:
        """Write frames."""
        self.stream.write(data)
        self.sent += len(data)

    async def read(self, take: Callable[[memoryview], None]) -> NoReturn:
        """Hand on every message.

        Raises:
            EOFError, OSError, Malformed: the line is broken. Also what `take` raises.
        """

        def came(data: bytes) -> None:
            for message in self._completed_by(data):
                take(message)

        await pour(self.stream.reader, came)
        raise EOFError("no answer" if self._silent_ticks >= SILENT_TICKS else "it closed the connection")

    def _completed_by(self, data: bytes) -> list[memoryview]:
        self._read, self._silent_ticks = self._read + len(data), 0
        if self._read >= self._told + CONSUMED_BYTES:
            self._slack_ticks = 0
            self._tell_consumed()
        if self._pieces:
            self._pieces.append(data)
            self._missing_bytes -= len(data)
            if self._missing_bytes > 0:
                return []
            data, self._pieces = b"".join(self._pieces), []
        return self._split(memoryview(data))

    def _split(self, rest: memoryview) -> list[memoryview]:
        frames = []
        while rest:
            end = LENGTH.size + (LENGTH.unpack_from(rest)[0] if len(rest) >= LENGTH.size else 0)
            if end > UNTRUSTED_BYTES_MAX:
                self._check_size(end)
            if end > len(rest):
                self._pieces, self._missing_bytes = [bytes(rest)], end - len(rest)
                break
            frames.append(rest[LENGTH.size : end])
            rest = rest[end:]
        return frames

    def _check_size(self, size: int) -> None:
        limit = MESSAGE_BYTES_MAX if self.is_trusted() else UNTRUSTED_BYTES_MAX
        if size > limit:
            raise Malformed(f"a message of {size} bytes; {limit} are allowed")

    def acknowledge(self, consumed: int) -> None:
        """Record how much the other end has read. It cannot have read what is still buffered here."""
        self.consumed = min(consumed, self.sent - self.stream.unsent())

    def _tell_consumed(self) -> None:
        self._told = self._read
        self.send(frame(encode_message(self._read)))

    def tick(self) -> None:
        """To be called every second."""
        self._silent_ticks += 1
        self._slack_ticks = 0 if self._pieces else self._slack_ticks + 1
        if self._silent_ticks >= SILENT_TICKS or (self._spare and self._slack_ticks >= SPARE_TICKS):
            self.stream.close()
        elif self.sent == self._sent_at_tick:
            self._tell_consumed()
        self._sent_at_tick = self.sent
