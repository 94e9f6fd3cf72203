"""One process's side of a link to another relay process, over a channel that may lose frames. No I/O, no clock.

Each side has an *epoch*, which it raises to end the link. Every frame names both epochs, and counts only if they are
the current ones. A link is up once a frame has shown that the other side knows this side's epoch. So nothing is sent to
a process that does not respond.

Nothing is sent twice. A gap or silence ends the link, and all items without an outcome end as `LOST`. The other side
has then processed a prefix of them. Time is counted in ticks, so a process that was paused first reads what has
arrived.
"""

from collections.abc import Callable, Iterator

from relay.delivery.passing_frames import LOST, Frame, Notice, Outcome, Passed

TICK_S = 0.25

KEEPALIVE_TICKS = 3
"""Ticks after which a side that owes outcomes sends an empty frame. Most outcomes come sooner, at no such cost."""

SILENCE_TICKS = 7
"""Ticks without a frame after which a side that waits for outcomes ends the link."""

HELLO_TICKS = 4
"""Ticks between attempts to bring a link up."""

ITEMS_MAX = 4096
"""Number of items without an outcome at which a link takes no more envelopes."""

Ended = Callable[[Outcome], None]


class PeerLink:
    """The state of one link.

    Attributes:
        up: whether items can be sent.
        generation: how often the link has ended; what was learned or received before that no longer counts.
        bytes_max: the limit on the size of the envelopes without an outcome.
        urgent: whether `take_frame` has more than outcomes, which may wait for a frame that is sent anyway.
    """

    def __init__(self, process: str, epochs: Iterator[int], bytes_max: int, wake: Callable[["PeerLink"], None]) -> None:
        """Create a link that is down.

        Args:
            process: this side's name.
            epochs: increasing numbers above 0, shared by all links of the process, so that none is used twice.
            bytes_max: see the attribute.
            wake: called when there is a frame to take.
        """
        self.up = False
        self.generation = 0
        self.bytes_max = bytes_max
        self.urgent = False
        self._process = process
        self._wake = wake
        self._epochs = epochs
        self._epoch = next(epochs)
        self._peer_epoch = 0
        self._items: list[Passed | str] = []
        self._outcomes: list[tuple[int, Outcome]] = []
        self._open: dict[int, tuple[int, Ended]] = {}
        """For each sent item without an outcome: its size, and the callback for the outcome."""
        self._open_bytes = 0
        self._items_sent = self._items_received = self._sent = self._received = self._owed = 0
        self._silent_ticks = 0
        self._idle_ticks = HELLO_TICKS

    @property
    def owes(self) -> bool:
        """Whether the other side still waits for outcomes."""
        return bool(self._owed or self._outcomes)

    def has_room(self, size: int) -> bool:
        """Return whether an envelope of this size can be sent now."""
        return self.up and len(self._open) < ITEMS_MAX and self._open_bytes + size <= self.bytes_max

    def put(self, item: Passed | Notice, ended: Ended) -> None:
        """Queue an item on a link that is up. `ended` is called once, later."""
        size = len(item.data) + len(item.owner.session or "") if isinstance(item, Passed) else 0
        if not self._open:
            self._silent_ticks = 0
        self._open[self._items_sent] = size, ended
        self._open_bytes += size
        self._items_sent += 1
        self._items.append(item if isinstance(item, Passed) else item.text)
        self._send_now()

    def settle(self, generation: int, number: int, outcome: Outcome) -> None:
        """Queue the outcome of an item that was received in `generation`."""
        if generation == self.generation:
            self._owed -= 1
            self._outcomes.append((number, outcome))
            self._wake(self)

    def take_frame(self) -> Frame | None:
        """Return the frame to publish, if any."""
        if not (self.urgent or self._outcomes):
            return None
        frame = Frame(self._process, self._epoch, self._peer_epoch, self.up, self._sent, self._items, self._outcomes)
        self._sent += len(self._items) + len(self._outcomes)
        self._items = []
        self._outcomes = []
        self.urgent = False
        self._idle_ticks = 0
        return frame

    def received(self, frame: Frame) -> list[tuple[int, Passed | str]]:
        """Process a frame, and return its items with their numbers. Each needs one call of `settle`."""
        if frame.epoch < self._peer_epoch:
            return []
        if frame.epoch > self._peer_epoch:
            self._peer_epoch = frame.epoch
            self._clear()
        if frame.peer_epoch != self._epoch:
            self._send_now()
            return []
        if frame.before != self._received:
            self.end()
            return []
        self.up = True
        self._silent_ticks = 0
        if not frame.up:
            self._send_now()
        first = self._items_received
        self._received += len(frame.items) + len(frame.outcomes)
        self._items_received += len(frame.items)
        if not self._owed:
            self._idle_ticks = 0
        self._owed += len(frame.items)
        for number, outcome in frame.outcomes:
            if (found := self._open.pop(number, None)) is not None:
                self._open_bytes -= found[0]
                found[1](outcome)
        return list(enumerate(frame.items, first))

    def tick(self) -> None:
        """Let `TICK_S` pass."""
        self._idle_ticks += 1
        self._silent_ticks += 1
        if self._open and self._silent_ticks >= SILENCE_TICKS:
            self.end()
        elif self._idle_ticks >= (KEEPALIVE_TICKS if self.up else HELLO_TICKS) and (self._owed or not self.up):
            self._send_now()

    def end(self) -> None:
        """End the link, and tell the other side. It comes up again if that responds."""
        self._epoch = next(self._epochs)
        self._clear()
        self._send_now()

    def _send_now(self) -> None:
        self.urgent = True
        self._wake(self)

    def _clear(self) -> None:
        lost, self._open, self._items, self._outcomes = self._open, {}, [], []
        self.generation += self.up
        self.up = False
        self._items_sent = self._items_received = self._sent = self._received = self._owed = self._open_bytes = 0
        for _, ended in lost.values():
            ended(Outcome(LOST))
