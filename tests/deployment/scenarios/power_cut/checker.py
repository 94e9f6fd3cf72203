"""Compares what the host has recorded with what the guest holds after the last power cut. Pure.

The rule: every acknowledged message is delivered once and in order, and every request gets one response. Only a cut
with the default settings excuses anything, and only for messages that had not ended when both Redis servers were last
known to be synced. px syncs before it acknowledges, so nothing is ever excused there.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

REQUESTS, DURABLE, PX, BRIDGE = FLOWS = ("requests", "durable", "px", "bridge")
FINISHED_BY = {REQUESTS: "ended", DURABLE: "ended", PX: "acknowledged", BRIDGE: "delivered"}

UNDELIVERED, UNANSWERED = "acknowledged, but not delivered", "neither a response nor an error"
"""The violations that waiting can still resolve."""

MISSED_MAX = 10_000


class Event(NamedTuple):
    """`sent`, `acknowledged`, `delivered` or `ended` for a message, or `syncing` or `synced`."""

    kind: str
    flow: str = ""
    number: int = 0
    error: str = ""


@dataclass
class Boot:
    """The events from one start to its power cut. `strict`: all servers sync before they acknowledge."""

    strict: bool
    events: list[Event] = field(default_factory=list)

    def numbers(self, kind: str, flow: str) -> list[int]:
        return [event.number for event in self.events if event.kind == kind and event.flow == flow]

    def possibly_sent(self, flow: str) -> set[int]:
        """The host may have missed the last lines, so the numbers after the last known one count too."""
        sent = self.numbers("sent", flow)
        return set(range(min(sent), max(sent) + MISSED_MAX))

    def in_flight(self, flow: str) -> set[int]:
        return set(self.numbers("sent", flow)) - set(self.numbers(FINISHED_BY[flow], flow))

    def safe(self, flow: str) -> int:
        """Return how many of the first events must survive the cut."""
        if self.strict or flow == PX:
            return len(self.events)
        began = safe = 0
        for position, event in enumerate(self.events):
            if event.kind == "syncing":
                began = position
            elif event.kind == "synced":
                safe = began
        return 0 if flow == BRIDGE else safe  # by default, NATS syncs only every two minutes


@dataclass
class Result:
    """`violations` has the numbers of the messages for each flow and rule; `excused` counts them."""

    violations: dict[str, list[int]] = field(default_factory=dict)
    excused: Counter[str] = field(default_factory=Counter)

    @property
    def settled(self) -> bool:
        return not any(name.endswith((UNDELIVERED, UNANSWERED)) for name in self.violations)


def check(boots: Sequence[Boot], stored: Mapping[str, Mapping[str, list]]) -> Result:
    """`stored` has for each flow the numbers that were `delivered`, and how they `ended` or what the `source` holds."""
    result = Result()
    for flow in FLOWS:
        _FlowCheck(flow, boots, result).run(**stored[flow])
    return result


def _repeated(numbers: Iterable[int]) -> set[int]:
    return {number for number, count in Counter(numbers).items() if count > 1}


def _late(numbers: Iterable[int]) -> set[int]:
    newest, late = 0, set()
    for number in dict.fromkeys(numbers):
        if number < newest:
            late.add(number)
        newest = max(newest, number)
    return late


class _FlowCheck:
    def __init__(self, flow: str, boots: Sequence[Boot], result: Result) -> None:
        self._flow, self._result = flow, result
        self._seen: defaultdict[str, list[int]] = defaultdict(list)
        self._safe: defaultdict[str, set[int]] = defaultdict(set)
        self._sent: set[int] = set()
        self._errors: set[int] = set()
        self._exposed: set[int] = set()
        """The messages that were unfinished in the last moments before a cut with the default settings."""
        for boot in boots:
            safe = boot.safe(flow)
            for position, event in enumerate(boot.events):
                if event.flow == flow:
                    self._seen[event.kind].append(event.number)
                    if position < safe:
                        self._safe[event.kind].add(event.number)
                    if event.error:
                        self._errors.add(event.number)
            self._sent |= (sent := boot.possibly_sent(flow))
            if not boot.strict and flow != PX:
                self._exposed |= sent - self._safe[FINISHED_BY[flow]]

    def run(self, delivered: list[int], ended: Sequence[tuple[int, str]] = (), source: Sequence[int] = ()) -> None:
        self._judge("never sent", set(delivered) - self._sent)
        self._check_kept("delivered", delivered)
        acknowledged = set(self._seen["acknowledged"])
        if self._flow == PX:
            self._judge(UNDELIVERED, acknowledged - set(delivered))
        elif self._flow == BRIDGE:
            self._judge("lost by the source", acknowledged - set(source), self._exposed)
            self._judge(UNDELIVERED, set(source) - set(delivered))
            self._judge("stored twice", _repeated(delivered))
        else:
            self._check_kept("ended", [number for number, _ in ended])
            self._judge("error", self._errors | {number for number, error in ended if error}, self._exposed)
            unanswered = acknowledged - {number for number, _ in ended}
            self._judge(UNANSWERED, unanswered, acknowledged - self._safe["acknowledged"])
            responses = {number for number, error in ended if not error}
            self._judge("a response without a delivery", responses - set(delivered), self._exposed)
        self._judge("out of order", _late(delivered), self._exposed if self._flow != BRIDGE else ())

    def _check_kept(self, kind: str, kept: Sequence[int]) -> None:
        seen = self._seen[kind]
        self._judge(f"{kind}, then lost", set(seen) - set(kept), set(seen) - self._safe[kind])
        self._judge(f"{kind} twice", _repeated(seen) | _repeated(kept), self._exposed)

    def _judge(self, rule: str, numbers: set[int], excusable: Iterable[int] = ()) -> None:
        name = f"{self._flow}: {rule}"
        if excused := numbers.intersection(excusable):
            self._result.excused[name] = len(excused)
        if violations := numbers - excused:
            self._result.violations[name] = sorted(violations)
