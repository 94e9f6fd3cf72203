"""Applies a `PathWindow` to a client's WebSocket, so that the link's scheduler also works behind a reverse proxy."""

import time
from collections.abc import Awaitable

from relay.connections.websocket import ClientSocket
from rmb_peer.protocol.link.path_window import PathWindow


class PacedSocket:
    """The writer of a client's rmb.2 frames. It adds the pings that measure the path."""

    __slots__ = ("_socket", "_window")

    def __init__(self, socket: ClientSocket) -> None:
        self._socket = socket
        self._window = PathWindow(socket.shortest_round_trip_s())

    def capacity(self) -> int:
        """Return how many bytes can be written now without delaying later frames noticeably."""
        capacity_bytes = self._window.capacity(self._socket.capacity(), time.monotonic())
        if not capacity_bytes:
            self._ping_if_due()
        return capacity_bytes

    def write(self, frame: bytes) -> Awaitable[None] | None:
        """Write a frame; see `ClientSocket.write`."""
        if self._window.will_write(len(frame)):
            self._ping_if_due()
        sending = self._socket.write(frame)
        self._window.wrote(len(frame))
        self._ping_if_due()
        return sending

    def on_pong(self, payload: bytes) -> bool:
        """Process a pong, and return whether it may have freed capacity."""
        is_ours = self._window.pong(payload, time.monotonic())
        self._ping_if_due()
        return is_ours

    def _ping_if_due(self) -> None:
        if (payload := self._window.take_ping(time.monotonic())) is not None:
            self._socket.ping_now(payload)
