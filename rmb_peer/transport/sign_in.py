"""How a gateway shows a relay who it is: with a token that only this relay accepts (spec rmb 4.2, 10.12).

A relay of ours takes it in a header, where no web server on the way writes it into its log. What takes none there, such
as a relay of another make, refuses; then it is asked again at once, with the token in the query.

A relay may be reached by a name that it does not know. Then it says which names it knows, and gets a token for one of
these. Names of our other relays do not count: it could use the token there.
"""

import re
from collections.abc import Callable, Collection, Mapping
from ipaddress import ip_address
from urllib.parse import urlsplit

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import normalize_relay, relay_of_url
from rmb_peer.runtime.http_response import Answer

TokenFor = Callable[[str], str]
"""Makes a fresh token for the relay of this name alone."""

_MAY_MISS_THE_QUERY = frozenset({400, 401, 403, 500, 501})
"""What a relay or a web server answers that reads no token in a header."""

_MISSING = b"missing jwt"
_KNOWN_AS = re.compile(rb"made out to another relay; this one is known as ([^\s,]+(?:, [^\s,]+)*)\s*$")


def is_exposed(url: str) -> bool:
    """Whether strangers on the way to a relay can read along: no TLS, and a public address or name."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    try:
        return parts.scheme != "wss" and ip_address(host).is_global
    except ValueError:
        return parts.scheme != "wss" and "." in host  # one word is a name of the local network, or of a container


class SignIn:
    """What to send to one relay."""

    def __init__(self, url: str, token_for: TokenFor, others: Collection[str] = (), takes_header: bool = True) -> None:
        """Begin with the name in the URL.

        Args:
            url: of the relay.
            token_for: makes the tokens.
            others: names of our other relays.
            takes_header: whether to try the header; only a token with an audience is taken there.
        """
        self._url = url
        self._token_for = token_for
        self._others = others
        self._name = relay_of_url(url)
        self._takes_header = takes_header
        self._loses_header = not takes_header
        self._in_header = False
        self._renamed = False

    def request(self, offered: Collection[str]) -> tuple[str, Mapping[str, str]]:
        """URL and headers of the next attempt.

        Args:
            offered: subprotocols. Relays look into the header only when there are some.
        """
        token = self._token_for(self._name)
        self._in_header = self._takes_header and bool(offered)
        if self._in_header:
            return self._url, {"Authorization": f"Bearer {token}"}
        return f"{self._url}?{token}", {}

    def accepted(self, answer: Answer) -> None:
        """The relay has let us in."""
        self._renamed = False
        if answer.by_our_relay and not self._loses_header:
            self._takes_header = True  # from the next time on, if another relay stood there before

    def other_way(self, answer: Answer) -> bool:
        """After a refusal: whether there is another way, which is worth an attempt at once."""
        missed = not answer.by_our_relay or answer.body.startswith(_MISSING)
        if self._in_header and missed and answer.status in _MAY_MISS_THE_QUERY:
            self._takes_header, self._loses_header = False, answer.by_our_relay
            return True
        name = None if self._renamed else self._its_name(answer.body)
        if name is None:
            return False
        self._name, self._renamed = name, True
        return True

    def _its_name(self, body: bytes) -> str | None:
        found = _KNOWN_AS.search(body)
        try:
            names = [normalize_relay(name) for name in found[1].decode().split(", ")] if found else []
        except (BadRequest, UnicodeDecodeError):
            return None
        return None if set(names) & set(self._others) else next(iter(names), None)
