"""One end of a forwarded connection: a non-blocking socket, and the bytes that it has not taken yet."""

import socket
from collections.abc import Callable
from contextlib import suppress
from selectors import EVENT_READ, EVENT_WRITE, BaseSelector

READ_BYTES = 64 * 1024


class End:
    """A socket in a selector whose loop calls each key's data with the ready events.

    Attributes:
        receive: called with the bytes that arrive, and with empty bytes after the last.
        other: the opposite end. This one does not read while that one has unsent bytes.
    """

    def __init__(self, selector: BaseSelector, connection: socket.socket, receive: Callable[[bytes], None]) -> None:
        self.receive = receive
        self.other = self
        self._selector = selector
        self._socket = connection
        self._unsent = b""
        self._events = 0
        self._is_reading = True
        self._is_finishing = False
        connection.setblocking(False)
        self._watch()

    def set_reading(self, is_reading: bool) -> None:
        """Resume or pause the calls of `receive`."""
        self._is_reading = is_reading
        self._watch()

    def send(self, data: bytes) -> None:
        """Send the bytes now, or as soon as possible. A failure shows as the end of the received bytes."""
        was_waiting = self._unsent
        data = self._unsent + data
        try:
            self._unsent = data[self._socket.send(data) :]
        except BlockingIOError:
            self._unsent = data
        except OSError:
            self._unsent = b""
            self._is_finishing = True  # after a gap, Redis could take an argument for a command
        if self._is_finishing and not self._unsent:
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_WR)
        if was_waiting or self._unsent:
            self._watch()
            self.other._watch()

    def finish(self) -> None:
        """Close the sending direction after the unsent bytes."""
        self._is_finishing = True
        self.send(b"")

    def close(self) -> None:
        """Close the socket at once."""
        self._unsent = b""
        self.set_reading(False)
        self._socket.close()

    def _watch(self) -> None:
        reading = EVENT_READ if self._is_reading and not self.other._unsent else 0
        events = reading | (EVENT_WRITE if self._unsent else 0)
        if events != self._events:
            if self._events:
                self._selector.unregister(self._socket)
            if events:
                self._selector.register(self._socket, events, self._ready)
            self._events = events

    def _ready(self, events: int) -> None:
        events &= self._events  # an earlier callback of this round may have paused or closed the socket
        if events & EVENT_WRITE:
            self.send(b"")
        if events & EVENT_READ:
            try:
                data = self._socket.recv(READ_BYTES)
            except BlockingIOError:
                return
            except OSError:
                data = b""
            self.receive(data)
