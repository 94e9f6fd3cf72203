"""The receive side of an rmb.2 link: sequence checks, window enforcement and pending acknowledgements. No I/O."""

from rmb_peer.protocol.link.outcomes import FIRST_WINDOW, LinkBroken, LinkOutcome, OutcomeCode, Run, Window
from rmb_peer.protocol.link.pacing import AckTimer

_SAFE = OutcomeCode.SAFE
_REFUSED = OutcomeCode.REFUSED


class LinkReceiver:
    """The receiving side of one rmb.2 connection: it tracks the envelopes being processed, and the unsent
    acknowledgements and rejections.
    """

    def __init__(self, window: Window, *, answers: bool = True) -> None:
        """Create the receive state of a new connection.

        Args:
            window: the flow control limit on received envelopes that are still being processed. The peer may always
                send as much as the protocol's initial limit (`FIRST_WINDOW`), even if that is larger.
            answers: whether the link carries envelopes in both directions, so that acknowledgements can be piggybacked
                on them.
        """
        self.something_to_say = False
        """Whether any acknowledgements or rejections are waiting to be sent."""
        self._all_safe = True
        """Whether all of those are SAFE, so that a cumulative acknowledgement can cover them."""
        self._window = window
        self._pacing = AckTimer(window.messages, window.size_bytes, answers=answers)
        self._unheard_bytes = 0
        """Total size of the envelopes that the peer still counts as in flight."""
        self._urgent = False
        """Whether a rejection is pending. Rejections are sent without delay, because the sender must act."""
        self._last = 0
        self._unended: dict[int, int] = {}  # in sequence order
        self._unended_bytes = 0
        self._unreported: dict[int, LinkOutcome] = {}
        """The unsent acknowledgements and rejections, by the received envelope's sequence number."""

    @property
    def unended(self) -> int:
        """The number of received envelopes that have not been acknowledged or rejected yet."""
        return len(self._unended)

    def wait_s(self, now_s: float) -> float | None:
        """Return the seconds that unsent acknowledgements may still wait to share a frame with an envelope.

        Return 0 if a rejection is waiting to be sent. Return `None` if no acknowledgement or rejection is waiting.
        """
        unreported = len(self._unreported)
        if not unreported:
            return None
        if self._urgent:
            return 0.0
        return self._pacing.wait_s(now_s, unreported, unreported + len(self._unended), self._unheard_bytes)

    def arrived(self, first: int, sizes: list[int]) -> None:
        """Record that consecutive envelopes have arrived and await acknowledgement. `first` is the first sequence
        number, and `sizes` has each envelope's bytes.

        Raises:
            LinkBroken: a sequence number is missing or repeated, or the peer exceeded our limit on unacknowledged
                envelopes.
        """
        if not sizes:
            return
        if first != self._last + 1:
            raise LinkBroken(f"out of sequence: envelope {first} after {self._last}")
        run_bytes = sum(sizes)
        window = self._window
        if (
            len(self._unended) + len(sizes) > window.messages or self._unended_bytes + run_bytes > window.size_bytes
        ) and not self._fit_one_by_one(sizes):
            raise LinkBroken(f"exceeded the window of {window.messages} messages and {window.size_bytes} bytes")
        self._unended.update(enumerate(sizes, first))
        self._last += len(sizes)
        self._unheard_bytes += run_bytes
        self._unended_bytes += run_bytes

    def settle(self, number: int, outcome: LinkOutcome) -> None:
        """Queue the acknowledgement or rejection of a received envelope. Call once per envelope, in any order."""
        self._unended_bytes -= self._unended.pop(number)
        self._unreported[number] = outcome
        self.something_to_say = True
        if outcome.ending is not _SAFE:
            self._all_safe = False
            if outcome.ending is _REFUSED:
                self._urgent = True

    def take_endings(self, runs_max: int) -> tuple[int, list[Run]]:
        """Remove and return the unsent acknowledgements and rejections of received envelopes, for sending in one frame.

        Args:
            runs_max: maximum number of ranges to return. What does not fit stays queued, and is not covered by the
                cumulative acknowledgement.

        Returns:
            a cumulative acknowledgement and a list of ranges. The cumulative acknowledgement is a sequence number:
            envelopes up to it are safely stored (SAFE) by default. The ranges give the exceptions, and the results for
            envelopes beyond that number. Each range is one result for consecutive envelopes.
        """
        unreported = self._unreported
        reach = next(iter(self._unended)) - 1 if self._unended else self._last
        runs: list[Run] = []
        if self._unended or not self._all_safe:
            run: Run | None = None
            after = 0
            for number in sorted(unreported):
                outcome = unreported[number]
                if outcome.ending is _SAFE and number <= reach:
                    continue
                if run is not None and number == after and (outcome is run.outcome or outcome == run.outcome):
                    run.more += 1
                elif len(runs) < runs_max:
                    runs.append(run := Run(number, 0, outcome))
                else:
                    self._keep_from(number)
                    return min(reach, number - 1), runs
                after = number + 1
        unreported.clear()
        self._unheard_bytes = self._unended_bytes
        self.something_to_say = False
        self._urgent = False
        self._all_safe = True
        self._pacing.said()
        return reach, runs

    def _keep_from(self, first: int) -> None:
        """Keep the outcomes from sequence number `first` on for another frame, which is due immediately."""
        self._unreported = {number: outcome for number, outcome in self._unreported.items() if number >= first}
        self._urgent = True

    def _fit_one_by_one(self, sizes: list[int]) -> bool:
        """Return whether newly received envelopes of these sizes, added in turn, stay within the flow control limit.

        Each must fit either our announced receive window or the default one (`FIRST_WINDOW`). An envelope may have any
        size if no other is being processed.
        """
        messages = len(self._unended)
        held_bytes = self._unended_bytes
        for size_bytes in sizes:
            held = messages, held_bytes, size_bytes
            if not (self._window.has_room(*held) or FIRST_WINDOW.has_room(*held)):
                return False
            messages += 1
            held_bytes += size_bytes
        return True
