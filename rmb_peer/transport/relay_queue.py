"""Per-relay state of the relay pool: queued envelopes, in-flight envelopes and health."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from heapq import merge

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.transport.health import Health, State
from rmb_peer.transport.outgoing_envelope import OutgoingEnvelope
from rmb_peer.transport.relay_link import RelayLink


class RelayQueue:
    """A gateway's queue of envelopes to send through one relay, and that relay's health.

    Attributes:
        link: the connection.
        bit: this relay's bit in `OutgoingEnvelope.places`, the bitmask of the relays on which an envelope is queued or
            in flight.
        health: the relay's health tracker.
        queue: envelopes waiting to be sent, sorted by sequence number.
        offered: in-flight envelopes with their send times, oldest first.
        full_since_s: when the head of the queue was first blocked by a full send window.
        is_leaving: whether the relay is about to be dropped.
        paused: the destinations that the relay defers on this connection until they are resumed.
    """

    __slots__ = ("_names", "bit", "full_since_s", "health", "is_leaving", "link", "offered", "paused", "queue")

    def __init__(self, link: RelayLink, bit: int) -> None:
        self.link = link
        self.bit = bit
        self.health = Health()
        self.queue: deque[OutgoingEnvelope] = deque()
        self.offered: dict[int, tuple[OutgoingEnvelope, float]] = {}
        self.full_since_s: float | None = None
        self.is_leaving = False
        self.paused: set[str] = set()
        self._names = _names(link.url)

    def set_aliases(self, aliases: Iterable[str]) -> None:
        """Set the other names under which a twin's record may list this relay."""
        self._names = _names(self.link.url).union(aliases)

    def serves(self, relays: frozenset[str]) -> bool:
        """Return whether this relay is among `relays`, the relay names in a destination twin's registry record.

        If so, it can deliver to that twin without forwarding to another relay. See spec rmb 6.4 and 10.8.
        """
        return not self._names.isdisjoint(relays)

    def state(self, now_s: float) -> State:
        """Return the relay's health state. A disconnected or leaving relay is unhealthy."""
        return self.health.state(now_s) if self.link.connected and not self.is_leaving else State.SICK

    def takes(self, now_s: float) -> bool:
        """Return whether this relay can take over envelopes from a failing relay.

        It can if it is not unhealthy, and is below its limit of sent but unacknowledged data.
        """
        return self.state(now_s) is not State.SICK and self.link.has_room

    def append(self, parcel: OutgoingEnvelope) -> None:
        """Queue an envelope that is newer than all queued ones, and wake the writer."""
        parcel.places |= self.bit
        if not self.queue:  # otherwise the writer is awake already, or waits for the relay
            self.link.wake()
        self.queue.append(parcel)

    def add(self, parcels: Sequence[OutgoingEnvelope]) -> None:
        """Merge envelopes into this relay's send queue by sequence number, and wake the writer.

        `parcels` must be sorted by sequence number.
        """
        for parcel in parcels:
            parcel.places |= self.bit
        if self.queue and parcels and self.queue[-1].number > parcels[0].number:
            self.queue = deque(merge(self.queue, parcels, key=lambda parcel: parcel.number))
        else:
            self.queue.extend(parcels)
        self.link.wake()

    def in_flight_to(self, destination: str) -> Iterator[OutgoingEnvelope]:
        """Yield the envelopes in flight to `destination` that the relay may defer."""
        return (item for item, _ in self.offered.values() if item.destination == destination and not item.is_fail_fast)

    def resume_for(self, parcel: OutgoingEnvelope) -> None:
        """Resume the destination of an envelope that is about to be sent, unless one in flight could then overtake."""
        destination = parcel.destination
        if destination in self.paused and not parcel.is_fail_fast and not any(self.in_flight_to(destination)):
            self.paused.remove(destination)
            self.link.resume(destination)

    def full_s(self, now_s: float) -> float:
        """Return for how many seconds sending has been blocked by the limit on unacknowledged data.

        Return 0 if the queue is empty, or if its first envelope fits within that limit.
        """
        if not self.queue or self.link.fits(len(self.queue[0].data)):
            self.full_since_s = None
        elif self.full_since_s is None:
            self.full_since_s = now_s
        return 0.0 if self.full_since_s is None else now_s - self.full_since_s


def _names(url: str) -> frozenset[str]:
    """Return the names under which a twin's registry record may list the relay at `url`.

    These are `host:port` and the bare host. tfchain uses the bare host (spec rmb 7.2).
    """
    try:
        name = relay_of_url(url)
    except BadRequest:
        return frozenset()
    return frozenset({name, name if name.endswith("]") else name.rpartition(":")[0] or name})
