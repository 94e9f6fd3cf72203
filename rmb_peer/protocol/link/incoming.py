"""The receiving direction of a link: what came, what has ended, and which acknowledgements are due. Pure."""

from rmb_peer.protocol.link.outcomes import FIRST_WINDOW, LinkBroken, LinkOutcome, OutcomeCode, Run, Window
from rmb_peer.protocol.link.pacing import Pacing

_SAFE = OutcomeCode.SAFE
_REFUSED = OutcomeCode.REFUSED


class Incoming:
    """Envelopes that the other side sent on this connection."""

    def __init__(self, window: Window, *, answers: bool = True) -> None:
        """Accept this much that has not ended; the other side may use `FIRST_WINDOW` in any case.

        Args:
            window: this much.
            answers: see `Pacing`.
        """
        self._window = window
        self._pacing = Pacing(window.messages, window.size_bytes, answers=answers)
        self._fresh_bytes = 0
        """Bytes of envelopes that have ended and are not acknowledged yet."""
        self._urgent = False
        """Whether a refusal is not acknowledged yet: it leaves at once, because its sender has to act."""
        self._last = 0
        self._unended: dict[int, int] = {}  # in the order of their numbers
        self._unended_bytes = 0
        self._fresh: dict[int, LinkOutcome] = {}
        """Outcomes that are not acknowledged yet."""

    @property
    def unended(self) -> int:
        """Envelopes that came and have not ended."""
        return len(self._unended)

    @property
    def something_to_say(self) -> bool:
        """Whether `take_endings` would tell anything new."""
        return bool(self._fresh)

    def wait_s(self, now_s: float) -> float | None:
        """How long what there is to say may wait for an envelope that takes it along; `None` when there is nothing."""
        fresh = len(self._fresh)
        if not fresh:
            return None
        if self._urgent:
            return 0.0
        return self._pacing.wait_s(now_s, fresh, fresh + len(self._unended), self._fresh_bytes + self._unended_bytes)

    def arrived(self, first: int, sizes: list[int]) -> None:
        """A run of envelopes came.

        Raises:
            LinkBroken: numbers are missing or repeated, or the window is exceeded.
        """
        if not sizes:
            return
        if first != self._last + 1:
            raise LinkBroken(f"envelope {first} after {self._last}")
        run_bytes = sum(sizes)
        window = self._window
        if (
            len(self._unended) + len(sizes) > window.messages or self._unended_bytes + run_bytes > window.size_bytes
        ) and not self._fit_one_by_one(sizes):
            raise LinkBroken(f"more than the window of {window.messages} is on its way")
        for size_bytes in sizes:
            self._last += 1
            self._unended[self._last] = size_bytes
        self._unended_bytes += run_bytes

    def settle(self, number: int, outcome: LinkOutcome) -> None:
        """An envelope has ended; in any order, each once."""
        size_bytes = self._unended.pop(number)
        self._unended_bytes -= size_bytes
        self._fresh_bytes += size_bytes
        self._fresh[number] = outcome
        if outcome.ending is _REFUSED:
            self._urgent = True

    def take_endings(self, runs_max: int) -> tuple[int, list[Run]]:
        """What is to be said now: the cumulative number, and runs for what it does not tell.

        Args:
            runs_max: runs in one frame; the rest is said next time, and the cumulative number stays below it.
        """
        fresh = self._fresh
        numbers = sorted(fresh) if len(fresh) > 1 else [*fresh]
        reach = next(iter(self._unended)) - 1 if self._unended else self._last
        runs: list[Run] = []
        run: Run | None = None
        after = said = 0
        for number in numbers:
            outcome = fresh[number]
            if outcome.ending is not _SAFE or number > reach:
                if run is not None and number == after and (outcome is run.outcome or outcome == run.outcome):
                    run.more += 1
                elif len(runs) == runs_max:
                    reach = min(reach, number - 1)
                    break
                else:
                    run = Run(number, 0, outcome)
                    runs.append(run)
                after = number + 1
            said += 1
        if said == len(numbers):
            fresh.clear()
            self._fresh_bytes = 0
            self._urgent = False
            self._pacing.said()
        else:  # the caller asks again at once
            for number in numbers[:said]:
                del fresh[number]
        return reach, runs

    def _fit_one_by_one(self, sizes: list[int]) -> bool:
        """The last one of a run may be larger than the window, and the first window counts in any case."""
        messages, held_bytes = len(self._unended), self._unended_bytes
        for size_bytes in sizes:
            held = messages, held_bytes, size_bytes
            if not (self._window.has_room(*held) or FIRST_WINDOW.has_room(*held)):
                return False
            messages += 1
            held_bytes += size_bytes
        return True
