"""Data types of the rmb.2 link: delivery outcomes, flow control windows and the protocol error."""

from dataclasses import dataclass
from enum import IntEnum

from rmb_peer.protocol.errors import PeerError

SUBPROTOCOL = "rmb.2"
"""The `Sec-WebSocket-Protocol` value that a client offers and a supporting relay selects (RFC 6455, 1.9)."""

REASON_BYTES_MAX = 512
"""Maximum size of the text that explains to the peer why an envelope was rejected.

It is enough for one sentence with names in it.
"""


class OutcomeCode(IntEnum):
    """The delivery result of an envelope on an rmb.2 link. The values match `schemas/link.proto`."""

    SAFE = 0
    """Delivery result: the envelope is stored so that it survives a process crash, either in the relay's storage or in
    a Redis list of the gateway.
    """
    AT_PEER = 1
    """Delivery result: the destination gateway has stored the envelope in a Redis list.

    Only a relay reports this, to the sending gateway.
    """
    REFUSED = 2
    """The envelope was rejected and not delivered; `LinkOutcome` carries the error code and the reason."""


class LinkBroken(PeerError):
    """The peer violated the link protocol, so the connection must be closed."""


@dataclass(frozen=True, slots=True)
class LinkOutcome:
    """The delivery outcome of one envelope.

    Attributes:
        ending: stored, delivered to the peer, or rejected.
        code: the error code of a rejection.
        reason: the reason for a rejection, in one sentence.
        retry_after_ms: how long to wait before retrying a rejected envelope. 0 means that no delay is given; it does
            not say whether a retry can succeed.
        deferred: the rejection only asks the sender to wait; see rule 10 in DESIGN.md.
    """

    ending: OutcomeCode
    code: int = 0
    reason: str = ""
    retry_after_ms: int = 0
    deferred: bool = False


IS_SAFE = LinkOutcome(OutcomeCode.SAFE)
IS_AT_PEER = LinkOutcome(OutcomeCode.AT_PEER)


@dataclass(frozen=True, slots=True)
class Block:
    """A client's request that the relay reject one twin's envelopes to it.

    Attributes:
        twin: the sender.
        seconds: for how long; 0 ends the block.
        responses: reject its responses and errors too, not only its requests.
    """

    twin: int
    seconds: int
    responses: bool = False


@dataclass(slots=True)
class Run:
    """One delivery result (stored, delivered or rejected) for several consecutive envelopes on an rmb.2 link.

    It covers the sequence numbers from `first` to `first + more`.
    """

    first: int
    more: int
    outcome: LinkOutcome


@dataclass(frozen=True, slots=True)
class Window:
    """A flow control window: the limit on envelopes in flight.

    Attributes:
        messages: maximum number of envelopes.
        size_bytes: maximum total size; a single envelope may exceed it.
    """

    messages: int
    size_bytes: int

    def has_room(self, messages: int, size_bytes: int, next_bytes: int) -> bool:
        """Return whether an envelope of `next_bytes` fits while `messages` totalling `size_bytes` are in flight."""
        if messages == 0:
            return self.messages > 0
        return messages < self.messages and size_bytes + next_bytes <= self.size_bytes


FIRST_WINDOW = Window(64, 256 * 1024)
"""The limit on the number and bytes of unacknowledged envelopes that applies until the peer announces its own limit.

It is enough for the first round trip.
"""


@dataclass(frozen=True, slots=True)
class Allowance:
    """The state of a receiver's rate limit: its messages per second, and how many it would read now without a pause."""

    per_s: int
    left: int
