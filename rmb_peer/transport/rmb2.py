"""The rmb.2 protocol driver (protocol/link/DESIGN.md): batched envelopes, acknowledged in both directions.

All envelopes of one event loop iteration share a frame. A received envelope is acknowledged once it is stored in a
Redis list together with its deduplication keys. `protocol/link` implements the protocol; this module does the I/O.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable
from dataclasses import replace
from functools import partial

from websockets.exceptions import ConnectionClosed

from rmb_peer.protocol.link.flows import flow_by_destination
from rmb_peer.protocol.link.fragments import Conversation
from rmb_peer.protocol.link.link import FRAME_BYTES_MAX, FRAME_MESSAGES_MAX, FRAME_OVERHEAD_BYTES, Link
from rmb_peer.protocol.link.outcomes import (
    IS_SAFE,
    SUBPROTOCOL,
    Allowance,
    Block,
    LinkBroken,
    OutcomeCode,
    Window,
)
from rmb_peer.transport.client_socket import ClientSocket
from rmb_peer.transport.driver import DriverContext, ProtocolDriver, until_one_fails
from rmb_peer.transport.inbox import ReceivedFrame
from rmb_peer.transport.keepalive import KeepaliveDriver
from rmb_peer.transport.link_writer import LinkWriter
from rmb_peer.transport.outgoing_envelope import DeliveryState, OutgoingEnvelope
from rmb_peer.transport.socket_capacity import socket_capacity
from rmb_peer.transport.tcp import backlog_position

WINDOW = Window(1024, 32 * 1024 * 1024)
"""The most messages and bytes that a relay may send to the gateway without acknowledgement (the receive window).

The message count is what a local Redis can store in 50 ms. The byte limit is two maximum-size messages.
"""

PING_GAP_S = 0.2
"""Seconds between pings while frames are being sent, to detect an unresponsive relay and measure the round-trip time.

It is well below one second, the time within which the gateway aims to switch to another relay (`relay_pool`).
"""

LAST_WORDS_S_MAX = 0.5
"""Timeout for sending the final acknowledgements at shutdown."""

_REACHED = {OutcomeCode.SAFE: DeliveryState.STORED_AT_RELAY, OutcomeCode.AT_PEER: DeliveryState.STORED_AT_PEER}

_WRITTEN = None
"""A placeholder that makes the `KeepaliveDriver` send a ping after outgoing rmb.2 frames.

Normally the driver is given each sent message, and the next pong confirms that message's delivery. rmb.2 has its own
acknowledgements. So the driver is given this placeholder instead.
"""


def frame_bytes_max(message_bytes_max: int) -> int:
    """Return the size limit in bytes for an rmb.2 frame (a batch of envelopes), given the limit for one envelope."""
    return max(message_bytes_max, FRAME_BYTES_MAX) + FRAME_OVERHEAD_BYTES


class Rmb2(ProtocolDriver):
    """The sender and receiver of envelopes on one WebSocket connection that uses rmb.2.

    Envelopes travel in batches and are acknowledged in both directions.
    """

    name = SUBPROTOCOL

    def __init__(
        self, socket: ClientSocket, around: DriverContext, flow_of: Conversation = flow_by_destination
    ) -> None:
        self._socket = socket
        self._around = around
        rhythm = replace(around.rhythm, gap_s=PING_GAP_S)
        self.pulse: KeepaliveDriver[None] = KeepaliveDriver(socket, rhythm, around.clock, self._on_pong)
        self._awaits_pong = False
        self._link: Link[OutgoingEnvelope] = Link(
            WINDOW,
            flow_of,
            envelope_bytes_max=frame_bytes_max(around.message_bytes_max),
            body_of=lambda parcel: parcel.body,
            socket_capacity=lambda: socket_capacity(socket.transport),
            waits=True,
        )
        self.understood = False
        self._writer = LinkWriter(self._link, self._send, around.clock)
        self._window_was_full = False
        self._overflow: deque[ReceivedFrame] = deque()
        """The envelopes of the last frame, if the inbox had no room for all of them."""
        socket.ping_listeners.append(lambda messages_before, payload: self.pulse.heard())

    @property
    def in_flight(self) -> int:
        return self._link.unended

    @property
    def allowance(self) -> Allowance | None:
        """What the peer has last said about its rate limit."""
        return self._link.peer_allowance

    @property
    def is_sending(self) -> bool:
        """Whether envelopes wait for the socket, or in it."""
        transport = self._socket.transport
        return bool(self._link.outgoing.in_parts or transport.get_write_buffer_size() or backlog_position(transport))

    @property
    def is_receiving(self) -> bool:
        return self._link.unsettled > 0

    def has_room(self, size_bytes: int = 0) -> bool:
        """Return whether an envelope of this size can be sent within the relay's limit on unacknowledged data."""
        if self._link.outgoing.has_room(size_bytes):
            return True
        self._window_was_full = True
        return False

    def wake(self) -> None:
        self._writer.wake()

    def probe(self) -> None:
        if not self._awaits_pong:
            self._awaits_pong = True
            self.pulse.writes(0, _WRITTEN)  # makes a ping due
        self.pulse.soon()

    def block(self, block: Block) -> None:
        self._link.block(block)
        self._writer.wake()

    def resume(self, destination: str) -> None:
        self._link.resume(destination)

    def take_expired(self, unix_s: float) -> list[OutgoingEnvelope]:
        return self._link.outgoing.withdraw(lambda parcel: parcel.expires_at_s <= unix_s)

    def take_unended(self) -> list[OutgoingEnvelope]:
        return self._link.take_unended()

    async def run(self) -> None:
        """Read and write until the connection fails.

        Raises:
            LinkBroken: the relay violated the protocol.
        """
        try:
            await until_one_fails(self.pulse.run(), self._read(), self._writer.run(self._fill))
        except asyncio.CancelledError:
            await self._flush_acks()
            raise

    async def _read(self) -> None:
        while True:
            await self._socket.read_while(self._take)
            while self._overflow:
                await self._put_in_inbox(self._overflow.popleft())

    def _take(self, data: bytes | str) -> bool:
        """Process a received frame. Return whether the inbox had room for all its envelopes."""
        self.pulse.heard()
        if isinstance(data, str):
            raise LinkBroken("received a text message, expected a binary frame")
        around = self._around
        heard = self._link.received(data)
        self.understood = True
        for parcel, outcome in heard.ended:
            if (reached := _REACHED.get(outcome.ending)) is not None:
                around.arrived(parcel, reached)
            else:
                around.refused(parcel, outcome)
        if self._window_was_full:
            self._window_was_full = False
            self._writer.wake()
        self.received += len(heard.envelopes)
        frames = [ReceivedFrame(envelope, partial(self._settle, number)) for number, envelope in heard.envelopes]
        if frames and not around.inbox.pass_on(frames):
            self._overflow += frames
        return not self._overflow

    def _send(self, frame: bytes) -> Awaitable[None] | None:
        self.pulse.writes(len(frame))
        if not self._awaits_pong:
            self.probe()
        return self._socket.write(frame)

    def _on_pong(self, confirmed: list[None]) -> None:
        self._awaits_pong = self.pulse.unconfirmed > 0

    async def _flush_acks(self) -> None:
        """Send pending acknowledgements before closing, so that the relay does not redeliver stored messages."""
        try:
            async with asyncio.timeout(LAST_WORDS_S_MAX):
                while (frame := self._link.take_last_frame()) is not None:
                    await self._socket.send(frame)
        except (TimeoutError, ConnectionClosed):
            return  # redelivered messages are deduplicated

    def _fill(self) -> bool:
        """Move envelopes from the relay's send queue into this connection's output, at most one frame's worth.

        Return whether the frame is full.
        """
        around = self._around
        outgoing = self._link.outgoing
        full_bytes = outgoing.unended_bytes + FRAME_BYTES_MAX
        for _ in range(FRAME_MESSAGES_MAX):
            if (parcel := around.next_parcel()) is None:
                return False
            outgoing.put(parcel, parcel.data)
            around.log_sent(parcel)
            if outgoing.unended_bytes >= full_bytes:
                break
        return True

    def _settle(self, number: int) -> None:
        incoming = self._link.incoming
        writer = self._writer
        incoming.settle(number, IS_SAFE)
        if writer.is_awake:
            return
        if incoming.unended:
            writer.wake()  # for a batch, the writer checks the delay once
        else:
            writer.wake_when_due()
