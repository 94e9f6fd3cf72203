"""The contract of `Rmb1` and `Rmb2`, which carry envelopes on one connection."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Protocol

from rmb_peer.protocol.heartbeat import Rhythm
from rmb_peer.protocol.link.outcomes import LinkOutcome
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.inbox import Inbox, Received
from rmb_peer.transport.keepalive import Pulse
from rmb_peer.transport.outgoing_envelope import OutgoingEnvelope, Reached

_LOG = get_logger("link")


@dataclass(frozen=True, slots=True)
class DriverContext:
    """What a speaker is joined to.

    Attributes:
        url: of the relay, for log lines.
        next_parcel: the next parcel that may go out here now, or `None`.
        arrived: hears of a parcel how far it has come; it has ended here.
        refused: hears of a parcel that it goes nowhere from here, and why.
        inbox: where envelopes go.
        clock: monotonic seconds.
        rhythm: of the pings.
        message_bytes_max: largest envelope to accept.
    """

    url: str
    next_parcel: Callable[[], OutgoingEnvelope | None]
    arrived: Callable[[OutgoingEnvelope, Reached], None]
    refused: Callable[[OutgoingEnvelope, LinkOutcome], None]
    inbox: Inbox
    clock: Callable[[], float]
    rhythm: Rhythm
    message_bytes_max: int

    def log_sent(self, parcel: OutgoingEnvelope) -> None:
        """Write the log line of a parcel that goes out."""
        if _LOG.isEnabledFor(logging.DEBUG):
            about = {"uid": parcel.uid, "destination": parcel.destination, "relay": self.url, "bytes": len(parcel.data)}
            event(_LOG, logging.DEBUG, "sent", **about)


class Speaker(Protocol):
    """Parcels and envelopes on one connection.

    Attributes:
        name: of the protocol.
        pulse: the pings of this connection.
        understood: whether the relay has shown that it speaks this protocol.
    """

    name: str
    pulse: Pulse[Any]
    understood: bool
    _around: DriverContext

    @property
    def in_flight(self) -> int:
        """Parcels taken that have not ended."""
        ...

    def has_room(self, size_bytes: int = 0) -> bool:
        """Whether a parcel of this size may go out now."""
        ...

    def wake(self) -> None:
        """There may be something to send."""
        ...

    def probe(self) -> None:
        """Ask the relay for a sign of life soon, unless that is under way."""
        ...

    def take_unended(self) -> list[OutgoingEnvelope]:
        """Every parcel taken that has not ended, in order; the connection is gone."""
        ...

    async def run(self) -> None:
        """Read and write until the connection fails, with the error."""
        ...

    async def _put_in_inbox(self, frame: Received) -> None:
        """Hand on what arrived, after waiting for room. Meanwhile nothing is read, so the relay's silence is ours."""
        inbox = self._around.inbox
        self.pulse.reading_held_up = not inbox.has_room()
        await inbox.put(frame)
        self.pulse.reading_held_up = False


async def until_one_fails(*parts: Coroutine[None, None, None]) -> None:
    """Run endless parts together; the first error ends them all. Of several at once, that of the first part counts.

    No task group: before Python 3.13 one that is ending with an error swallows a cancellation, and the link would dial
    again instead of ending.
    """
    tasks = [asyncio.create_task(part) for part in parts]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        next(task for task in tasks if task in done).result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
