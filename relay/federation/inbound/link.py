"""A link that another relay has opened to us: it sends envelopes over rmb.2, and each of them ends.

Envelopes go one way on it, towards us; what is for the other relay goes out on a link that we open. It is no session:
no mailbox belongs to it, and a newer one supersedes nothing, since several processes may be one relay. The number of
links from one relay is bounded.

What has not ended when the link does is the other relay's again. What was taken is delivered nevertheless, so some of
it may come twice; gateways of ours recognise a repeat.
"""

import asyncio
import logging
from collections.abc import Callable

from relay.connections.connection import Connection
from relay.connections.ends import End
from relay.connections.frames import WINDOW, Frames
from relay.connections.interfaces import Peer
from relay.connections.rmb2 import Rmb2
from relay.connections.websocket import ClientSocket
from relay.delivery.handover import OnLink
from relay.federation.inbound.link_policy import RelayPolicy
from relay.federation.signature import SCHEME
from relay.limits.occupancy import Occupancy
from relay.limits.senders import Via
from relay.routing.exchange import Exchange
from relay.routing.rmb2_intake import Rmb2Intake
from relay.routing_rules import Refusal
from rmb_peer.protocol.heartbeat import Rhythm
from rmb_peer.protocol.link.link import Link
from rmb_peer.runtime.logs import event, get_logger

LINKS_PER_RELAY_MAX = 8
"""A relay needs one, since one of its processes at a time sends to us; more while old ones are not known to be dead.
Estimate."""

TOO_MANY = Refusal("relay_links", "too many links from this relay")

_LOG = get_logger("relay.federation")


def claims_relay(authorization: str | None) -> bool:
    """Whether this header is a relay's, and not the token of a client."""
    return (authorization or "").strip().partition(" ")[0].lower() == SCHEME.lower()


class RelayLink(Peer):
    """The other relay, as one of its links sees it."""

    def __init__(self, domain: str, links: Occupancy[str]) -> None:
        """Prepare.

        Args:
            domain: who opened the link; proven.
            links: how many each relay has.
        """
        self.name = domain
        self._links = links
        self._entered = False

    def enter(self, supersede: Callable[[], None]) -> Refusal | None:
        """Count the link."""
        self._entered = self._links.enter(self.name)
        return None if self._entered else TOO_MANY

    def opened(self) -> None:
        """Say so."""
        event(_LOG, logging.INFO, "link of another relay opened", relay=self.name)

    async def ready(self, ended: "asyncio.Future[End]") -> None:
        """At once."""

    def leave(self) -> None:
        """The link counts until it is closed."""

    def closed(self, end: End, unconfirmed: int) -> None:
        """Count it no longer."""
        if self._entered:
            self._links.leave(self.name)
            event(_LOG, logging.INFO, "link of another relay closed", relay=self.name, reason=end.reason)


def relay_connection(
    socket: ClientSocket,
    domain: str,
    exchange: Exchange,
    links: Occupancy[str],
    *,
    rhythm: Rhythm,
    message_bytes_max: int,
    refuse_rate: Callable[[int], Refusal | None],
    block: str = "",
) -> Connection:
    """Take over a WebSocket that another relay opened.

    Args:
        socket: the connection.
        domain: who opened it; proven.
        exchange: what all connections share.
        links: how many each relay has.
        rhythm: pings.
        message_bytes_max: largest envelope.
        refuse_rate: see `RelayPolicy`.
        block: of its address, see `block_of`.
    """

    def speak(connection: Connection) -> Rmb2:
        frames: Frames[OnLink] = Frames(Link(WINDOW, answers=False), exchange.metrics, socket.send)
        policy = RelayPolicy(exchange, refuse_rate, Via(domain, block))
        intake = Rmb2Intake(exchange, policy, frames, connection.spawn, message_bytes_max=message_bytes_max)
        return Rmb2(connection, frames, intake)

    return Connection(socket, RelayLink(domain, links), speak, rhythm=rhythm, metrics=exchange.metrics)
