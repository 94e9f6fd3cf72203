"""The interface of the protocol drivers `Rmb1` and `Rmb2`, which send and receive envelopes on one connection."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Protocol

from rmb_peer.protocol.heartbeat import KeepaliveSettings
from rmb_peer.protocol.link.outcomes import Block, LinkOutcome
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.client_socket import ClientSocket
from rmb_peer.transport.inbox import Inbox, ReceivedFrame
from rmb_peer.transport.keepalive import KeepaliveDriver
from rmb_peer.transport.outgoing_envelope import DeliveryState, OutgoingEnvelope

_LOG = get_logger("link")


@dataclass(frozen=True, slots=True)
class DriverContext:
    """The callbacks and settings for a protocol driver, the object that speaks rmb.1 or rmb.2 on one relay connection.

    Attributes:
        url: the relay's URL, for logging.
        next_parcel: returns the next envelope to send on this connection, or `None`.
        arrived: called when an envelope is acknowledged, with how far it got, such as into the receiver's mailbox.
        refused: called when the relay rejects an envelope, with the reason.
        inbox: the queue for received envelopes.
        clock: returns monotonic seconds.
        rhythm: ping intervals and timeout.
        message_bytes_max: largest envelope to accept.
    """

    url: str
    next_parcel: Callable[[], OutgoingEnvelope | None]
    arrived: Callable[[OutgoingEnvelope, DeliveryState], None]
    refused: Callable[[OutgoingEnvelope, LinkOutcome], None]
    inbox: Inbox
    clock: Callable[[], float]
    rhythm: KeepaliveSettings
    message_bytes_max: int

    def log_sent(self, parcel: OutgoingEnvelope) -> None:
        """Log a sent envelope at debug level."""
        if _LOG.isEnabledFor(logging.DEBUG):
            about = {"uid": parcel.uid, "destination": parcel.destination, "relay": self.url, "bytes": len(parcel.data)}
            event(_LOG, logging.DEBUG, "sent", **about)


class ProtocolDriver(Protocol):
    """The interface of an object that sends and receives envelopes on one relay connection, using rmb.1 or rmb.2.

    Attributes:
        name: the protocol name.
        pulse: sends pings, and detects that the connection is dead.
        understood: whether the relay has shown that it implements this protocol.
        received: the number of envelopes received.
    """

    name: str
    pulse: KeepaliveDriver[Any]
    understood: bool
    received: int = 0
    _around: DriverContext
    _socket: ClientSocket

    @property
    def socket(self) -> ClientSocket:
        """The connection."""
        return self._socket

    @property
    def is_receiving(self) -> bool:
        """Whether the relay may be holding envelopes back until earlier ones are processed."""
        return self.pulse.reading_held_up

    @property
    def in_flight(self) -> int:
        """The number of envelopes accepted for sending that the relay has not yet acknowledged or rejected."""
        ...

    def has_room(self, size_bytes: int = 0) -> bool:
        """Return whether an envelope of this size fits within the connection's limit on unacknowledged data."""
        ...

    def wake(self) -> None:
        """Wake the task that writes to the relay's connection, so that it sends any newly queued envelopes."""
        ...

    def probe(self) -> None:
        """Schedule a ping to check that the relay is alive, unless one is outstanding."""
        ...

    def block(self, block: Block) -> None:
        """Ask the relay to block a sender. By default nothing happens, as rmb.1 has no such request."""
        return

    def resume(self, destination: str) -> None:
        """Tell the relay that deferred envelopes are sent again. By default nothing happens, as rmb.1 defers none."""
        return

    def take_expired(self, unix_s: float) -> list[OutgoingEnvelope]:
        """Remove and return the envelopes that have expired while they waited for their turn on the connection."""
        return []

    def take_unended(self) -> list[OutgoingEnvelope]:
        """Remove and return all unacknowledged envelopes, in order. Call after the connection has closed."""
        ...

    async def run(self) -> None:
        """Send and receive envelopes on the relay connection until it fails, then raise the error."""
        ...

    async def _put_in_inbox(self, frame: ReceivedFrame) -> None:
        """Queue a frame from the relay for processing. If the queue (the inbox) is full, wait for room.

        The socket is not read during the wait, so the timeout for pongs is suspended.
        """
        inbox = self._around.inbox
        self.pulse.reading_held_up = not inbox.has_room()
        await inbox.put(frame)
        self.pulse.reading_held_up = False


async def until_one_fails(*parts: Coroutine[None, None, None]) -> None:
    """Run coroutines concurrently until one finishes, then cancel the rest and propagate its exception, if any.

    If several finish together, only the one that comes first in `parts` counts.

    `TaskGroup` is not used: before Python 3.13, a group that is exiting with an error swallows a cancellation. A
    cancelled relay link would then reconnect instead of stopping.
    """
    tasks = [asyncio.create_task(part) for part in parts]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        next(task for task in tasks if task in done).result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
