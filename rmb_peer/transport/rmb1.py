"""One connection to a relay in rmb.1 (spec rmb 5.7): one envelope in each binary message, and no acknowledgement.

What a relay has provably read is known from the answers to WebSocket pings (`protocol/heartbeat.py`), and our own
answers wait until what came before is safe (`protocol/held_pongs.py`).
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
from rmb_peer.transport.driver import DriverContext, Speaker, until_one_fails
from rmb_peer.transport.inbox import Received
from rmb_peer.transport.keepalive import Pulse
from rmb_peer.transport.outgoing_envelope import OutgoingEnvelope, Reached

WINDOW_PARCELS = 1024
"""Parcels on one connection that are not yet proven to be read: about what a relay reads in 50 ms."""

WINDOW_BYTES = 32 * 1024 * 1024
"""The same in bytes: two of the largest messages."""

_LOG = get_logger("link")


class Rmb1(Speaker):
    """One envelope in each message, over one WebSocket."""

    name = "rmb.1"
    understood = True

    def __init__(self, socket: ClientSocket, around: DriverContext) -> None:
        """Begin with a connection that was just made."""
        self._socket = socket
        self._around = around
        self.pulse: Pulse[OutgoingEnvelope] = Pulse(socket, around.rhythm, around.clock, self._confirmed)
        self._unconfirmed_bytes = 0
        self._pongs = HeldPongs()
        self._wake = asyncio.Event()
        self._answer_soon = asyncio.Event()
        socket.on_ping = self._pinged

    @property
    def in_flight(self) -> int:
        """Sent, and not yet proven to be read."""
        return self.pulse.unconfirmed

    def has_room(self, size_bytes: int = 0) -> bool:
        """The last parcel may exceed the window."""
        return self.pulse.unconfirmed < WINDOW_PARCELS and self._unconfirmed_bytes < WINDOW_BYTES

    def wake(self) -> None:
        self._wake.set()

    def probe(self) -> None:
        """A ping already follows everything that is in flight."""
        self.pulse.soon()

    def take_unended(self) -> list[OutgoingEnvelope]:
        return self.pulse.take_unconfirmed()

    async def run(self) -> None:
        await until_one_fails(self.pulse.run(), self._read(), self._write(), self._answer())

    async def _read(self) -> None:
        around = self._around
        for number in count(1):
            frame = await self._socket.recv()
            self.pulse.heard()
            done = partial(self._dealt_with, number)
            if isinstance(frame, str):
                error = InvalidPayloadType()
                event(_LOG, logging.WARNING, str(error), code=error.code, relay=around.url)
                done()
            elif len(frame) > around.message_bytes_max:
                await self._socket.close(CloseCode.MESSAGE_TOO_BIG)
            else:
                await self._put_in_inbox(Received(frame, done))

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

    async def _answer(self) -> None:
        """Send the pongs that are due; a task of its own, because the writer may wait for a slow line."""
        while True:
            self._answer_soon.clear()
            for payload in self._pongs.take_answerable():
                await self._socket.pong(payload)
            await self._answer_soon.wait()

    def _pinged(self, messages_before: int, payload: bytes) -> None:
        self.pulse.heard()
        self._pongs.pinged(messages_before, payload)
        if self._pongs.answerable():
            self._answer_soon.set()

    def _dealt_with(self, number: int) -> None:
        self._pongs.dealt_with(number)
        if self._pongs.answerable():
            self._answer_soon.set()

    def _confirmed(self, parcels: list[OutgoingEnvelope]) -> None:
        for parcel in parcels:
            self._unconfirmed_bytes -= len(parcel.data)
            self._around.arrived(parcel, Reached.READ_BY_RELAY)
        self._wake.set()
