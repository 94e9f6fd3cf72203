"""Reassembly of fragmented WebSocket messages, which the Sans-I/O API of `websockets` leaves to its caller."""

from websockets.frames import Frame, Opcode


class Fragments:
    """The unfinished message of one connection. The library checks the order and the total size of its frames."""

    __slots__ = ("_data", "_opcode")

    def __init__(self) -> None:
        self._opcode = Opcode.BINARY
        self._data = bytearray()

    def add(self, frame: Frame) -> tuple[Opcode, bytes] | None:
        """Take the payload out of a frame. Return the message or control frame that it completes, if any."""
        # The library keeps its last frame, which would hold a large message for as long as the connection is idle.
        data, frame.data = frame.data, b""
        if frame.opcode is not Opcode.CONT:
            if frame.fin:
                return frame.opcode, bytes(data)
            self._opcode = frame.opcode
        self._data += data
        if not frame.fin:
            return None
        message, self._data = self._data, bytearray()
        return self._opcode, bytes(message)
