"""Classification of a remote relay's HTTP response to a post (spec rmb 6.8). No I/O.

Other implementations report every 4xx as `destination offline`. Programs compare that string, so this relay uses it
only when the destination really is offline (spec rmb 10.9). Apart from 413, a rejection is permanent only if it comes
from the remote relay itself: a reverse proxy may return 404 or 403 while its relay restarts.

An error text quotes the response body only if the response came from a relay. An untrusted twin record may point to any
other server.
"""

from relay.federation.outbound.transport import Accepted, PostResult, Rejected, TryAgain
from relay.routing_rules import NOT_LISTED, OFFLINE, UNKNOWN_TWIN
from rmb_peer.runtime.network.http_response import HttpResponse, one_line, read_date

REJECTED = "remote relay rejected permanently: "
"""The prefix of the error message for a permanent rejection by a remote relay (spec rmb 6.8)."""

_ACCEPTED = 202
_AGAIN = {408: "timeout", 425: "busy", 429: "busy"}
"""Retryable 4xx statuses and their failure reasons (RFC 9110, 15.5.9; RFC 8470, 5.2; RFC 6585, 4)."""

_TOO_LARGE = 413
_UNAUTHORIZED = 401
_NOT_FOUND = 404
_UNAVAILABLE = 503


def outcome_of(name: str, answer: HttpResponse, now_s: float) -> PostResult:
    """Classify the response of relay `name` to a post as `Accepted`, `Rejected` or `TryAgain`.

    `now_s` (Unix seconds) is used to interpret a date in `Retry-After`.
    """
    status = answer.status
    if status == _ACCEPTED:
        return Accepted()
    body_text = one_line(answer.body) if answer.by_relay else ""
    summary = f"answered {status}{f': {body_text}' if body_text else ''}"
    after_s = wait_s(answer.headers.get("retry-after"), now_s)
    if status in _AGAIN:
        return TryAgain(_AGAIN[status], f"relay {name} {summary}", after_s)
    if 400 <= status < 500:
        if answer.by_relay or status == _TOO_LARGE:  # a proxy's size limit also applies to a retry
            return _refused(status, body_text, f"{name} {summary}")
        return TryAgain("failing", f"a web server in place of relay {name} {summary}", after_s)
    reason = "busy" if status == _UNAVAILABLE else "failing" if status >= 500 else "garbage"
    return TryAgain(reason, f"relay {name} {summary}", after_s)


def _refused(status: int, body_text: str, summary: str) -> Rejected:
    if status == _NOT_FOUND and body_text == OFFLINE.text:
        return Rejected("offline", REJECTED + OFFLINE.text)
    if UNKNOWN_TWIN.text in body_text:
        return Rejected("unknown", REJECTED + summary)
    reason = "too_large" if status == _TOO_LARGE else "refused"
    return Rejected(reason, REJECTED + summary, is_unauthorized=status == _UNAUTHORIZED)


def is_unlisted(name: str, refused: Rejected) -> bool:
    """Return whether relay `name` rejected an envelope because its record of the twin lists only other relays."""
    _, found, relays = refused.text.partition(NOT_LISTED)
    return bool(found) and name not in relays.split(", ")


def wait_s(header: str | None, now_s: float) -> float:
    """Parse `Retry-After` (seconds or a date; RFC 9110, 10.2.3) into seconds; return 0 if it is invalid."""
    text = (header or "").strip()
    if text.isascii() and text.isdigit():
        return float(text[:9])
    date = read_date(text)
    return max(0.0, date.timestamp() - now_s) if date else 0.0
