"""Inbound links: WebSockets over which another relay sends envelopes with rmb.2, each of which is acknowledged.

A link is one-way; envelopes for the other relay use a link that this relay opens. A link is not a session: it has no
mailbox, and a newer link does not supersede it, since one relay may have several processes. The number of links per
relay is limited.

When a link closes, the other relay resends the unacknowledged envelopes. Those already accepted are still delivered, so
duplicates are possible; rmb-peer gateways deduplicate them.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from relay.connections.connection import WebSocketConnection
from relay.connections.ends import End
from relay.connections.frames import WINDOW, Frames
from relay.connections.interfaces import Peer
from relay.connections.relays.link_policy import RelayPolicy
from relay.connections.rmb2 import Rmb2
from relay.connections.websocket import ClientSocket
from relay.delivery.handover import OnLink
from relay.federation.signature import SCHEME
from relay.limits.occupancy import Occupancy
from relay.limits.senders import Via
from relay.routing.exchange import Exchange
from relay.routing.rmb2_intake import Rmb2Intake
from relay.routing_rules import Refusal
from rmb_peer.protocol.heartbeat import KeepaliveSettings
from rmb_peer.protocol.link.link import Link
from rmb_peer.runtime.logs import event, get_logger

if TYPE_CHECKING:
    from rmb_peer.protocol.directory.partner_facts import PartnerRelay

LINKS_PER_RELAY_MAX = 8
"""Maximum number of WebSockets that one remote relay may have open to this relay (an estimate).

A relay needs only one, since one of its processes sends at a time. The rest allow for dead links not yet detected.
"""

TOO_MANY = Refusal("relay_links", "too many links from this relay")

_LOG = get_logger("relay.federation")


def claims_relay(authorization: str | None) -> bool:
    """Return whether an `Authorization` header uses the relay signature scheme rather than a client token."""
    return (authorization or "").strip().partition(" ")[0].lower() == SCHEME.lower()


class RelayLink(Peer):
    """A remote relay that has opened a WebSocket to this relay in order to send envelopes."""

    def __init__(self, domain: str, links: Occupancy[str]) -> None:
        """Represent the authenticated relay `domain`, which has opened a WebSocket to this relay.

        `links` counts the open WebSockets per remote relay.
        """
        self.name = domain
        self._links = links
        self._entered = False

    def enter(self, supersede: Callable[[], None]) -> Refusal | None:
        """Count this connection towards the limit on inbound connections per remote relay; return a rejection if the
        limit is reached.
        """
        self._entered = self._links.enter(self.name)
        return None if self._entered else TOO_MANY

    def opened(self) -> None:
        """Log that another relay has opened a WebSocket to this relay."""
        event(_LOG, logging.INFO, "link of another relay opened", relay=self.name)

    async def ready(self, ended: "asyncio.Future[End]") -> None:
        """Return immediately: unlike a client's session, a WebSocket from another relay needs no setup before use."""

    def leave(self) -> None:
        """Do nothing, since there is nothing to release before the connection closes.

        Until then, the connection counts towards the limit on inbound connections per remote relay.
        """

    def closed(self, end: End, unconfirmed: int) -> None:
        """Stop counting this WebSocket against the remote relay's connection limit, and log that it has closed."""
        if self._entered:
            self._links.leave(self.name)
            event(_LOG, logging.INFO, "link of another relay closed", relay=self.name, reason=end.reason)


def relay_connection(
    socket: ClientSocket,
    domain: str,
    exchange: Exchange,
    links: Occupancy[str],
    *,
    rhythm: KeepaliveSettings,
    message_bytes_max: int,
    refuse_rate: Callable[[int], Refusal | None],
    block: str = "",
    is_own: bool = False,
    partner: "PartnerRelay | None" = None,
) -> WebSocketConnection:
    """Create the rmb.2 connection for a WebSocket that another relay opened.

    Args:
        socket: the WebSocket.
        domain: the authenticated name of the remote relay.
        exchange: the components that route envelopes, such as mailbox delivery, twin lookup and metrics.
        links: counts the open WebSockets per remote relay.
        rhythm: the keepalive timing.
        message_bytes_max: the maximum envelope size.
        refuse_rate: counts an envelope of the given size against the remote relay's rate limit; returns a rejection if
            over the limit.
        block: the remote relay's IPv4 address or IPv6 /48, which counts as one sender for storage quotas; empty if it
            is not public.
        is_own, partner: see `Caller`. All relays of a partner have one `domain`, so they share the limit on links.
    """

    def speak(connection: WebSocketConnection) -> Rmb2:
        frames: Frames[OnLink] = Frames(Link(WINDOW, answers=False), exchange.metrics, socket.write)
        if partner is not None:
            from relay.connections.relays.partner import PartnerIntake

            slowed = PartnerIntake(exchange, partner, frames, connection.spawn, message_bytes_max=message_bytes_max)
            frames.link.allowance = slowed.allowance
            return Rmb2(connection, frames, slowed)
        policy = RelayPolicy(exchange, refuse_rate, Via(domain, block, is_own))
        intake = Rmb2Intake(exchange, policy, frames, connection.spawn, message_bytes_max=message_bytes_max)
        return Rmb2(connection, frames, intake)

    return WebSocketConnection(
        socket,
        RelayLink(domain, links),
        speak,
        rhythm=rhythm,
        metrics=exchange.metrics,
        on_pong=None,
        on_displaced=None,
    )
