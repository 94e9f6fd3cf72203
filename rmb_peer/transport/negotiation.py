"""Whether to offer rmb.2 to a relay: always, except for a while after the offer may have caused a failure.

A server that does not know a subprotocol ignores the offer (RFC 6455, 4.2.2). Some refuse the handshake instead, and
some select the first protocol offered and then do not speak it. The next attempt goes without; if that fails as well,
it was not the offer. A web server may have refused for another reason, such as a relay that was away just then. So a
relay that turns out to speak rmb.2 is offered it again at once, and later each time that it is refused again.
"""

from collections.abc import Callable, Sequence

from websockets.exceptions import ConnectionClosed, InvalidHeader, InvalidStatus, NegotiationError

from rmb_peer.protocol.link.outcomes import LinkBroken
from rmb_peer.transport.client_socket import read_response

WITHOUT_S = 600.0
"""How long a relay is spared the offer. Relays are seldom replaced by ours, and rmb.1 works meanwhile."""

DOUBT_S_FIRST, DOUBT_GROWTH = 0.5, 8
"""How long a connection to a relay of ours goes without it: the fifth in a row for `WITHOUT_S`."""

_MAY_BE_THE_OFFER = frozenset({400, 403, 426, 500, 501})
"""What servers answer that dislike a header, or fail because of it. Other statuses have other reasons: a relay that is
away is 404 for Traefik, 502 to 504 for most, and 520 to 530 for Cloudflare."""

_NOT_UNDERSTOOD = frozenset({1002, 1003, 1007})
"""Close codes of a server that cannot make sense of our first frame (RFC 6455, 7.4.1)."""


class Offer:
    """What is offered to one relay."""

    def __init__(self, protocols: Sequence[str], clock: Callable[[], float]) -> None:
        """Offer these.

        Args:
            protocols: subprotocols.
            clock: monotonic seconds.
        """
        self._protocols = tuple(protocols)
        self._clock = clock
        self._without_until_s = clock()
        self._offered: tuple[str, ...] = ()
        self._doubt_s = DOUBT_S_FIRST

    def make(self) -> tuple[str, ...]:
        """What to offer in the attempt that begins now."""
        self._offered = self._protocols if self._clock() >= self._without_until_s else ()
        return self._offered

    def accepted(self, by_our_relay: bool) -> None:
        """The attempt has made a connection."""
        if by_our_relay and not self._offered:
            self._without_until_s = min(self._without_until_s, self._clock() + self._doubt_s)
            self._doubt_s = min(self._doubt_s * DOUBT_GROWTH, WITHOUT_S)

    def due(self) -> None:
        """The time of `again_s` is over, even if a timer went off a moment early."""
        self._without_until_s = self._clock()

    def again_s(self) -> float | None:
        """When to offer it again, in seconds from now, if it was left out of the last attempt."""
        left_out = self._protocols and not self._offered
        return max(0.0, self._without_until_s - self._clock()) if left_out else None

    def failed(self, error: Exception, understood: bool) -> bool:
        """An attempt, or the connection made by it, has failed.

        Args:
            error: how.
            understood: whether the relay had shown that it speaks what it selected.

        Returns:
            whether the next attempt goes without the offer because of this.
        """
        if understood and self._offered:
            self._doubt_s = DOUBT_S_FIRST
        if not _may_be_the_offer(error, understood):
            return False
        self._without_until_s = self._clock() + (WITHOUT_S if self._offered else 0.0)
        return bool(self._offered)


def _may_be_the_offer(error: Exception, understood: bool) -> bool:
    match error:
        case InvalidStatus():
            answer = read_response(error.response)
            return answer.status in _MAY_BE_THE_OFFER and not answer.by_relay
        case NegotiationError():
            return True
        case InvalidHeader():
            return error.name.lower() == "sec-websocket-protocol"
        case LinkBroken():
            return not understood
        case ConnectionClosed():
            return not understood and error.rcvd is not None and error.rcvd.code in _NOT_UNDERSTOOD
        case _:
            return False
