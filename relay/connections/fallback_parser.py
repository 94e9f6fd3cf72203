"""Fallback WebSocket parser for fragmented messages, text messages, Close frames and protocol violations.

It wraps the Sans-I/O `ServerProtocol` of `websockets`, and sends nothing. Results have the same format as those of
`splitter`, the relay's fast parser for ordinary frames. Few sessions ever need the fallback.
"""

from dataclasses import dataclass

from websockets.exceptions import PayloadTooBig
from websockets.frames import Close, CloseCode, Frame, Opcode
from websockets.protocol import State
from websockets.server import ServerProtocol

from rmb_peer.transport.splitter import BINARY

TEXT = 0x81
CLOSE = 0x88
"""First header byte (FIN bit and opcode) of a text frame and of a Close frame; the parser labels results with them."""


@dataclass(frozen=True, slots=True)
class ProtocolViolation:
    """A client's violation of RFC 6455, or an oversized message.

    Attributes:
        code: the close code to send (RFC 6455, 7.4.1).
        reason: a human-readable description of the violation.
    """

    code: int
    reason: str


class FallbackParser:
    """Full WebSocket parser for the frames of one connection that the relay's fast parser (`Splitter`) cannot handle.

    These are fragmented messages, text messages, Close frames and invalid frames.

    Attributes:
        broken: the protocol violation, if any; later input is ignored.
        closed: whether a Close frame has arrived; later input is ignored.
    """

    def __init__(self, message_bytes_max: int) -> None:
        """Start parsing at a frame boundary.

        Messages over `message_bytes_max` are rejected when their header arrives.
        """
        self.broken: ProtocolViolation | None = None
        self.closed = False
        self._protocol = ServerProtocol(state=State.OPEN, max_size=message_bytes_max)
        self._message = bytearray()
        self._kind = BINARY

    def feed(self, data: bytes) -> list[tuple[int, bytes]]:
        """Parse WebSocket bytes that the relay's fast parser could not handle.

        Return the complete messages and any Close frame, in order, as (first header byte, payload) pairs.
        """
        if self.broken is not None or self.closed:
            return []
        self._protocol.receive_data(data)
        found: list[tuple[int, bytes]] = []
        for event in self._protocol.events_received():
            if isinstance(event, Frame):
                self._add_frame(event, found)
        self._protocol.data_to_send()  # discard the automatic replies
        error = self._protocol.parser_exc
        if error is not None and self.broken is None:
            code = self._protocol.close_sent.code if self._protocol.close_sent else CloseCode.PROTOCOL_ERROR
            self.broken = ProtocolViolation(
                code, "message is too large" if isinstance(error, PayloadTooBig) else str(error)
            )
        return found

    def _add_frame(self, frame: Frame, found: list[tuple[int, bytes]]) -> None:
        if frame.opcode is Opcode.CLOSE:
            self.closed = True
            found.append((CLOSE, bytes(frame.data)))
            return
        if frame.opcode in (Opcode.TEXT, Opcode.BINARY):
            self._kind = TEXT if frame.opcode is Opcode.TEXT else BINARY
        elif frame.opcode is not Opcode.CONT:
            return
        self._message += frame.data
        if not frame.fin or self.broken is not None:
            return
        message = bytes(self._message)
        self._message = bytearray()
        if self._kind == TEXT:
            try:
                message.decode()
            except UnicodeDecodeError as error:  # RFC 6455, 8.1
                self.broken = ProtocolViolation(CloseCode.INVALID_DATA, f"{error.reason} at position {error.start}")
                return
        found.append((self._kind, message))


def close_payload(code: int, reason: str) -> bytes:
    """Return the serialised payload of a Close frame (RFC 6455, 5.5.1)."""
    return Close(code, reason).serialize()
