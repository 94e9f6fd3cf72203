"""Envelopes that wait because a relay has deferred their destination (rule 10 in protocol/link/DESIGN.md). No I/O.

They are sent again in order, one batch at a time. The batch doubles while the relay accepts it, and shrinks when the
relay defers it, so little is sent in vain.

A response also waits here if a relay rejects it temporarily, because its caller cannot ask for it again.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from heapq import heapify, heappop, heappush

from rmb_peer.protocol.link.outcomes import LinkOutcome
from rmb_peer.transport.outgoing_envelope import OutgoingEnvelope

POSTPONED_MAX = 32_768
POSTPONED_BYTES_MAX = 64 * 1024 * 1024
"""Limits on the waiting envelopes that no longer count against their owners' limits on messages in flight.

Beyond them a request still waits, and slows its owner. A response is returned to its owner as rejected
temporarily, because a remote caller must not slow it. A gateway then leaves the response in Redis.
"""

RATE_MIN = 50
RATE_PERIOD_S = 15.0
"""Requests beyond those limits fail if their destination took fewer envelopes per second in the last period.

A relay slows a sender that cannot wait down to this rate, so a burst that would succeed there does not fail here.
"""

LIMITS_TEXT = f"{POSTPONED_MAX:,} messages or {POSTPONED_BYTES_MAX // 2**20} MiB"

BATCH_FIRST = 256
BATCH_MAX = 2048
"""Envelopes per batch. The maximum is half of a relay's window."""

BATCH_ENTRY_BYTES = 8192
"""A batch ends early once it has this many bytes for each envelope that it may hold."""

RESENT_BYTES_PER_S = 2 * 1024 * 1024
"""The rate at which a large envelope is offered again and again."""


@dataclass(slots=True)
class _Backlog:
    """What waits for one destination.

    Attributes:
        why: the relay's latest deferral.
        rated_at_s: when the current period began; `taken` counts the envelopes that were sent and ended in it.
        is_overloaded: whether the last period was below `RATE_MIN`.
        heap: the waiting envelopes, by sequence number.
        sent: the envelopes that must end or return before the next batch.
        resume_at_s: when the next batch may go; `None` if the current one was not deferred.
        holds_requests: whether the relay has deferred the destination. Otherwise it has only rejected responses.
        size_bytes: the size of its envelopes that count against the limits.
        moved: whether an envelope of the current batch has ended.
    """

    why: LinkOutcome
    rated_at_s: float
    taken: int = 0
    is_overloaded: bool = False
    heap: list[tuple[int, OutgoingEnvelope]] = field(default_factory=list)
    sent: set[OutgoingEnvelope] = field(default_factory=set)
    batch: int = BATCH_FIRST
    resume_at_s: float | None = None
    holds_requests: bool = False
    size_bytes: int = 0
    moved: bool = False


class Deferred:
    """The deferred envelopes of a relay pool.

    Attributes:
        backlogs: by destination.
        responses: the number of waiting responses.
    """

    def __init__(
        self, send: Callable[[list[OutgoingEnvelope]], None], fail: Callable[[OutgoingEnvelope, LinkOutcome], None]
    ) -> None:
        self.backlogs: dict[str, _Backlog] = {}
        self.responses = 0
        self._send = send
        self._fail = fail
        self._held: set[OutgoingEnvelope] = set()
        self._postponed: set[OutgoingEnvelope] = set()
        self._postponed_bytes = 0

    @property
    def _is_full(self) -> bool:
        """Whether the limits on waiting envelopes are reached."""
        return len(self._postponed) >= POSTPONED_MAX or self._postponed_bytes >= POSTPONED_BYTES_MAX

    @property
    def limit_reached(self) -> str | None:
        """The limits in words, while they are reached or requests beyond them still slow their owners."""
        return LIMITS_TEXT if self._is_full or not self._held <= self._postponed else None

    def has_room(self, destination: str) -> bool:
        """Return whether another envelope for a destination is either sent, or can wait within the limits.

        Rejected responses may wait for long. Beyond one batch for each destination, they get only half of the room.
        """
        if (backlog := self.backlogs.get(destination)) is None:
            return True
        is_small = max(len(backlog.heap), backlog.size_bytes // BATCH_ENTRY_BYTES) < BATCH_FIRST
        if backlog.why.deferred or is_small:
            return not self._is_full
        return 2 * len(self._postponed) < POSTPONED_MAX and 2 * self._postponed_bytes < POSTPONED_BYTES_MAX

    def counts(self) -> dict[str, int]:
        """Return the number of waiting envelopes for each destination."""
        return {destination: len(backlog.heap) + len(backlog.sent) for destination, backlog in self.backlogs.items()}

    def defer(
        self, parcel: OutgoingEnvelope, why: LinkOutcome, in_flight: Iterable[OutgoingEnvelope], now_s: float
    ) -> None:
        """Keep an envelope for a later attempt. `in_flight` are that relay's others for the same destination."""
        backlog = self.backlogs.setdefault(parcel.destination, _Backlog(why, now_s))
        if backlog.resume_at_s is None or (why.deferred and not backlog.why.deferred):
            backlog.why = why
            backlog.holds_requests |= why.deferred
            backlog.batch = max(1, backlog.batch // 4)
            backlog.resume_at_s = now_s + why.retry_after_ms / 1000 + len(parcel.data) / RESENT_BYTES_PER_S
            backlog.sent.update(other for other in in_flight if not other.ended)
        self.hold(parcel)

    def must_wait(self, parcel: OutgoingEnvelope) -> bool:
        """Return whether sending this envelope now could overtake a deferred one."""
        backlog = self.backlogs.get(parcel.destination)
        if backlog is None or parcel.is_fail_fast or (parcel.is_request and not backlog.holds_requests):
            return False
        return backlog.resume_at_s is not None or (bool(backlog.heap) and backlog.heap[0][0] <= parcel.number)

    def hold(self, parcel: OutgoingEnvelope) -> None:
        """Add an envelope to the backlog of its destination."""
        backlog = self.backlogs[parcel.destination]
        backlog.sent.discard(parcel)
        if parcel in self._held:  # a copy from a second relay
            return
        if parcel not in self._postponed:
            if self.has_room(parcel.destination):
                self.responses += not parcel.is_request
                backlog.size_bytes += len(parcel.data)
                self._postponed.add(parcel)
                self._postponed_bytes += len(parcel.data)
                parcel.postponed(backlog.why)
            elif backlog.is_overloaded or not parcel.is_request:
                reason = f"{backlog.why.reason}, and {LIMITS_TEXT} already wait at this gateway; try again later"
                self._fail(parcel, replace(backlog.why, reason=reason))
                return
        self._held.add(parcel)
        heappush(backlog.heap, (parcel.number, parcel))

    def ended(self, parcel: OutgoingEnvelope) -> None:
        """Forget an envelope that has its final outcome."""
        self._held.discard(parcel)
        backlog = self.backlogs.get(parcel.destination)
        if parcel in self._postponed:
            self.responses -= not parcel.is_request
            if backlog is not None:
                backlog.size_bytes -= len(parcel.data)
            self._postponed.remove(parcel)
            self._postponed_bytes -= len(parcel.data)
        if backlog is not None and parcel in backlog.sent:
            backlog.sent.remove(parcel)
            backlog.moved = True
            backlog.taken += 1

    def advance(self, destination: str, now_s: float) -> None:
        """Send the next batch to a destination, if it is due."""
        backlog = self.backlogs.get(destination)
        if backlog is None or backlog.sent:
            return
        if backlog.resume_at_s is None:
            backlog.batch = min(2 * backlog.batch, BATCH_MAX)
        elif now_s < backlog.resume_at_s and not (backlog.moved and backlog.why.deferred):
            return
        batch: list[OutgoingEnvelope] = []
        left_bytes = backlog.batch * BATCH_ENTRY_BYTES
        while backlog.heap and len(batch) < backlog.batch and left_bytes > 0:
            _, parcel = heappop(backlog.heap)
            if not parcel.ended:
                self._held.remove(parcel)
                batch.append(parcel)
                left_bytes -= len(parcel.data)
        backlog.sent = set(batch)
        backlog.resume_at_s = None
        backlog.moved = False
        if batch:
            self._send(batch)
        else:
            del self.backlogs[destination]

    def sweep(self, now_s: float, unix_s: float) -> None:
        """Fail the envelopes that have expired, and send the batches that are due."""
        for destination, backlog in tuple(self.backlogs.items()):
            if expired := sorted(item for item in backlog.heap if item[1].expires_at_s <= unix_s):
                backlog.heap = [item for item in backlog.heap if item[1].expires_at_s > unix_s]
                heapify(backlog.heap)
                reason = f"message has expired while it waited: {backlog.why.reason}; send less, or raise `exp`"
                for _, parcel in expired:
                    if not parcel.ended:
                        self._fail(parcel, replace(backlog.why, reason=reason, retry_after_ms=0))
            if (period_s := now_s - backlog.rated_at_s) >= RATE_PERIOD_S:
                backlog.is_overloaded = backlog.taken < RATE_MIN * period_s
                backlog.rated_at_s = now_s
                backlog.taken = 0
                if not backlog.why.deferred:
                    self._return_surplus(destination, backlog)
                self._hold_again(backlog)
            self.advance(destination, now_s)

    def _return_surplus(self, destination: str, backlog: _Backlog) -> None:
        """Return the newest envelopes to their owners, if a receiver has left with more than its part of the room."""
        backlog.heap.sort()
        while len(backlog.heap) > 1 and not self.has_room(destination):
            _, parcel = backlog.heap.pop()
            if not parcel.ended:
                self._fail(parcel, backlog.why)

    def _hold_again(self, backlog: _Backlog) -> None:
        """Apply the limits again to the requests that were beyond them, so that they stop slowing their owners."""
        beyond = sorted(item for item in backlog.heap if item[1] not in self._postponed and not item[1].ended)
        backlog.heap = [item for item in backlog.heap if item[1] in self._postponed]
        heapify(backlog.heap)
        for _, parcel in beyond:
            self._held.discard(parcel)
            self.hold(parcel)
