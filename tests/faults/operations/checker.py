"""Judges what programs and operators saw. Pure, and imports nothing from the product.

Accepted = delivered + failed + waiting. A message fails by an error to its caller or by a dead letter, and only if an
action gives it a cause. It may wait only until its `due_s`, and the sites must not look healthy while it is stuck.

All times are those of the campaign's own monotonic clock.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise

from tests.faults.checker import Result, Violation

REQUEST, DURABLE_REQUEST, ONE_WAY = "requests", "durable requests", "one-way messages"

STUCK_S = 30.0
"""A message that has waited this long must show in `status`."""


@dataclass(frozen=True, slots=True)
class Seen:
    """An observation at `at_s`. It is known not to have happened by `absent_s`, however slow the observer is."""

    at_s: float
    absent_s: float
    error: str = ""


@dataclass(slots=True)
class Message:
    """What became of one message.

    Attributes:
        sender: the program. Order is promised per program and ordering key.
        command: each has a list of its own, so its service can see only the order within that list.
        leased: whether it is for a worker with leases, which may get it again, and in any order.
        may_fail: whether an action gave it a cause to fail.
        accepted_s: infinite while its program has no confirmation; it may be delivered nevertheless.
        due_s: when the campaign stopped waiting for it.
        responses: what came to its caller, also errors.
    """

    key: str
    kind: str
    sender: str
    action: str
    command: str = ""
    ordering_key: str = ""
    leased: bool = False
    may_fail: bool = False
    accepted_s: float = math.inf
    due_s: float = math.inf
    deliveries: list[Seen] = field(default_factory=list)
    responses: list[Seen] = field(default_factory=list)
    dead_letters: list[Seen] = field(default_factory=list)

    @property
    def outcome(self) -> Seen | None:
        """What ended the wait for it."""
        seen = self.deliveries + self.dead_letters if self.kind == ONE_WAY else self.responses
        return min(seen, key=lambda one: one.at_s, default=None)


@dataclass(frozen=True, slots=True)
class Status:
    """Whether `rmb-peer status`, run between these times, called both sites healthy and showed no backlog."""

    began_s: float
    ended_s: float
    healthy: bool


@dataclass(slots=True)
class History:
    """All observations.

    Attributes:
        messages: by key, in the order in which each program sent them.
        arrivals: the key of each delivery, in sequence.
        incidents: failures that no single message shows.
    """

    messages: dict[str, Message] = field(default_factory=dict)
    arrivals: list[str] = field(default_factory=list)
    statuses: list[Status] = field(default_factory=list)
    incidents: list[Violation] = field(default_factory=list)


def check(history: History) -> Result:
    """Count the accepted messages by their state, and find the violations."""
    result = Result(list(history.incidents))
    for message in history.messages.values():
        if message.accepted_s < math.inf:
            result.counts[f"{message.kind}: accepted"] += 1
            result.counts[f"{message.kind}: {_state(message)}"] += 1
        result.violations += (_violation(rule, message) for rule in _broken_rules(message))
    result.violations += (*_out_of_order(history), *_stuck_but_healthy(history))
    result.counts["status: checks while a message was old"] = len(history.statuses)
    return result


def _violation(rule: str, message: Message, at_s: float | None = None) -> Violation:
    return Violation(rule, f"{message.action}, {message.kind}", message.key, round(at_s or message.accepted_s, 1))


def _state(message: Message) -> str:
    if message.outcome is None:
        return "waiting"
    return "failed" if message.outcome.error else "delivered"


def _broken_rules(message: Message) -> Iterator[str]:
    if len(message.deliveries) > 1 and not message.leased:
        yield "delivered twice"
    if len(message.responses) > 1:
        yield "second response"
    if len(message.dead_letters) > 1:
        yield "second dead letter"
    if message.kind == ONE_WAY and message.deliveries and message.dead_letters:
        yield "both delivered and a dead letter"
    if message.accepted_s == math.inf:
        return
    if (outcome := message.outcome) is None:
        if message.due_s < math.inf:
            yield "neither delivered nor failed" if message.kind == ONE_WAY else "no response or error"
        return
    if outcome.at_s > message.due_s:
        yield "held up"
    if outcome.error and not message.may_fail:
        yield f"failed without a cause ({outcome.error})"
    if not (outcome.error or message.deliveries or message.leased):
        yield "response without a delivery"


def _out_of_order(history: History) -> Iterator[Violation]:
    places = {key: place for place, key in enumerate(history.messages)}
    newest: dict[tuple[str, str, str], int] = {}
    for key in dict.fromkeys(history.arrivals):
        message = history.messages[key]
        if message.kind == REQUEST or message.leased or message.accepted_s == math.inf:
            continue
        queue = (message.sender, message.ordering_key, message.command)
        if places[key] < newest.get(queue, -1):
            yield _violation("out of order", message)
        else:
            newest[queue] = places[key]


def _stuck_but_healthy(history: History) -> Iterator[Violation]:
    """Require two checks in a row: a single one may have caught an old message that had just begun to move."""
    for first, second in pairwise(history.statuses):
        for message in history.messages.values() if first.healthy and second.healthy else ():
            was_old = message.accepted_s + STUCK_S <= first.began_s
            if was_old and (message.outcome is None or message.outcome.absent_s >= second.ended_s):
                yield _violation("stuck while the status is healthy", message, first.began_s)
                break
