"""Authentication of a gateway to a relay, with a token that is valid only at that relay (spec rmb 4.2, 10.12).

rmb-relay accepts the token in the `Authorization` header, which keeps it out of proxy logs. Other implementations
reject that, and the gateway then retries immediately with the token in the query string.

A relay that is reached under an unknown name responds with its own names. The gateway then retries with a token for one
of them. There is no such retry if one of those names belongs to another of the gateway's relays, because the token
could be replayed there.
"""

import re
from collections.abc import Callable, Collection, Mapping
from ipaddress import ip_address
from urllib.parse import urlsplit

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import normalize_relay, relay_of_url
from rmb_peer.runtime.network.http_response import HttpResponse

TokenFor = Callable[[str], str]
"""A function that returns a new token, valid only at the named relay."""

_MAY_MISS_THE_QUERY = frozenset({400, 401, 403, 500, 501})
"""HTTP statuses that may mean a relay or proxy expects the token in the URL's query string, not in a header.

After one of them, the gateway may retry the handshake with the token in the query string.
"""

_MISSING = b"missing jwt"
_KNOWN_AS = re.compile(rb"made out to another relay; this one is known as ([^\s,]+(?:, [^\s,]+)*)\s*$")


def is_exposed(url: str) -> bool:
    """Return whether traffic to a relay URL is open to eavesdropping: no TLS, and a public address or host name."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    try:
        return parts.scheme != "wss" and ip_address(host).is_global
    except ValueError:
        return parts.scheme != "wss" and "." in host  # a name without dots is a LAN host or a container


class SignIn:
    """The state of authenticating to one relay: which relay name goes into the token, and how the token is sent.

    It is sent either in the `Authorization` header or in the URL's query string.
    """

    def __init__(self, url: str, token_for: TokenFor, others: Collection[str] = (), takes_header: bool = True) -> None:
        """Set up authentication to one relay. Tokens are at first issued for the relay's name as it appears in `url`.

        Args:
            url: the relay's URL.
            token_for: creates a token that is valid only at the relay with the given name.
            others: names of the gateway's other relays. This relay never gets a token issued for one of those names,
                since it could use that token there.
            takes_header: whether to try the `Authorization` header first. Relays accept a token there only if the token
                names the relay.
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
        """Return the URL and headers for the next connection attempt, with a new token.

        Args:
            offered: subprotocols. Relays read the token from the header only if a subprotocol is offered.
        """
        token = self._token_for(self._name)
        self._in_header = self._takes_header and bool(offered)
        if self._in_header:
            return self._url, {"Authorization": f"Bearer {token}"}
        return f"{self._url}?{token}", {}

    def accepted(self, answer: HttpResponse) -> None:
        """Record a successful handshake. If the server is rmb-relay, send future tokens in the HTTP header.

        Exception: if an earlier header was lost on the way to this relay, keep sending tokens in the query string.
        """
        self._renamed = False
        if answer.by_our_relay and not self._loses_header:
            self._takes_header = True  # in case rmb-relay has replaced another implementation

    def other_way(self, answer: HttpResponse) -> bool:
        """Switch to another way of authenticating after a rejected handshake; return whether to retry at once.

        Either the token moves from the HTTP header to the query string, or the next token is issued for a relay name
        that the rejection lists. If neither applies, return false.
        """
        missed = not answer.by_our_relay or answer.body.startswith(_MISSING)
        if self._in_header and missed and answer.status in _MAY_MISS_THE_QUERY:
            self._takes_header = False
            self._loses_header = answer.by_our_relay
            return True
        name = None if self._renamed else self._advertised_name(answer.body)
        if name is None:
            return False
        self._name = name
        self._renamed = True
        return True

    def _advertised_name(self, body: bytes) -> str | None:
        found = _KNOWN_AS.search(body)
        try:
            names = [normalize_relay(name) for name in found[1].decode().split(", ")] if found else []
        except (BadRequest, UnicodeDecodeError):
            return None
        return None if set(names) & set(self._others) else next(iter(names), None)
