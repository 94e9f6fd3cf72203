"""The rmb.1 protocol driver (spec rmb 5.7): one envelope per binary message, without explicit acknowledgements.

Pongs serve as acknowledgements in both directions. The relay's pong confirms that it has read the messages sent before
the ping (`protocol/heartbeat.py`). The gateway delays its own pong until it has stored the messages received before the
ping (`protocol/held_pongs.py`).
"""

import asyncio
import logging
from functools import partial
from itertools import count

from websockets.frames import CloseCode

from rmb_peer.protocol.errors import InvalidPayloadType
from rmb_peer.protocol.held_pongs import HeldPongs
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.client_socket import ClientSocket
from rmb_peer.transport.driver import DriverContext, ProtocolDriver, until_one_fails
from rmb_peer.transport.inbox import ReceivedFrame
from rmb_peer.transport.keepalive import KeepaliveDriver
from rmb_peer.transport.outgoing_envelope import DeliveryState, OutgoingEnvelope

WINDOW_PARCELS = 1024
"""Maximum number of envelopes sent on one connection whose receipt the relay has not yet confirmed with a pong.

This is about what a relay reads in 50 ms.
"""

WINDOW_BYTES = 32 * 1024 * 1024
"""Maximum bytes of envelopes sent on one connection whose receipt the relay has not yet confirmed with a pong.

This is two messages of the maximum size.
"""

_LOG = get_logger("link")


class Rmb1(ProtocolDriver):
    """The sender and receiver of envelopes on one WebSocket connection that uses rmb.1: one envelope per message."""

    name = "rmb.1"
    understood = True

    def __init__(self, socket: ClientSocket, around: DriverContext) -> None:
        self._socket = socket
        self._around = around
        self.pulse: KeepaliveDriver[OutgoingEnvelope] = KeepaliveDriver(
            socket, around.rhythm, around.clock, self._confirmed
        )
        self._unconfirmed_bytes = 0
        self._pongs = HeldPongs()
        self._wake = asyncio.Event()
        self._pong_due = asyncio.Event()
        socket.ping_listeners.append(self._pinged)

    @property
    def in_flight(self) -> int:
        """The number of sent envelopes that no pong has confirmed yet."""
        return self.pulse.unconfirmed

    def has_room(self, size_bytes: int = 0) -> bool:
        """Return whether another envelope may be sent.

        That is so while the envelopes not yet confirmed by a pong are below the count and byte limits. `size_bytes` is
        ignored, so the last envelope may overshoot the byte limit.
        """
        return self.pulse.unconfirmed < WINDOW_PARCELS and self._unconfirmed_bytes < WINDOW_BYTES

    def wake(self) -> None:
        self._wake.set()

    def probe(self) -> None:
        """Wake the keepalive task, which checks the connection and pings the relay if a ping is due.

        This does not force an extra ping: on rmb.1, every sent envelope is already followed by one.
        """
        self.pulse.soon()

    def take_unended(self) -> list[OutgoingEnvelope]:
        return self.pulse.take_unconfirmed()

    async def run(self) -> None:
        await until_one_fails(self.pulse.run(), self._read(), self._write(), self._send_pongs())

    async def _read(self) -> None:
        around = self._around
        for number in count(1):
            frame = await self._socket.recv()
            self.pulse.heard()
            done = partial(self._processed, number)
            if isinstance(frame, str):
                error = InvalidPayloadType()
                event(_LOG, logging.WARNING, str(error), code=error.code, relay=around.url)
                done()
            elif len(frame) > around.message_bytes_max:
                await self._socket.close(CloseCode.MESSAGE_TOO_BIG)
            else:
                self.received += 1
                await self._put_in_inbox(ReceivedFrame(frame, done))

    async def _write(self) -> None:
        while True:
            self._wake.clear()
            while (parcel := self._around.next_parcel()) is not None:
                size_bytes = len(parcel.data)
                self._unconfirmed_bytes += size_bytes
                self.pulse.writes(size_bytes, parcel)
                await self._socket.send(parcel.data, more=True)
                self._around.log_sent(parcel)
                self.pulse.soon()
            self._socket.flush()
            await self._wake.wait()

    async def _send_pongs(self) -> None:
        """Send pongs when they are due. Runs as a separate task, because the writer may block on a slow connection."""
        while True:
            self._pong_due.clear()
            for payload in self._pongs.take_answerable():
                await self._socket.pong(payload)
            await self._pong_due.wait()

    def _pinged(self, messages_before: int, payload: bytes) -> None:
        self.pulse.heard()
        self._pongs.pinged(messages_before, payload)
        if self._pongs.answerable():
            self._pong_due.set()

    def _processed(self, number: int) -> None:
        self._pongs.dealt_with(number)
        if self._pongs.answerable():
            self._pong_due.set()

    def _confirmed(self, parcels: list[OutgoingEnvelope]) -> None:
        for parcel in parcels:
            self._unconfirmed_bytes -= len(parcel.data)
            self._around.arrived(parcel, DeliveryState.READ_BY_RELAY)
        self._wake.set()
