"""An HTTP answer where one of a relay is expected: is it the relay's own, and what does it say."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Self

RELAY_HEADER = "RMB-Relay"
"""On every answer of a relay of ours, with the newest protocol of links that it speaks. Web servers in front of it
replace `Server`, and leave this one."""

REFUSAL_HEADER = "RMB-Refusal"
"""Header by which a relay of ours says, in one word, why it refuses an upgrade."""

TICKET_HEADER = "RMB-Ticket"
"""Header in which a gateway presents its ticket. Not in the query, which proxies write into their logs."""

CLOCK_S_MAX = 60.0
"""Clocks that are further apart are told: tokens, and signatures of relays, are valid for a minute."""

TEXT_CHARS_MAX = 200
"""Characters of an answer that are passed on."""

_OUR_SERVER = "rmb-relay/"
_RELAY_TEXTS = (
    *(b"missing jwt", b"invalid jwt", b"failed to get twin", b"twin not found"),
    *(b"page not found", b"bad request: ", b"destination offline", b"switch error"),
)
"""How answers of relays of any make begin (spec rmb 4.3, 6.1, 6.8). Traefik says "404 page not found"."""


@dataclass(frozen=True, slots=True)
class Answer:
    """An answer.

    Attributes:
        status: of HTTP.
        headers: by their names in small letters.
        body: its beginning.
    """

    status: int
    headers: Mapping[str, str]
    body: bytes = b""

    @classmethod
    def read(cls, status: int, headers: Iterable[tuple[str, str]], body: bytes | bytearray | None) -> Self:
        """Take over what an HTTP client has read; the last header of a name counts."""
        return cls(status, {name.lower(): value for name, value in headers}, bytes(body or b""))

    @property
    def by_our_relay(self) -> bool:
        """Whether a relay of ours gave it."""
        return RELAY_HEADER.lower() in self.headers or self.headers.get("server", "").startswith(_OUR_SERVER)

    @property
    def by_relay(self) -> bool:
        """Whether a relay of any make gave it, and not a web server in its place."""
        return self.by_our_relay or REFUSAL_HEADER.lower() in self.headers or self.body.startswith(_RELAY_TEXTS)

    @property
    def text(self) -> str:
        """The status, and where it leads or what the body says. The query of an address may hold a token."""
        place = self.headers.get("location", "").partition("?")[0]
        said = f"to {one_line(place.encode())}" if place else one_line(self.body)
        return f"{self.status} {said.removeprefix(str(self.status)).lstrip()}".rstrip()

    def wrong_clock(self, now_s: float) -> str | None:
        """What to do about a clock that is wrong, by the date of the answer; `None` when none is, or there is no date.

        Args:
            now_s: Unix seconds by our clock.
        """
        date = read_date(self.headers.get("date"))
        if date is None or abs(apart_s := round(now_s - date.timestamp())) <= CLOCK_S_MAX:
            return None
        side = "ahead of" if apart_s > 0 else "behind"
        return f"this machine is {abs(apart_s)} s {side} the relay: set the clock that is wrong, best by NTP"


def read_date(text: str | None) -> datetime | None:
    """A date of HTTP (RFC 9110, 5.6.7), or `None`."""
    try:
        date = parsedate_to_datetime(text or "")
        return date if date.tzinfo else date.replace(tzinfo=UTC)
    except (ValueError, TypeError, OverflowError, IndexError):
        return None


def one_line(body: bytes) -> str:
    """Text of a stranger as one short, printable line; nothing for a page in HTML."""
    text = body[: 4 * TEXT_CHARS_MAX].decode(errors="replace")
    words = " ".join("".join(c if c.isprintable() or c.isspace() else "?" for c in text).split())
    if words.startswith("<"):
        return ""
    return words if len(words) <= TEXT_CHARS_MAX else words[: TEXT_CHARS_MAX - 1] + "…"
