"""Classification of rejected WebSocket handshakes into a log message and a retry delay. No I/O."""

from dataclasses import dataclass

from rmb_peer.runtime.network.http_response import REFUSAL_HEADER, HttpResponse

RETRY_AFTER_S_MAX = 600.0
"""Maximum reconnect delay that the gateway accepts from a relay's `Retry-After` header.

Without this limit, a misconfigured relay could keep the gateway offline for a long time. One attempt in ten minutes is
cheap.
"""

NOT_ADMITTED_S = 60.0
"""Retry delay after a relay denies this twin admission, which only the relay's operator can change."""

_NOT_ADMITTED = "not_admitted"
_NO_UPGRADE = ": the WebSocket upgrade did not arrive; the web server in front of the relay has to pass it on"
"""Hint appended to the error when a relay responds to the WebSocket handshake with 404.

A relay accepts upgrades on any path (spec rmb 6.1), so a reverse proxy must have dropped the upgrade request.
"""

_LATER = frozenset({429, 503})
_BACKEND_DOWN_STATUS_MIN = 500
"""Lowest status by which a reverse proxy reports an unavailable backend. Lower statuses suggest a wrong URL."""


@dataclass(frozen=True, slots=True)
class HandshakeRejection:
    """The diagnosis of a rejected handshake.

    Attributes:
        event: a short, fixed log message.
        reason: the server's response, with advice if retrying is not enough.
        wait_s: minimum retry delay; 0 if the normal backoff applies.
    """

    event: str
    reason: str
    wait_s: float = 0.0


def understand(answer: HttpResponse) -> HandshakeRejection:
    """Work out why a WebSocket handshake with a relay was rejected, from the HTTP response (status other than 101).

    Return a log message, the reason, and the minimum delay before retrying.
    """
    wait_s = _seconds(answer.headers.get("retry-after"))
    if answer.headers.get(REFUSAL_HEADER.lower()) == _NOT_ADMITTED:
        return HandshakeRejection("relay does not admit this twin", answer.text, max(wait_s, NOT_ADMITTED_S))
    if answer.status in _LATER:
        return HandshakeRejection("relay is temporarily unavailable", answer.text, wait_s)
    if answer.by_relay:
        return HandshakeRejection(
            "relay refused the connection", f"{answer.text}{_NO_UPGRADE if answer.status == 404 else ''}"
        )
    reason = answer.text
    if answer.status < _BACKEND_DOWN_STATUS_MIN:
        reason += "; if this lasts, check the URL, and that the web server passes WebSocket upgrades on"
    return HandshakeRejection("a web server responded instead of the relay", reason)


def _seconds(text: str | None) -> float:
    """Parse a `Retry-After` header in seconds; return 0 for anything else. No relay sends dates (RFC 9110, 10.2.3)."""
    if text is None or not (text.isascii() and text.strip().isdigit()):
        return 0.0
    return min(float(text.strip()[:9]), RETRY_AFTER_S_MAX)
