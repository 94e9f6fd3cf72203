"""An envelope on its way to a relay, and how far it is known to have come."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

from rmb_peer.protocol.link.outcomes import LinkOutcome


class Reached(StrEnum):
    """Where a message is, as far as the link tells. The names of the states are those of architecture 4."""

    READ_BY_RELAY = "read-by-relay"
    """rmb.1: the relay has read it; what it did with it, it cannot say."""
    STORED_AT_RELAY = "stored-at-relay"
    """rmb.2: in the destination's mailbox."""
    STORED_AT_PEER = "stored-at-peer"
    """rmb.2: the destination gateway has it in a list."""


@dataclass(slots=True, eq=False)
class OutgoingEnvelope:
    """One envelope to send. Exactly one of its three callbacks is called, once, by its owner: usually the pool.

    Attributes:
        data: serialised envelope.
        expires_at_s: Unix seconds after which sending it is pointless.
        arrived: the relay has it, or the peer.
        refused: the relay says that it goes nowhere (rmb.2 only), and why.
        expired: its time ran out before a relay took it; true when a connection that died may have carried it.
        uid, destination: for log lines.
        relays: names of the relays in the destination's record, if they are known.
        number: its place in the order of sending; the pool sets it.
        tried: whether a connection has taken it.
        places: the relays that have it, or that it waits for, as bits; the pool's.
        ended: whether a callback has been called; the pool's.
        body: the end of `data`, if other envelopes have it, too.
    """

    data: bytes
    expires_at_s: int
    arrived: Callable[[Reached], None]
    refused: Callable[[LinkOutcome], None]
    expired: Callable[[bool], None]
    uid: str
    destination: str
    relays: frozenset[str] = frozenset()
    number: int = 0
    tried: bool = False
    places: int = 0
    ended: bool = False
    body: bytes = b""


@dataclass(frozen=True, slots=True)
class LinkStatus:
    """How one link is doing, for people.

    Attributes:
        url: of the relay, without the token.
        connected: whether a WebSocket is open.
        protocol: "rmb.1" or "rmb.2" while connected.
        round_trip_s: of the last ping that was answered, also of an earlier connection; `None` before the first.
        in_flight: parcels that went out and have not ended.
        last_error: the last trouble, such as the end of a connection: when (monotonic seconds), and what.
        let_in: whether the relay has taken our session. Over rmb.1 a connection is all that it says.
        sent_away_s: how long we stay away because the relay said so.
        wrong_clock: how our clock differs from the time that the relay gave at the last connection attempt.
    """

    url: str
    connected: bool
    protocol: str | None
    round_trip_s: float | None
    in_flight: int
    last_error: tuple[float, str] | None
    let_in: bool = False
    sent_away_s: float = 0.0
    wrong_clock: str | None = None
