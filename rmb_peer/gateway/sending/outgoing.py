"""The state of one local request or response on the outbound path."""

from collections.abc import Sequence
from dataclasses import dataclass

from rmb_peer.endpoint.drafts import SharedPayload
from rmb_peer.gateway.sending.envelopes import LargeDat
from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.plain_message import PlainMessage
from rmb_peer.queues.base import PendingRequest, TakenItem
from rmb_peer.queues.codec.messages import OutgoingRequest
from rmb_peer.queues.records.journal import Journal, named


@dataclass(slots=True, eq=False)
class Outgoing:
    """A local program's request or response, taken from Redis and ready to send.

    A request's `envelope` is copied unless it has only one destination, whose twin id was known from the start.
    """

    taken: TakenItem
    request: OutgoingRequest | None
    envelope: PlainMessage
    large: LargeDat | None = None
    """A large payload, which is kept here instead of in `envelope`; `None` if the payload is small."""
    waiting: PendingRequest | None = None
    """For a request, the record that tracks which destinations still have to respond; `None` for a response."""
    indices: Sequence[int] = (0,)
    """For a request, the indices of the destinations in `dst` to send it to; `(0,)` for a response."""
    explains: bool = False
    """Whether this is an error message that tells the remote caller why a service's response could not be sent."""
    shared: SharedPayload | None = None
    """For a request to several twins, a cache of the encrypted payload, so that it is encrypted only once."""
    postponed: set[int] | None = None
    """The indices of the copies that a relay makes wait, which then stop counting against the in-flight limit."""
    name: str | None = None
    """The site name to which this part of a request goes; `None` for the part that goes to twin ids."""
    first_index: int = 0
    """The number of destinations in the earlier parts of the same request."""
    is_part: bool = False
    """Whether the request was split, so that others share its `envelope` and its outbox entry."""
    problem: RmbError | None = None
    """For a request to a group or a site name, why that has no twin to send it to."""

    @property
    def uid(self) -> str:
        """The correlation id. The parts of a request share `envelope`, but each has its own id."""
        return self.envelope.uid if self.waiting is None else self.waiting.uid

    def address_to(self, twin: int) -> PendingRequest:
        """Set the twin id of a request to a site name, and return its changed record."""
        assert self.waiting is not None
        self.waiting = self.waiting._replace(destinations=(twin,))
        return self.waiting

    def twin(self, index: int) -> int:
        """Return the twin id of destination number `index`."""
        return self.envelope.destination.twin if self.waiting is None else self.waiting.destinations[index]


def note_taken(journal: Journal, uid: str, taken: TakenItem, request: OutgoingRequest, to: Sequence[int | str]) -> None:
    """Record that a request was dequeued, or recovered from the outbox."""
    step = "taken" if taken.found_since_s is None else "resumed"
    journal.note(uid, step, ref=request.reference, cmd=request.command, dst=named(to), ret=request.reply_to)
