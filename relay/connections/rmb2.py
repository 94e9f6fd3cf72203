"""The protocol rmb.2: frames of envelopes, each of which ends (protocol/link, DESIGN.md).

Beside the reader runs the writer: everything that there is to say at one turn of the event loop leaves together. For
clients the puller puts the feed's entries on the link, as far as its window goes. A worker is started when envelopes
that came have to wait, for the store or for a look-up; what the other side says about what it got never waits behind
them. WebSocket pings are for liveness only.

What has not ended when the connection does: the other side's envelopes are its own again, entries are still in the
mailbox, and what was handed over from memory is stored (see `handover`).
"""

import asyncio
import logging
from collections.abc import Coroutine, Sequence

from relay.connections.connection import Connection
from relay.connections.ends import LOST, End
from relay.connections.frames import WINDOW, Frames, frame_bytes_max
from relay.connections.interfaces import LinkProtocol
from relay.connections.session import ClientSession, Common
from relay.delivery.handover import Handover, OnLink
from relay.routing.policy import ClientPolicy
from relay.routing.rmb2_intake import Rmb2Intake
from rmb_peer.protocol.envelope import MESSAGE_BYTES_MAX
from rmb_peer.protocol.large_envelope import source_twin
from rmb_peer.protocol.link.link import Link
from rmb_peer.protocol.link.outcomes import Window
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.tasks import end_tasks

IN_FLIGHT = Window(4096, 8 * 1024 * 1024 + MESSAGE_BYTES_MAX)
"""What is on its way to a client at most, however much it would take; bounds our memory. Estimate: with one of the
largest on its way there is room for others."""

TURN_ENVELOPES = 512
"""Envelopes of one connection that are handled before others get their turn. Estimate: some milliseconds."""

_LOG = get_logger("relay")


class Rmb2(LinkProtocol):
    """For one client, or for another relay, which only sends."""

    def __init__(
        self, connection: Connection, frames: Frames[OnLink], intake: Rmb2Intake, handover: Handover | None = None
    ) -> None:
        """Prepare to speak; `for_client` makes the parts for a client.

        Args:
            connection: carries the frames.
            frames: our end of the link.
            intake: takes what comes.
            handover: what goes to the other side; `None` for nothing.
        """
        self._connection = connection
        self._frames = frames
        self._intake = intake
        self._handover = handover
        self._heard = False
        self._closing = False

    @classmethod
    def for_client(cls, connection: Connection, session: ClientSession, common: Common) -> "Rmb2":
        """Prepare to speak with a client that signed in; its session gets a handover."""
        exchange = common.exchange
        link: Link[OnLink] = Link(
            WINDOW, source_twin, envelope_bytes_max=frame_bytes_max(common.message_bytes_max), keeps_body=True
        )
        frames = Frames(link, exchange.metrics, connection.socket.send)
        session.handover = handover = Handover(
            session.owner,
            link,
            session.feed,
            exchange.delivery,
            exchange.metrics,
            frames.wake.set,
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
        return cls(connection, frames, intake, handover)

    @property
    def unconfirmed(self) -> int:
        """Envelopes that the other side has not ended."""
        return self._frames.link.unended

    def begin(self) -> Sequence[Coroutine[None, None, None]]:
        """Write, and deliver the mailbox of a client."""
        return [self._write()] if self._handover is None else [self._write(), self._pull(self._handover)]

    def left(self) -> None:
        """Nothing more is handed over; what is in memory alone is stored."""
        if self._handover is not None:
            self._handover.close()

    # --- reading ------------------------------------------------------------------------------------------------------

    @property
    def has_room(self) -> bool:
        """Whether others need not have their turn."""
        return self._frames.handled < TURN_ENVELOPES

    async def room(self) -> None:
        """Give others their turn. Envelopes that have to wait are held within the window; see `Frames.take`."""
        self._frames.handled = 0
        await asyncio.sleep(0)

    def frame(self, data: bytes) -> End | None:
        """Hand on what has ended, and what came."""
        heard = self._frames.received(data)
        if isinstance(heard, End):
            return heard
        if self._handover is not None:
            if not self._heard:
                self._heard = True
                self._bound_window()
            if heard.ended:
                self._handover.settled(heard.ended)
                if self._handover.waiting or self._closing:
                    self._frames.wake.set()
        if self._closing:
            self._frames.leave(len(heard.envelopes))
        elif heard.envelopes:
            self._frames.take(heard.envelopes, self._intake, self._connection.help)
        return None

    def _bound_window(self) -> None:
        outgoing = self._frames.link.outgoing
        said = outgoing.window
        outgoing.window = Window(min(said.messages, IN_FLIGHT.messages), min(said.size_bytes, IN_FLIGHT.size_bytes))
        self._frames.wake.set()

    async def late_frame(self, data: bytes) -> None:
        """What the other side says about what it got counts; what it sends comes again on its next connection."""
        heard = self._frames.received(data)
        if self._handover is not None and not isinstance(heard, End):
            self._handover.settled(heard.ended)

    async def on_ping(self, payload: bytes) -> None:
        """Answer it at once."""
        await self._connection.pong(payload)

    def on_pong(self, payload: bytes) -> None:
        """The other side lives."""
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

    # --- the end ------------------------------------------------------------------------------------------------------

    async def wind_up(self, end: End, reader: "asyncio.Task[None]", helpers: "list[asyncio.Task[None]]") -> None:
        """What was taken ends, both ways. What comes from now on is the other side's own: it sends it again elsewhere,
        so taken without an ending it would come twice."""
        self._closing = True
        if end.flush and not await self._frames.flush(reader):
            event(_LOG, logging.DEBUG, "not everything has ended", peer=self._connection.peer.name)
        await end_tasks(helpers)
        if self._handover is not None:
            self._handover.give_back()
