"""Chooses for each envelope of one sender between a link to another process and this process's routing. No I/O.

A *lane* holds the envelopes of one sender for one destination, and keeps their order by four rules:

1. It starts to pass envelopes only after a read of the presence entry that began when all that it had routed here was
   stored. Each envelope carries the entry's count of appends, so the other process first delivers what is in the
   mailbox.
2. It changes its way only while none of its envelopes is on a link. Newer envelopes wait meanwhile.
3. Envelopes that come back from a link are routed again, in order, before the newer ones.
4. If the other process has stored an envelope while the destination moved here, the mailbox is read before anything
   bypasses it.
"""

from collections.abc import Callable
from functools import partial
from typing import Generic, Literal, NamedTuple, Protocol, TypeVar

from relay.delivery.passing_frames import LOST, RETURNED, SAFE, Outcome, Passed
from relay.delivery.passing_link import PeerLink
from relay.mailboxes.base import Place
from rmb_peer.protocol.address import Address
from rmb_peer.runtime.lru import Lru

ENVELOPE_BYTES_MAX = 64 * 1024
"""Size from which an envelope goes through the mailbox, so that it does not fill a link."""

SESSION_CHARS_MAX = 256
"""Length of a session id above which envelopes go through the mailbox. This bounds the memory of idle lanes."""

OPEN_MAX = 512
"""Maximum number of envelopes that one lane has on a link, so that others find space there."""

RETRY_S = 0.25
"""Seconds for which a lane that cannot pass envelopes routes them here, before it reads the presence entry again."""

Fallback = Literal["link_lost", "no_link", "returned", "full", "large"]
"""Why an envelope for a session of another process was not passed to it."""

Item = TypeVar("Item")
Taken = TypeVar("Taken", contravariant=True)


class Sender(Protocol[Taken]):
    """What lanes need from the router of their sender. An item is an envelope in the router's own form."""

    def stays(self, destination: Address) -> bool:
        """Return whether an envelope must be routed here now, as when the destination is connected here."""

    def route(self, item: Taken) -> None:
        """Route an envelope in this process."""

    def pack(self, item: Taken, place: Place) -> Passed:
        """Return an envelope in the form in which it is passed to `place`."""

    def ended(self, item: Taken, outcome: Outcome) -> None:
        """Report the outcome of a passed envelope to the sender."""


class Process(Protocol):
    """What lanes need from their process.

    Attributes:
        lanes: the lanes of all senders, by the sender's number and the destination. Dropping an idle one costs a read.
    """

    lanes: "Lru[tuple[int, Address], Lane]"

    def now_s(self) -> float:
        """Return the monotonic time."""

    def locate(self, owner: Address, then: Callable[[Place | None], None]) -> None:
        """Wait for the appends to the owner's mailbox that are in flight, read its presence entry, and call `then`.

        The result is `None` if the owner is on no other process, or if finding out takes too long.
        """

    def link_to(self, process: str, twin: int) -> PeerLink | None:
        """Return a link to a process that is up, if any. On a cluster, prefer the one on the shard of `twin`."""

    def reread(self, owner: Address) -> None:
        """Make the owner's session read its mailbox, if it is connected here."""

    def fell_back(self, reason: Fallback) -> None:
        """Count an envelope that was not passed."""


class _Way(NamedTuple):
    place: Place
    link: PeerLink
    generation: int


class Lane:
    """What a sender knows about one destination.

    Attributes:
        way: where and by which link envelopes are passed; `None` while they are routed here.
        retry_s: the time from which the presence entry may be read again.
        reason: why there is no way, if the destination is on another process.
        declined: the process and registration that last returned an envelope.
    """

    __slots__ = ("declined", "reason", "retry_s", "way")

    def __init__(self) -> None:
        self.way: _Way | None = None
        self.retry_s = 0.0
        self.reason: Fallback | None = None
        self.declined: tuple[str, int] | None = None


class _Traffic(Generic[Item]):
    """The unfinished envelopes of a lane, each as its serial number, its size and the item."""

    __slots__ = ("back", "held", "lane", "locating", "open", "owner")

    def __init__(self, owner: Address, lane: Lane) -> None:
        self.owner = owner
        self.lane = lane
        self.held: list[tuple[int, int, Item]] = []
        self.back: list[tuple[int, int, Item]] = []
        self.open = 0
        self.locating = False


class Lanes(Generic[Item]):
    """The lanes of one sender's connection.

    Attributes:
        busy: the lanes that have unfinished envelopes.
        held: the number of envelopes that wait in them.
    """

    def __init__(self, number: int, sender: Sender[Item], process: Process) -> None:
        """Create the lanes of a connection; `number` is unique in the process."""
        self.busy: dict[Address, _Traffic[Item]] = {}
        self.held = 0
        self._number = number
        self._sender = sender
        self._process = process
        self._serial = 0
        self._twin = 0

    def take(self, source_twin: int, owner: Address, size: int, item: Item) -> None:
        """Pass or route an envelope of `size` bytes for `owner`, now or when the older ones allow it."""
        traffic = self.busy.get(owner)
        if traffic is None:
            lanes = self._process.lanes
            key = (self._number, owner)
            if self._sender.stays(owner) or len(owner.session or "") > SESSION_CHARS_MAX:
                lanes.drop(key)
                self._sender.route(item)
                return
            if (lane := lanes.get(key)) is None:
                lanes.put(key, lane := Lane())
            traffic = self.busy[owner] = _Traffic(owner, lane)
        self._twin = source_twin
        self._serial += 1
        self.held += 1
        traffic.held.append((self._serial, size, item))
        self._advance(traffic)

    def _advance(self, traffic: _Traffic[Item]) -> None:
        lane = traffic.lane
        held = traffic.held
        while held and not traffic.locating:
            _, size, item = first = held[0]
            if lane.way is not None and lane.way.generation != lane.way.link.generation:
                lane.way = None
            way = lane.way
            stays = self._sender.stays(traffic.owner)
            fits = not stays and size < ENVELOPE_BYTES_MAX
            if way is not None and fits and traffic.open < OPEN_MAX and way.link.has_room(size):
                traffic.open += 1
                way.link.put(self._sender.pack(item, way.place), partial(self._on_ended, traffic, way, first))
            elif traffic.open:
                return
            elif way is None and fits and self._process.now_s() >= lane.retry_s:
                traffic.locating = True
                self._process.locate(traffic.owner, partial(self._on_located, traffic))
                return
            else:
                if way is not None:
                    self._stop(lane, None if stays else "full" if fits else "large", RETRY_S)
                if lane.reason is not None and not stays:
                    self._process.fell_back(lane.reason)
                self._sender.route(item)
            del held[0]
            self.held -= 1
        if not (held or traffic.open):
            del self.busy[traffic.owner]

    def _stop(self, lane: Lane, reason: Fallback | None, for_s: float) -> None:
        lane.way = None
        lane.reason = reason
        lane.retry_s = self._process.now_s() + for_s

    def _on_located(self, traffic: _Traffic[Item], place: Place | None) -> None:
        lane = traffic.lane
        traffic.locating = False
        if place is None:
            self._stop(lane, None, RETRY_S)
        elif lane.declined == (place.process, place.registration):
            self._stop(lane, "returned", RETRY_S)
        elif (link := self._process.link_to(place.process, _one_of(self._twin, traffic.owner.twin))) is None:
            self._stop(lane, "no_link", RETRY_S)
        else:
            lane.way = _Way(place, link, link.generation)
        self._advance(traffic)

    def _on_ended(self, traffic: _Traffic[Item], way: _Way, sent: tuple[int, int, Item], outcome: Outcome) -> None:
        traffic.open -= 1
        if outcome.code == LOST:
            traffic.back.append(sent)
            self._stop(traffic.lane, "link_lost", RETRY_S)
        elif outcome.code == RETURNED:
            traffic.back.append(sent)
            traffic.lane.declined = way.place.process, way.place.registration
            self._stop(traffic.lane, "returned", 0.0)
        else:
            if outcome.code == SAFE:
                self._process.reread(traffic.owner)
            self._sender.ended(sent[2], outcome)
        if traffic.back and not traffic.open:
            traffic.held[:0] = sorted(traffic.back, key=lambda each: each[0])
            self.held += len(traffic.back)
            traffic.back.clear()
        self._advance(traffic)


def _one_of(one: int, other: int) -> int:
    """Choose the twin whose shard carries a pair's envelopes, so that no third shard can delay them.

    The choice is the same in both directions, so that outcomes share frames with responses. It uses multiplicative
    hashing, because the sums of neighbouring twin ids follow patterns.
    """
    return sorted((one, other))[(one + other) * 0x9E3779B1 >> 31 & 1]
