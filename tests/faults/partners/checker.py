"""Judges what crossed between two networks. Pure, and imports nothing from the product."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf

from tests.faults.checker import UNANSWERED, Result, Violation

ALWAYS, SOMETIMES, NOT_SHARED, NO_RULE = "allowed", "shared at times", "never shared", "without a rule"
"""Whether a flow may cross."""

UNSHARE_S = 5.0
"""The time within which an unshare must take effect."""


@dataclass(frozen=True, slots=True)
class Flow:
    """Numbered messages from one site to another.

    Attributes:
        source_name: the name under which the receiver must see the sender.
        by_id: whether the sender gives the receiver's twin id instead of its name.
    """

    sender: str
    receiver: str
    source_name: str
    access: str
    is_durable: bool = False
    by_id: bool = False

    def __str__(self) -> str:
        kind = "durable messages" if self.is_durable else "requests"
        return f"{kind} from {self.sender} to {self.receiver}{' by id' * self.by_id} ({self.access})"


@dataclass(frozen=True, slots=True)
class Delivery:
    """A request, as a service found it in its list."""

    at_s: float
    site: str
    source_name: str | None


@dataclass(slots=True)
class Message:
    """What became of one request. `outcomes` has `None` for a response, and the text of an error."""

    flow: Flow
    sent_s: float
    deliveries: list[Delivery] = field(default_factory=list)
    outcomes: list[str | None] = field(default_factory=list)


@dataclass(slots=True)
class History:
    """What the programs of all sites saw.

    Attributes:
        messages: by key, in the order in which they were sent.
        arrivals: the keys in the order of their deliveries.
        damaged: the references of requests and responses whose payload nobody sent.
        unshared: from the end of each unshare command to the start of the next share command.
        calm: from when all relays were in use until the first fault. Plain requests keep their order only on one relay.
    """

    messages: dict[str, Message] = field(default_factory=dict)
    arrivals: list[str] = field(default_factory=list)
    damaged: list[str] = field(default_factory=list)
    unshared: list[tuple[float, float]] = field(default_factory=list)
    calm: tuple[float, float] = (inf, inf)


def check(history: History) -> Result:
    result = Result([Violation("damaged or unknown payload", "any flow", key, 0) for key in history.damaged])
    late = set(_out_of_order(history))
    for key, message in history.messages.items():
        rules = [*_lost_or_repeated(message), *_not_allowed(message, history), *["out of order"] * (key in late)]
        result.violations += (Violation(rule, str(message.flow), key, message.sent_s) for rule in rules)
        ends = ["response" if outcome is None else f"error {outcome.split()[0]}" for outcome in message.outcomes]
        ends += ["sent while not shared"] * (_shared_again_s(message, history) is not None)
        result.counts.update(f"{message.flow}: {end}" for end in ends)
    return result


def _lost_or_repeated(message: Message) -> Iterator[str]:
    if not message.outcomes:
        yield UNANSWERED
    if len(message.outcomes) > 1:
        yield "second outcome"
    if len(message.deliveries) > 1:
        yield "delivered twice"
    if None in message.outcomes and not message.deliveries:
        yield "response without a delivery"
    if message.flow.is_durable and message.flow.access == ALWAYS and any(message.outcomes):
        yield "failed instead of waiting"


def _not_allowed(message: Message, history: History) -> Iterator[str]:
    flow, shared_again_s = message.flow, _shared_again_s(message, history)
    for delivery in message.deliveries:
        if flow.access in (NOT_SHARED, NO_RULE):
            yield "delivered although not allowed"
        elif shared_again_s is not None and delivery.at_s < shared_again_s:
            yield "delivered after an unshare"
        elif (delivery.site, delivery.source_name) != (flow.receiver, flow.source_name):
            yield "wrong receiver or sender's name"


def _shared_again_s(message: Message, history: History) -> float | None:
    """For a message that was sent while an unshare had to be in effect, the time from which it may be delivered."""
    periods = history.unshared if message.flow.access == SOMETIMES else ()
    return next((end_s for start_s, end_s in periods if start_s + UNSHARE_S < message.sent_s < end_s), None)


def _out_of_order(history: History) -> Iterator[str]:
    positions = {key: position for position, key in enumerate(history.messages)}
    newest: dict[Flow, int] = {}
    for key in dict.fromkeys(history.arrivals):
        message = history.messages[key]
        is_calm = history.calm[0] <= message.sent_s and message.deliveries[0].at_s <= history.calm[1]
        if message.flow.is_durable or is_calm:
            if positions[key] < newest.get(message.flow, -1):
                yield key
            else:
                newest[message.flow] = positions[key]
