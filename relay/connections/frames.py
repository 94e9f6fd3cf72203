"""Reads and writes the frames of one rmb.2 connection on the relay's side (see protocol/link/DESIGN.md).

Received envelopes wait in a queue here while routing cannot keep up. All output of one event loop iteration is batched
into as few frames as possible.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Generic, Protocol, TypeVar

from relay.connections.ends import End, rules_broken
from relay.monitoring.metrics import Metrics
from relay.routing_rules import Refusal
from rmb_peer.protocol.envelope import MESSAGE_BYTES_MAX
from rmb_peer.protocol.link.link import FRAME_BYTES_MAX, FRAME_OVERHEAD_BYTES, FrameContents, Link
from rmb_peer.protocol.link.outcomes import LinkBroken, LinkOutcome, OutcomeCode, Window
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.transport.link_writer import LinkWriter, Send

WINDOW = Window(4096, 8 * 1024 * 1024 + MESSAGE_BYTES_MAX)
"""Receive window: the unacknowledged envelopes and bytes that the peer may have in flight to the relay.

It is sized for 50,000 envelopes a second, if the receiving gateway acknowledges each after 80 ms. It has extra room for
one envelope of the maximum size, so that smaller ones can overtake that envelope.
"""

FLUSH_S_MAX = 1.0
"""Seconds that a graceful close waits for outstanding acknowledgements in both directions.

The value was chosen by estimate.
"""

Entry = TypeVar("Entry")


def frame_bytes_max(message_bytes_max: int) -> int:
    """Return the maximum size of an incoming frame for the given message size limit."""
    return max(message_bytes_max, FRAME_BYTES_MAX) + FRAME_OVERHEAD_BYTES


class Intake(Protocol):
    """Interface of the object that routes the envelopes received on an rmb.2 connection towards their destinations.

    It is implemented in `routing/rmb2_intake`.
    """

    @property
    def has_room(self) -> bool:
        """Whether more received envelopes can be routed now, without waiting for backpressure to clear."""
        ...

    async def room(self, held_since_s: float | None = None) -> None:
        """Wait until routing has capacity for more received envelopes (backpressure).

        Args:
            held_since_s: the event loop time since which the next envelopes have been queued.
        """
        ...

    def take(self, envelopes: list[tuple[int, bytes]]) -> None:
        """Route the envelopes of one frame, given as pairs of sequence number and serialised envelope.

        Each envelope is acknowledged or rejected once, in any order.
        """
        ...


class Frames(Generic[Entry]):
    """Reader and writer of the frames of one rmb.2 connection: WebSocket messages with envelopes and acknowledgements.

    `Entry` is the type that identifies an outgoing envelope.

    Attributes:
        link: the protocol state machine.
        wake: to be called when there may be output to write.
        handled: the number of envelopes, acknowledgements and rejections received since the caller last reset it to 0.
    """

    def __init__(self, link: Link[Entry], metrics: Metrics, send: Send) -> None:
        """Create the reader and writer of rmb.2 frames for a new connection.

        Args:
            link: the rmb.2 state machine, which encodes and decodes frames and tracks acknowledgements.
            metrics: the counters to update.
            send: writes a frame, or raises `ConnectionError`.
        """
        self.link = link
        self._writer = LinkWriter(link, self._count_and_send, time.monotonic)
        self.wake = self._writer.wake
        self.handled = 0
        self._settle_on_link = link.incoming.settle
        self._left = 0
        """Number of received envelopes deliberately left unacknowledged, for the peer to resend on its next connection.
        """
        self._metrics = metrics
        self._send = send
        self._inbox: list[tuple[float, list[tuple[int, bytes]]]] = []
        """Received envelopes that wait to be routed because of backpressure, grouped by frame with its arrival time.

        The receive window, which limits what the peer may send unacknowledged, bounds their number.
        """
        self._inbox_filled = SingleWaiterEvent()
        self._working = False

    def settle(self, number: int, outcome: LinkOutcome) -> None:
        """Queue an acknowledgement or a rejection (`outcome`) of a received envelope.

        `number` is the envelope's sequence number.
        """
        self._settle_on_link(number, outcome)
        self._metrics.endings[outcome.ending] += 1
        self.wake()

    def refuse(self, number: int, refusal: Refusal) -> None:
        """Queue a reply that rejects the received envelope with sequence number `number`, giving `refusal` as the
        reason.
        """
        outcome = LinkOutcome(OutcomeCode.REFUSED, refusal.code, refusal.text, refusal.retry_after_ms, refusal.deferred)
        self.settle(number, outcome)

    def leave(self, count: int = 1) -> None:
        """Leave `count` received envelopes unacknowledged; the peer resends them on its next connection."""
        self._left += count
        self.wake()

    def received(self, data: bytes) -> FrameContents[Entry] | End:
        """Decode a received rmb.2 frame and return its envelopes and acknowledgements.

        If it violates the protocol, return an `End` instead: the reason to close the connection.
        """
        self._metrics.link_frames_in += 1
        try:
            heard = self.link.received(data)
        except LinkBroken as error:
            self._metrics.refusals["link_broken"] += 1
            return rules_broken(str(error))
        self.handled += len(heard.ended) + len(heard.envelopes)
        return heard

    def take(
        self,
        envelopes: list[tuple[int, bytes]],
        intake: Intake,
        help_out: Callable[[Coroutine[None, None, None]], object],
    ) -> None:
        """Route the envelopes of one received frame, or queue them for a background task while there is backpressure.

        Args:
            envelopes: pairs of sequence number and serialised envelope.
            intake: routes the envelopes.
            help_out: starts the background task, which runs until the connection ends; called at most once.
        """
        if self._inbox or not intake.has_room:
            self._inbox.append((asyncio.get_running_loop().time(), envelopes))
            self._inbox_filled.set()
            if not self._working:
                self._working = True
                help_out(self._work(intake))
        else:
            intake.take(envelopes)

    async def _work(self, intake: Intake) -> None:
        """Route the received envelopes that were queued under backpressure, as capacity allows, until cancelled."""
        while True:
            await self._inbox_filled.wait()
            self._inbox_filled.clear()
            while self._inbox:
                await intake.room(self._inbox[0][0])
                intake.take(self._inbox.pop(0)[1])
                await asyncio.sleep(0)

    async def write(self, pump: Callable[[], None] | None = None) -> None:
        """Write pending envelopes and acknowledgements, until cancelled.

        Args:
            pump: callback that queues more outgoing envelopes, as many as the peer's flow-control window allows.

        Raises:
            ConnectionError: the connection is lost.
        """
        await self._writer.run(pump)

    def _count_and_send(self, frame: bytes) -> Awaitable[None] | None:
        sending = self._send(frame)
        self._metrics.link_frames_out += 1
        return sending

    async def flush(self, reader: "asyncio.Task[None]") -> bool:
        """Wait up to `FLUSH_S_MAX` for outstanding acknowledgements in both directions; return false on timeout.

        Used before a graceful close. The task `reader`, which receives frames, and `write` must still be running.
        """
        quiet = SingleWaiterEvent()

        def on_flushed() -> None:
            if not self.link.unended and self.link.unsettled == self._left:
                quiet.set()

        reader.add_done_callback(lambda _: quiet.set())
        self._writer.flush(on_flushed)
        try:
            async with asyncio.timeout(FLUSH_S_MAX):
                await quiet.wait()
        except TimeoutError:
            return False
        return True
