"""An authenticated connection to a member: framing, decompression, flow control and keepalives."""

import time
from collections.abc import Callable
from typing import NoReturn

from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.codec import Malformed, encode_message
from rmb_peer.px.transport.compressed import COMPRESSED_TAG, decompress_message
from rmb_peer.px.transport.handshake import LENGTH, frame
from rmb_peer.px.transport.streams import Stream, pour

SILENT_TICKS = 4
"""Seconds without received data after which a connection is closed and redialled."""

SPARE_TICKS = 10
"""Seconds without bulk data after which a member closes a spare connection.

A member opens a spare connection only to fetch missed log entries.
"""

MESSAGE_BYTES_MAX = 1 << 30
UNTRUSTED_BYTES_MAX = 20 << 20
"""Maximum bytes in one message from a member that does not vote.

This is enough for all of that member's uncommitted client messages.
"""

CONSUMED_BYTES = 512 << 10
"""Number of received bytes after which the receiver sends a flow-control acknowledgement."""

PROGRESS_S = 0.1
"""Seconds between acknowledgements while a large message trickles in.

They show the sender that this member is alive, although the sender's heartbeats wait behind that message.
"""


class MemberConnection:
    """One end of an authenticated connection between two px members, carrying length-prefixed messages.

    Attributes:
        first: whether the dialling member's name sorts before the accepting member's name.
        sent, consumed: the bytes sent, and how many of them the peer has acknowledged. Compressed messages count with
            their original size.
        compression: whether both members have agreed to compressed messages.
        preferred: whether this TCP connection carries all messages, because QUIC was too slow.
        has_arrivals: set whenever bytes arrive.
        bytes_per_s: the bytes written to the stream in the last full second.
        is_trusted: returns whether the peer may send messages of up to `MESSAGE_BYTES_MAX`, rather than only
            `UNTRUSTED_BYTES_MAX`.
    """

    def __init__(
        self, stream: Stream, card: pb.Card, *, first: bool, is_trusted: Callable[[], bool], spare: bool = False
    ) -> None:
        """Wrap an authenticated stream to another member.

        Args:
            card: the identity that the other member sent in the handshake.
            first: whether the dialling member's name sorts before the accepting member's name.
            spare: whether this member opened the connection only to fetch missed log entries.
        """
        self.is_trusted = is_trusted
        self.stream = stream
        self.card = card
        self.first = first
        self.opened_s = self._acknowledged_s = time.monotonic()
        self.sent = self.consumed = 0
        self.compression = self.preferred = self.has_arrivals = False
        self.bytes_per_s = self._written = 0
        self._spare = spare
        self._read = self._acknowledged = self._silent_ticks = self._slack_ticks = self._sent_at_tick = 0
        self._pieces: list[bytes] = []
        self._missing_bytes = 0

    def send(self, data: bytes, plain_bytes: int = 0) -> None:
        """Write already framed data to the stream, and count the bytes for flow control.

        `plain_bytes` is the original size, if the data is compressed.
        """
        self.stream.write(data)
        self.sent += plain_bytes or len(data)
        self._written += len(data)

    def is_within_message(self) -> bool:
        """Return whether a message has arrived only in part."""
        return bool(self._pieces)

    async def read(self, take: Callable[[memoryview], None]) -> NoReturn:
        """Call `take` with each received message until the connection fails.

        Raises:
            EOFError, OSError, Malformed: the connection failed. Exceptions from `take` propagate too.
        """

        def on_data(data: bytes) -> None:
            for message in self._completed_by(data):
                take(self._decompressed(message) if self.compression and message[:2] == COMPRESSED_TAG else message)

        await pour(self.stream.reader, on_data)
        raise EOFError("no answer" if self._silent_ticks >= SILENT_TICKS else "it closed the connection")

    def _decompressed(self, message: memoryview) -> memoryview:
        plain = decompress_message(message)
        self._count(max(0, len(plain) - len(message)))
        return plain

    def _count(self, read_bytes: int) -> None:
        self._read += read_bytes
        if self._read >= self._acknowledged + CONSUMED_BYTES:
            self._acknowledged = self._read
            self._slack_ticks = 0
            self._send_ack()

    def _completed_by(self, data: bytes) -> list[memoryview]:
        self._silent_ticks = 0
        self.has_arrivals = True
        self._count(len(data))
        if self._pieces:
            self._pieces.append(data)
            self._missing_bytes -= len(data)
            if self._missing_bytes > 0:
                if time.monotonic() >= self._acknowledged_s + PROGRESS_S:
                    self._send_ack()
                return []
            data = b"".join(self._pieces)
            self._pieces = []
        return self._split(memoryview(data))

    def _split(self, rest: memoryview) -> list[memoryview]:
        frames = []
        while rest:
            end = LENGTH.size + (LENGTH.unpack_from(rest)[0] if len(rest) >= LENGTH.size else 0)
            if end > UNTRUSTED_BYTES_MAX:
                self._check_size(end)
            if end > len(rest):
                self._pieces = [bytes(rest)]
                self._missing_bytes = end - len(rest)
                break
            frames.append(rest[LENGTH.size : end])
            rest = rest[end:]
        return frames

    def _check_size(self, size: int) -> None:
        limit = MESSAGE_BYTES_MAX if self.is_trusted() else UNTRUSTED_BYTES_MAX
        if size > limit:
            raise Malformed(f"a message of {size} bytes; {limit} are allowed")

    def acknowledge(self, consumed: int) -> None:
        """Apply a flow-control acknowledgement: the peer has read `consumed` bytes in total.

        The value is capped at the bytes that have left the local send buffer.
        """
        self.consumed = min(consumed, self.sent - self.stream.unsent())

    def _send_ack(self) -> None:
        self._acknowledged_s = time.monotonic()
        self.send(frame(encode_message(self._read)))

    def tick(self) -> None:
        """Close the connection if it has timed out, or send a keepalive if it is idle. Call this once per second."""
        self._silent_ticks += 1
        self.bytes_per_s, self._written = self._written, 0
        self._slack_ticks = 0 if self._pieces else self._slack_ticks + 1
        if self._silent_ticks >= SILENT_TICKS or (self._spare and self._slack_ticks >= SPARE_TICKS):
            self.stream.close()
        elif self.sent == self._sent_at_tick:
            self._send_ack()
        self._sent_at_tick = self.sent
