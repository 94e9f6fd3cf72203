"""The settings with which an endpoint connects to its relays."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from rmb_peer.protocol.envelope import MESSAGE_BYTES_MAX
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL
from rmb_peer.transport.relay_link import no_ticket


@dataclass(frozen=True, slots=True)
class Relays:
    """The relay connection settings of an endpoint.

    Attributes:
        urls: 1 to 4 relays, the preferred one first.
        offers: subprotocols offered besides rmb.1.
        ticket_of: returns the ticket for a relay URL.
        message_bytes_max: size limit of an envelope, in both directions.
        metered: keep idle connections open with as little traffic as possible.
        holds_lease: see `RelayPool`.
    """

    urls: Sequence[str]
    offers: Sequence[str] = (SUBPROTOCOL,)
    ticket_of: Callable[[str], str | None] = no_ticket
    message_bytes_max: int = MESSAGE_BYTES_MAX
    metered: bool = False
    holds_lease: bool = False
