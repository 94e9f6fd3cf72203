"""Subprotocol negotiation: offer rmb.2, and fall back temporarily if the offer may have caused a failure.

A server should ignore an unknown subprotocol (RFC 6455, 4.2.2). Some reject the handshake instead, and some select the
first protocol offered without implementing it. After such a failure, the next attempt omits the offer. If that attempt
also fails, the offer was not the cause.

A fallback can be a mistake: a reverse proxy may have rejected the handshake only because of a brief relay outage. So if
the server turns out to be rmb-relay, rmb.2 is soon offered again. That delay grows after each rejection.
"""

from collections.abc import Callable, Sequence

from websockets.exceptions import ConnectionClosed, InvalidHeader, InvalidStatus, NegotiationError

from rmb_peer.protocol.link.outcomes import LinkBroken
from rmb_peer.transport.client_socket import read_response

WITHOUT_S = 600.0
"""Seconds for which the gateway uses only rmb.1 with a relay after falling back.

It falls back when the offer of rmb.2 may have caused a connection failure. The time can be long, because a relay's
software is rarely replaced.
"""

DOUBT_S_FIRST = 0.5
DOUBT_GROWTH = 8
"""How soon to try rmb.2 again after a fallback to rmb.1: the first delay in seconds, and its growth factor.

This applies only if the server is rmb-relay, which is known to support rmb.2. A failed connection can cause a fallback
even there. Other servers always get the delay `WITHOUT_S`. This backoff reaches that value with its fifth delay.
"""

_MAY_BE_THE_OFFER = frozenset({400, 403, 426, 500, 501})
"""HTTP statuses of a failed WebSocket handshake that may have been caused by offering the subprotocol rmb.2.

An unavailable relay causes other statuses: 404 from Traefik, 502 to 504 from most proxies, 520 to 530 from Cloudflare.
"""

_NOT_UNDERSTOOD = frozenset({1002, 1003, 1007})
"""Close codes of a server that cannot parse the first rmb.2 frame (RFC 6455, 7.4.1)."""


class SubprotocolNegotiator:
    """The subprotocol negotiation state for one relay: decides whether a connection attempt offers rmb.2."""

    def __init__(self, protocols: Sequence[str], clock: Callable[[], float]) -> None:
        """Set the WebSocket subprotocols, such as rmb.2, to offer to the relay. `clock` returns monotonic seconds."""
        self._protocols = tuple(protocols)
        self._clock = clock
        self._fallback_until_s = clock()
        self._offered: tuple[str, ...] = ()
        self._reoffer_delay_s = DOUBT_S_FIRST

    def make(self) -> tuple[str, ...]:
        """Return the subprotocols to offer in a new connection attempt; none while falling back to rmb.1."""
        self._offered = self._protocols if self._clock() >= self._fallback_until_s else ()
        return self._offered

    def accepted(self, by_our_relay: bool) -> None:
        """Record a successful WebSocket handshake.

        `by_our_relay` means that the server is rmb-relay, which supports rmb.2. If it is, and this attempt did not
        offer rmb.2, shorten the wait until rmb.2 is offered again.
        """
        if by_our_relay and not self._offered:
            self._fallback_until_s = min(self._fallback_until_s, self._clock() + self._reoffer_delay_s)
            self._reoffer_delay_s = min(self._reoffer_delay_s * DOUBT_GROWTH, WITHOUT_S)

    def due(self) -> None:
        """End the fallback to rmb.1 now, so that the next connection attempt offers rmb.2 again."""
        self._fallback_until_s = self._clock()

    def again_s(self) -> float | None:
        """Return the seconds until the fallback to rmb.1 ends and rmb.2 is offered again; `None` if no fallback."""
        left_out = self._protocols and not self._offered
        return max(0.0, self._fallback_until_s - self._clock()) if left_out else None

    def failed(self, error: Exception, understood: bool) -> bool:
        """Record a failed connection, and return whether to fall back to rmb.1.

        The result is true if rmb.2 was offered and that offer may have caused the failure.

        Args:
            error: the cause of the failure.
            understood: whether the relay had shown that it really implements the protocol selected in the handshake.
                Some servers select any protocol that is offered.
        """
        if understood and self._offered:
            self._reoffer_delay_s = DOUBT_S_FIRST
        if not _may_be_the_offer(error, understood):
            return False
        self._fallback_until_s = self._clock() + (WITHOUT_S if self._offered else 0.0)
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
