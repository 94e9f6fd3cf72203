"""One connection to a member: frames, how much of them it has read, and what is gathered for it."""

import asyncio
from collections.abc import Callable

from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.codec import Malformed, encode_message
from rmb_peer.px.hello import LENGTH, frame
from rmb_peer.px.streams import Stream

SILENT_TICKS = 4
"""A line on which nothing has come for so many seconds is made anew."""

MESSAGE_BYTES_MAX = 1 << 30

CONSUMED_BYTES = 512 << 10
"""After so many bytes the reader says how far it is."""

GATHER_S = 0.004
"""Longest wait of what is not urgent. Each packet wakes a member, and a proposal that comes alone costs a sync."""


class Line:
    """A stream to a member whose name is proven."""

    def __init__(self, stream: Stream, card: pb.Card) -> None:
        self.stream = stream
        self.card = card
        self.sent = self.consumed = 0
        self._read = self._told = self._silent_ticks = self._sent_at_tick = 0
        self._buffer = bytearray()
        self._unsent: list[bytes] = []
        self._decided: Callable[[], bytes] | None = None
        self._is_gathering = False

    def send(self, data: bytes, may_wait: bool = False) -> None:
        """Send a frame behind all earlier ones: now, or within `GATHER_S`."""
        if self._decided is not None:
            data, self._decided = self._decided() + data, None
        self.sent += len(data)
        self._unsent.append(data)
        if may_wait:
            self._gather()
        else:
            self.stream.write(b"".join(self._unsent))
            self._unsent.clear()

    def decide_later(self, encode: Callable[[], bytes] | None) -> None:
        """Say soon how far entries are chosen; with None not any more, because a proposal says it."""
        self._decided = encode
        if encode is not None:
            self._gather()

    def _gather(self) -> None:
        if not self._is_gathering:
            self._is_gathering = True
            asyncio.get_running_loop().call_later(GATHER_S, self._gathered)

    def _gathered(self) -> None:
        self._is_gathering = False
        if self._unsent or self._decided is not None:
            self.send(b"")

    async def frames(self) -> list[bytes]:
        """The messages that the next bytes complete."""
        data = await self.stream.reader.read(MESSAGE_BYTES_MAX)
        if not data:
            raise EOFError("no answer" if self._silent_ticks >= SILENT_TICKS else "it closed the connection")
        self._read, self._silent_ticks = self._read + len(data), 0
        if self._read >= self._told + CONSUMED_BYTES:
            self._tell_consumed()
        buffer, frames = self._buffer, []
        buffer += data
        while len(buffer) >= LENGTH.size:
            end = LENGTH.size + LENGTH.unpack_from(buffer)[0]
            if end > MESSAGE_BYTES_MAX:
                raise Malformed(f"a message of {end} bytes; {MESSAGE_BYTES_MAX} are allowed")
            if end > len(buffer):
                break
            frames.append(bytes(memoryview(buffer)[LENGTH.size : end]))
            del buffer[:end]
        return frames

    def _tell_consumed(self) -> None:
        self._told = self._read
        self.send(frame(encode_message(self._read)))

    def tick(self) -> None:
        """To be called every second."""
        self._silent_ticks += 1
        if self._silent_ticks >= SILENT_TICKS:
            self.stream.close()
        elif self.sent == self._sent_at_tick:
            self._tell_consumed()
        self._sent_at_tick = self.sent
