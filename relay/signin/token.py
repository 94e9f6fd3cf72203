"""Client authentication: reads a request's token and ticket, and verifies the token (spec rmb 4.2, 4.3).

The ticket is in the `RMB-Ticket` header. A client that cannot set headers, such as a browser, appends `&ticket=…` to
the token in the URL's query string. Proxies may log it there. A token contains no `&`, so this suffix is unambiguous.
"""

from collections.abc import Callable, Collection
from urllib.parse import unquote

from aiohttp import web

from relay.signin.admission import TICKET_CHARS_MAX
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.token import InvalidToken, parse_token
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.lookup import TwinLookup
from rmb_peer.runtime.network.http_response import TICKET_HEADER

_IN_QUERY = "&ticket="
_NAMES_SHOWN_MAX = 5


Proven = Callable[[Twin, bytes], None]
"""Callback that receives the twin record used to verify a token, and the key that signed the token."""


class SignInRefused(Exception):
    """Authentication failure, with the HTTP response to send.

    Attributes:
        status: the HTTP status.
        text: the response body.
    """

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


def token_of(request: web.Request) -> str:
    """Return the signed JWT with which a request authenticates: its query string without any `&ticket=…` suffix."""
    return _query(request).partition(_IN_QUERY)[0]


def ticket_of(request: web.Request) -> str | None:
    """Return a request's ticket (admission secret) from the `RMB-Ticket` header, or else from the query string; None if
    the ticket is missing or too long.
    """
    ticket = request.headers.get(TICKET_HEADER, "").strip() or unquote(_query(request).partition(_IN_QUERY)[2])
    return ticket if 0 < len(ticket) <= TICKET_CHARS_MAX else None


def _query(request: web.Request) -> str:
    return request.raw_path.partition("?")[2]


async def sign_in(
    query: str, lookup: TwinLookup, now_s: int, names: Collection[str] = (), proven: Proven | None = None
) -> Address:
    """Authenticate a client by its token, checking rows 1 to 7 of spec rmb 4.3 in order.

    Args:
        query: the raw query string, which is the whole token.
        lookup: provides the twin's keys for verifying the signature.
        now_s: Unix seconds.
        names: this relay's names; a token issued for another relay is rejected.
        proven: called on success with the twin's record and the signing key.

    Returns:
        the authenticated twin and session.

    Raises:
        SignInRefused: the token is missing or invalid, or the twin cannot be looked up.
    """
    if not query:
        raise SignInRefused(400, "missing jwt")
    try:
        token = parse_token(query)
        token.check_time(now_s)
        if token.audience is not None and token.audience not in names:
            shown = ", ".join(sorted(names)[:_NAMES_SHOWN_MAX]) or "no name at all"
            raise InvalidToken(f" is made out to another relay; this one is known as {shown}")
        twin_id = token.owner.twin
        try:
            twin = await lookup.get(twin_id)
        except RegistryUnavailable as error:
            raise SignInRefused(500, f"failed to get twin: {error.detail}") from None
        if twin is None:
            raise SignInRefused(401, f"twin not found {twin_id}")
        key = token.signer_among(twin.signers(now_s))
    except InvalidToken as error:
        raise SignInRefused(401, str(error)) from None
    if proven is not None:
        proven(twin, key)
    return token.owner


async def sign_in_by_header(
    token: str, lookup: TwinLookup, now_s: int, names: Collection[str], proven: Proven | None = None
) -> Address:
    """Authenticate a client by a token from `Authorization: Bearer`.

    The token must name this relay as its audience, so that no relay can replay it to another (spec rmb 10.12).

    Raises:
        SignInRefused: the token is missing or invalid, or the twin cannot be looked up.
    """
    try:
        if token and parse_token(token).audience is None:
            raise InvalidToken(" in a header must name the relay it is for, as `aud`")
    except InvalidToken as error:
        raise SignInRefused(401, str(error)) from None
    return await sign_in(token, lookup, now_s, names, proven)
