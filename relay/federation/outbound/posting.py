"""What the answer to a post means (spec rmb 6.8). Pure.

Other relays report every 4xx as `destination offline`. Programs compare that text, so here it is used only where it is
true (spec rmb 10.9). A refusal is final when the relay itself gives it: a web server in front says 404 or 403 while its
relay restarts.

Only the words of a relay are passed on. The record of a twin, which anybody can write, may lead to any server.
"""

from relay.federation.outbound.transport import Accepted, PostResult, Rejected, TryAgain
from relay.routing_rules import OFFLINE, UNKNOWN_TWIN
from rmb_peer.runtime.http_response import Answer, one_line, read_date

REJECTED = "remote relay rejected permanently: "
"""How a refusal of the other relay begins (spec rmb 6.8)."""

_ACCEPTED = 202
_AGAIN = {408: "timeout", 425: "busy", 429: "busy"}
"""Refusals that mean "not now": RFC 9110, 15.5.9; RFC 8470, 5.2; RFC 6585, 4."""

_TOO_LARGE = 413
_NOT_FOUND = 404
_UNAVAILABLE = 503


def outcome_of(name: str, answer: Answer, now_s: float) -> PostResult:
    """Decide.

    Args:
        name: of the relay that was to answer.
        answer: what came.
        now_s: Unix seconds.
    """
    status = answer.status
    if status == _ACCEPTED:
        return Accepted()
    said = one_line(answer.body) if answer.by_relay else ""
    told = f"answered {status}{f': {said}' if said else ''}"
    after_s = wait_s(answer.headers.get("retry-after"), now_s)
    if status in _AGAIN:
        return TryAgain(_AGAIN[status], f"relay {name} {told}", after_s)
    if 400 <= status < 500:
        if answer.by_relay or status == _TOO_LARGE:  # a limit of the web server holds for the next attempt, too
            return _refused(status, said, f"{name} {told}")
        return TryAgain("failing", f"a web server in place of relay {name} {told}", after_s)
    reason = "busy" if status == _UNAVAILABLE else "failing" if status >= 500 else "garbage"
    return TryAgain(reason, f"relay {name} {told}", after_s)


def _refused(status: int, said: str, told: str) -> Rejected:
    if status == _NOT_FOUND and said == OFFLINE.text:
        return Rejected("offline", REJECTED + OFFLINE.text)
    if UNKNOWN_TWIN.text in said:
        return Rejected("unknown", REJECTED + told)
    return Rejected("too_large" if status == _TOO_LARGE else "refused", REJECTED + told)


def wait_s(header: str | None, now_s: float) -> float:
    """Seconds that `Retry-After` asks for (RFC 9110, 10.2.3): a number or a date; 0 for anything else."""
    text = (header or "").strip()
    if text.isascii() and text.isdigit():
        return float(text[:9])
    date = read_date(text)
    return max(0.0, date.timestamp() - now_s) if date else 0.0
