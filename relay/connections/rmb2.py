"""The relay's side of rmb.2: WebSocket frames of envelopes, each acknowledged (see protocol/link/DESIGN.md).

Frames are read as they arrive, and all output of an event loop iteration is written together. For clients, a task sends
the entries of their mailbox, up to the limit on unacknowledged envelopes. A further task starts when received envelopes
must wait for Redis or a registry lookup; the peer's acknowledgements never queue behind them. WebSocket pings
check liveness, and measure the path to a client (`paced_socket`).

When the connection ends, the peer remains responsible for its unacknowledged envelopes, mailbox entries stay in the
mailbox, and envelopes delivered directly from memory are stored (see `handover`).
"""

import asyncio
import logging
import time
from collections.abc import Coroutine, Sequence

from relay.connections.connection import WebSocketConnection
from relay.connections.ends import LOST, End
from relay.connections.frames import WINDOW, Frames, frame_bytes_max
from relay.connections.interfaces import LinkProtocol
from relay.connections.paced_socket import PacedSocket
from relay.connections.session import ClientSession, ConnectionContext
from relay.delivery.blocks import Blocks
from relay.delivery.handover import Handover, OnLink
from relay.routing.policy import ClientPolicy
from relay.routing.rmb2_intake import Rmb2Intake
from rmb_peer.protocol.envelope import MESSAGE_BYTES_MAX
from rmb_peer.protocol.link.flows import flow_by_source
from rmb_peer.protocol.link.link import Link
from rmb_peer.protocol.link.outcomes import Window
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger

IN_FLIGHT = Window(4096, 8 * 1024 * 1024 + MESSAGE_BYTES_MAX)
"""Maximum number and total bytes of unacknowledged envelopes sent to one client, even if it offers to take more.

This limits the relay's memory. The size is an estimate that leaves space for other envelopes while an envelope of the
maximum size is in flight.
"""

TURN_ENVELOPES = 512
"""Number of envelopes that one connection handles before yielding to other tasks.

Handling this many is estimated to take a few milliseconds.
"""

_LOG = get_logger("relay")


class Rmb2(LinkProtocol):
    """The relay's side of rmb.2 on one connection: routes received envelopes and exchanges acknowledgements.

    The peer is a client or another relay. A client both sends and receives envelopes. Another relay only sends them.
    """

    def __init__(
        self,
        connection: WebSocketConnection,
        frames: Frames[OnLink],
        intake: Rmb2Intake,
        handover: Handover | None = None,
        paced: PacedSocket | None = None,
    ) -> None:
        """Set up the rmb.2 protocol on one connection; `for_client` builds the arguments for a client.

        Args:
            connection: the WebSocket connection.
            frames: decodes incoming frames and encodes outgoing frames.
            intake: routes received envelopes.
            handover: the queue of envelopes to send; `None` if the peer only sends.
            paced: writes the frames, if there is a `handover`.
        """
        self._connection = connection
        self._frames = frames
        self._intake = intake
        self._handover = handover
        self._paced = paced
        self._first_frame_seen = False
        self._closing = False

    @classmethod
    def for_client(cls, connection: WebSocketConnection, session: ClientSession, common: ConnectionContext) -> "Rmb2":
        """Set up the rmb.2 protocol on an authenticated client's connection, and give its session a send queue."""
        exchange = common.exchange
        paced = PacedSocket(connection.socket)
        link: Link[OnLink] = Link(
            WINDOW,
            flow_by_source,
            envelope_bytes_max=frame_bytes_max(common.message_bytes_max),
            keeps_body=True,
            takes_blocks=True,
            socket_capacity=paced.capacity,
        )
        frames = Frames(link, exchange.metrics, paced.write)
        session.handover = handover = Handover(
            session.owner,
            link,
            session.feed,
            exchange.delivery,
            exchange.metrics,
            frames.wake,
            patience_s=common.direct_s_max,
            now_s=exchange.now_s,
        )
        intake = Rmb2Intake(
            exchange,
            ClientPolicy(session.owner, exchange),
            frames,
            connection.spawn,
            message_bytes_max=common.message_bytes_max,
            send_back=handover.pong,
            since=session.since,
        )
        return cls(connection, frames, intake, handover, paced)

    @property
    def unconfirmed(self) -> int:
        """The number of sent envelopes that the peer has not acknowledged."""
        return self._frames.link.unended

    def begin(self) -> Sequence[Coroutine[None, None, None]]:
        """Return the coroutines to run in the background for this connection.

        One writes outgoing frames; for a client, a second delivers the envelopes in its mailbox.
        """
        return [self._write()] if self._handover is None else [self._write(), self._pull(self._handover)]

    def left(self) -> None:
        """Stop delivering to a client whose session has ended.

        Envelopes that were sent to it directly from memory and are unacknowledged are stored in its mailbox.
        """
        if self._handover is not None:
            self._handover.close()

    # --- reading ------------------------------------------------------------------------------------------------------

    @property
    def has_room(self) -> bool:
        """Whether this connection may read another frame before yielding to the event loop (see `TURN_ENVELOPES`)."""
        return self._frames.handled < TURN_ENVELOPES

    async def room(self) -> None:
        """Yield to the event loop once, so that a busy connection does not starve others.

        Reading never pauses for backpressure: the link's receive window limits the sender instead (see `Frames.take`).
        """
        self._frames.handled = 0
        await asyncio.sleep(0)

    def frame(self, data: bytes) -> End | None:
        """Process the acknowledgements in a received frame, and route its envelopes.

        Return `None`, or an `End` (the reason to close the connection) if the frame violates the protocol.
        """
        heard = self._frames.received(data)
        if isinstance(heard, End):
            return heard
        if self._handover is not None:
            if not self._first_frame_seen:
                self._first_frame_seen = True
                self._bound_window()
                if self._frames.link.peer_waits:
                    self._intake.start_deferring()
            if heard.resume:
                self._intake.resume(heard.resume)
            if heard.block is not None:
                self._handover.blocks = blocks = self._handover.blocks or Blocks()
                blocks.apply(heard.block, time.monotonic())
            if heard.ended:
                self._handover.settled(heard.ended)
                if self._handover.waiting or self._closing or self._frames.link.outgoing.in_parts:
                    self._frames.wake()
        if self._closing:
            self._frames.leave(len(heard.envelopes))
        elif heard.envelopes:
            self._frames.take(heard.envelopes, self._intake, self._connection.help)
        return None

    def _bound_window(self) -> None:
        outgoing = self._frames.link.outgoing
        advertised = outgoing.window
        outgoing.window = Window(
            min(advertised.messages, IN_FLIGHT.messages), min(advertised.size_bytes, IN_FLIGHT.size_bytes)
        )
        self._frames.wake()

    async def late_frame(self, data: bytes) -> None:
        """Process only the acknowledgements in a frame that arrives while the connection is closing.

        Envelopes in the frame are ignored; the peer resends them on its next connection.
        """
        heard = self._frames.received(data)
        if self._handover is not None and not isinstance(heard, End):
            self._handover.settled(heard.ended)

    async def on_ping(self, payload: bytes) -> None:
        """Answer the peer's WebSocket ping with a pong immediately."""
        await self._connection.pong(payload)

    def on_pong(self, payload: bytes) -> None:
        """Record that the peer is alive, and how far it has read."""
        if self._paced is not None and self._paced.on_pong(payload):
            self._frames.wake()
        self._connection.heartbeat.pong(payload)
        self._connection.answered()

    # --- writing ------------------------------------------------------------------------------------------------------

    async def _write(self) -> None:
        try:
            await self._frames.write(None if self._handover is None else self._handover.pump)
        except ConnectionError:
            self._connection.end(LOST)

    async def _pull(self, handover: Handover) -> None:
        feed = handover.feed
        while True:
            handover.add(await feed.take())
            await handover.entries_gone.wait()

    # --- closing ------------------------------------------------------------------------------------------------------

    async def wind_up(self, end: End, reader: "asyncio.Task[None]", helpers: "list[asyncio.Task[None]]") -> None:
        """Prepare to close: stop accepting envelopes, and cancel the connection's background tasks (`helpers`).

        If `end.flush` is set, first wait briefly for outstanding acknowledgements. Envelopes that arrive from now on
        are ignored: the peer resends them on its next connection, so routing them here would duplicate them.
        """
        self._closing = True
        if end.flush and not await self._frames.flush(reader):
            event(_LOG, logging.DEBUG, "closing with unacknowledged envelopes", peer=self._connection.peer.name)
        await end_tasks(helpers)
        if self._handover is not None:
            self._handover.give_back()
