"""What a relay means by refusing a connection, and how long to stay away. Pure."""

from dataclasses import dataclass

from rmb_peer.runtime.http_response import REFUSAL_HEADER, Answer
from rmb_peer.runtime.http_response import TICKET_HEADER as TICKET_HEADER

RETRY_AFTER_S_MAX = 600.0
"""Longest time that we stay away because a relay says so. With a longer pause a mistake
there would look like ours, and one attempt in ten minutes is no burden."""

NOT_ADMITTED_S = 60.0
"""How long we stay away from a relay that does not let us in: its operator has to act first."""

_NOT_ADMITTED = "not_admitted"
_NO_UPGRADE = ": the WebSocket upgrade did not arrive; the web server in front of the relay has to pass it on"
"""A relay takes upgrades on any path (spec rmb 6.1), so what it does not find was none."""

_LATER = frozenset({429, 503})
_AWAY = 500
"""From here on a web server means that what is behind it is away; below, that it has nothing at this address."""


@dataclass(frozen=True, slots=True)
class Refused:
    """How to take a refusal.

    Attributes:
        event: short and fixed, for the log.
        reason: what was answered, and what to do if waiting is not all.
        wait_s: do not try again earlier; 0 when the ordinary pauses do.
    """

    event: str
    reason: str
    wait_s: float = 0.0


def understand(answer: Answer) -> Refused:
    """What an answer other than 101 means."""
    wait_s = _seconds(answer.headers.get("retry-after"))
    if answer.headers.get(REFUSAL_HEADER.lower()) == _NOT_ADMITTED:
        return Refused("relay does not admit this twin", answer.text, max(wait_s, NOT_ADMITTED_S))
    if answer.status in _LATER:
        return Refused("relay asks us to come back later", answer.text, wait_s)
    if answer.by_relay:
        return Refused("relay refused the connection", f"{answer.text}{_NO_UPGRADE if answer.status == 404 else ''}")
    reason = answer.text
    if answer.status < _AWAY:
        reason += "; if this lasts, check the URL, and that the web server passes WebSocket upgrades on"
    return Refused("a web server answers in place of the relay", reason)


def _seconds(text: str | None) -> float:
    """Of `Retry-After`. Only seconds are understood, not dates (RFC 9110, 10.2.3): no relay sends those."""
    if text is None or not (text.isascii() and text.strip().isdigit()):
        return 0.0
    return min(float(text.strip()[:9]), RETRY_AFTER_S_MAX)
