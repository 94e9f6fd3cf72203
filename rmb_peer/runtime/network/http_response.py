"""Inspection of HTTP responses from a relay's address: whether a relay or a proxy sent them, and what they report."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import lru_cache
from typing import Self

RELAY_HEADER = "RMB-Relay"
"""Name of the header that marks every HTTP response of `rmb-relay`.

Its value is the newest gateway-to-relay protocol that the relay supports. Reverse proxies replace the `Server` header
but keep this one.
"""

REFUSAL_HEADER = "RMB-Refusal"
"""Header in which `rmb-relay` gives a one-word reason for rejecting a WebSocket upgrade."""

TICKET_HEADER = "RMB-Ticket"
"""The HTTP header in which a gateway sends a relay its admission ticket (a shared secret).

The ticket is not sent in the URL's query string, because proxies write that into their logs.
"""

CLOCK_S_MAX = 60.0
"""Clock skew above this many seconds is reported: tokens and relay signatures are valid for one minute."""

TEXT_CHARS_MAX = 200
"""Maximum number of characters quoted from a response body."""

_OUR_SERVER = "rmb-relay/"
_RELAY_TEXTS = (
    *(b"missing jwt", b"invalid jwt", b"failed to get twin", b"twin not found"),
    *(b"page not found", b"bad request: ", b"destination offline", b"switch error"),
)
"""The texts with which a relay's error bodies start, for all relay implementations.

They show that a response came from a relay and not from a proxy. See spec rmb 4.3, 6.1, 6.8. The "404 page not found"
of the Traefik proxy does not match.
"""


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """An HTTP response.

    Attributes:
        status: the HTTP status code.
        headers: values by lowercase header name.
        body: the start of the body.
    """

    status: int
    headers: Mapping[str, str]
    body: bytes = b""

    @classmethod
    def read(cls, status: int, headers: Iterable[tuple[str, str]], body: bytes | bytearray | None) -> Self:
        """Build a response from an HTTP client's data. For a repeated header, the last value wins."""
        return cls(status, {name.lower(): value for name, value in headers}, bytes(body or b""))

    @property
    def by_our_relay(self) -> bool:
        """Whether this project's `rmb-relay` sent this response, and not a proxy or another implementation."""
        return RELAY_HEADER.lower() in self.headers or self.headers.get("server", "").startswith(_OUR_SERVER)

    @property
    def by_relay(self) -> bool:
        """Whether this response came from a relay rather than from a reverse proxy.

        The relay may be `rmb-relay` or another RMB implementation.
        """
        return self.by_our_relay or REFUSAL_HEADER.lower() in self.headers or self.body.startswith(_RELAY_TEXTS)

    @property
    def text(self) -> str:
        """A one-line summary for error messages: the status code, then the body or the redirect target.

        The target's query is omitted, because it may hold a token.
        """
        place = self.headers.get("location", "").partition("?")[0]
        said = f"to {one_line(place.encode())}" if place else one_line(self.body)
        return f"{self.status} {said.removeprefix(str(self.status)).lstrip()}".rstrip()

    def wrong_clock(self, now_s: float) -> str | None:
        """Return a warning if the local clock and the response's `Date` header differ by more than `CLOCK_S_MAX`.

        The warning advises setting the clock. Return None if the clocks agree or the header is missing.

        Args:
            now_s: local Unix time in seconds.
        """
        date = read_date(self.headers.get("date"))
        if date is None or abs(apart_s := round(now_s - date.timestamp())) <= CLOCK_S_MAX:
            return None
        side = "ahead of" if apart_s > 0 else "behind"
        return f"this machine is {abs(apart_s)} s {side} the relay: set the clock that is wrong, best by NTP"


@lru_cache(16)  # each look at a link's status reads the same header
def read_date(text: str | None) -> datetime | None:
    """Parse an HTTP date (RFC 9110, 5.6.7); return None if it is missing or invalid."""
    try:
        date = parsedate_to_datetime(text or "")
        return date if date.tzinfo else date.replace(tzinfo=UTC)
    except (ValueError, TypeError, OverflowError, IndexError):
        return None


def one_line(body: bytes) -> str:
    """Return an untrusted response body as one short printable line, or an empty string for HTML."""
    text = body[: 4 * TEXT_CHARS_MAX].decode(errors="replace")
    words = " ".join("".join(c if c.isprintable() or c.isspace() else "?" for c in text).split())
    if words.startswith("<"):
        return ""
    return words if len(words) <= TEXT_CHARS_MAX else words[: TEXT_CHARS_MAX - 1] + "…"
