"""Data types for outgoing envelopes, their delivery state, and the status of a relay link."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

from rmb_peer.protocol.link.outcomes import LinkOutcome


class DeliveryState(StrEnum):
    """How far a sent message is known to have travelled, according to the relay's acknowledgement."""

    READ_BY_RELAY = "read-by-relay"
    """Delivery status on rmb.1: the relay has read the message. That protocol cannot report what happened next."""
    STORED_AT_RELAY = "stored-at-relay"
    """Delivery status on rmb.2: the relay has stored the message in the destination's mailbox."""
    STORED_AT_PEER = "stored-at-peer"
    """Delivery status on rmb.2: the destination gateway has stored the message in a Redis list."""


@dataclass(slots=True, eq=False)
class OutgoingEnvelope:
    """An envelope to send. Its owner, usually the relay pool, calls exactly one of the three callbacks, once.

    Attributes:
        data: the serialised envelope.
        expires_at_s: expiry time in Unix seconds.
        arrived: called when the relay or the destination has received the envelope.
        refused: called with the reason when the relay rejects the envelope (rmb.2 only).
        expired: called if the envelope expires before a relay accepts it; the argument is true if a failed connection
            may have delivered it.
        uid, destination: for logging.
        relays: names of the relays in the destination's record, if known.
        number: sequence number in send order, set by the pool.
        tried: whether the envelope was passed to a connection.
        places: bit mask of the relays on which the envelope is queued or in flight, set by the pool.
        ended: whether a callback has been called, set by the pool.
        body: the suffix of `data` that is shared with other envelopes, if any.
        postponed: called before the outcome if the envelope starts to wait for a slow receiver; see `deferred`.
        is_request, is_fail_fast: what the envelope is, which decides whether it may wait.
    """

    data: bytes
    expires_at_s: int
    arrived: Callable[[DeliveryState], None]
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
    postponed: Callable[[LinkOutcome], None] = lambda why: None
    is_request: bool = True
    is_fail_fast: bool = False


@dataclass(frozen=True, slots=True)
class LinkStatus:
    """A snapshot of one relay link, for status output.

    Attributes:
        url: the relay's URL, without the token.
        connected: whether a WebSocket is open.
        protocol: "rmb.1" or "rmb.2" while connected.
        round_trip_s: the latest round-trip time, possibly of an earlier connection; `None` before the first pong.
        in_flight: number of sent envelopes that have no outcome yet.
        last_error: time (monotonic seconds) and description of the latest error, such as a disconnect.
        let_in: whether the relay has accepted the session. With rmb.1 this equals `connected`.
        sent_away_s: remaining reconnect delay that the relay requested.
        wrong_clock: description of the clock skew against the relay at the last connection attempt, if any.
        received: number of envelopes received on this connection.
        is_receiving: whether the relay may be holding envelopes back until earlier ones are processed.
        superseded: whether `last_error` is that another gateway connected with this identity.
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
    received: int = 0
    is_receiving: bool = False
    superseded: bool = False
