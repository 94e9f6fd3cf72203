"""The transport interface (`RelayTransport`): sends envelopes to one remote relay and reports a result for each.

`PostTransport` uses HTTP posts, which every relay supports (spec rmb 6.8); `RelayLinkTransport` uses the acknowledged
link between rmb-peer relays. `transport_selection.py` selects one of them.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Protocol

from rmb_peer.protocol.causes import Cause, relay_cause
from rmb_peer.protocol.link.outcomes import Allowance


@dataclass(frozen=True, slots=True)
class QueuedEnvelope:
    """An envelope queued in the outbox of a remote relay.

    Attributes:
        id: its stream entry id.
        data: the envelope as received, byte for byte (spec rmb 2.2).
        expires_at_s: when it expires, in Unix seconds.
        tried: the relays already tried, see `candidates.Tried`; transports ignore it.
        payers: the names of the senders whose storage quotas it counts against, see `Outboxes.put`; transports ignore
            it.
    """

    id: str
    data: bytes
    expires_at_s: int
    tried: str = ""
    payers: str = ""


@dataclass(frozen=True, slots=True)
class Accepted:
    """The delivery result for an envelope that the remote relay accepted.

    Attributes:
        allowance: the state of a partner's rate limit at the end of the batch.
    """

    allowance: Allowance | None = None


@dataclass(frozen=True, slots=True)
class Rejected:
    """The delivery result for an envelope that the remote relay rejected permanently.

    Attributes:
        reason: a fixed label, such as "offline", "refused", "unknown" or "too_large".
        text: the error message for the requester.
        allowance: see `Accepted`.
        is_unauthorized: whether the remote relay does not know this one. It may learn of it soon.
    """

    reason: str
    text: str
    allowance: Allowance | None = None
    is_unauthorized: bool = field(default=False, compare=False)


@dataclass(frozen=True, slots=True)
class TryAgain:
    """The delivery result for a temporary failure: no response, or a retryable error.

    Attributes:
        reason: a fixed label, such as "unreachable", "timeout", "failing", "busy" or "garbage".
        text: the message for the operator, and for the requester if the envelope cannot wait.
        after_s: the retry delay that the remote relay requested; 0 for none.
    """

    reason: str
    text: str
    after_s: float = 0.0

    @property
    def cause(self) -> Cause:
        """The cause that the remote relay gave."""
        return relay_cause(self.text)


PostResult = Accepted | Rejected | TryAgain


def allowance_in(results: Sequence[PostResult]) -> Allowance | None:
    """Return the state of the remote relay's rate limit after a batch, if it is known."""
    return next((result.allowance for result in results if not isinstance(result, TryAgain)), None)


class RelayTransport(Protocol):
    """Interface for sending envelopes to one remote relay, by WebSocket or HTTP POST."""

    @property
    def can_overlap(self) -> bool:
        """Whether `deliver` may be called now although earlier calls have not ended. Each flow then keeps its order."""
        return False

    async def deliver(self, batch: Sequence[QueuedEnvelope]) -> Sequence[PostResult]:
        """Send a non-empty batch of envelopes, oldest first, and return one result per envelope, in order.

        After a `TryAgain` for a destination twin, all later results for that twin are `TryAgain` too, to preserve
        order; other twins may still succeed. If the whole relay fails, all results after the first `TryAgain` are
        `TryAgain`.
        """
        ...

    async def close(self) -> None:
        """Close the transport's connections. Idempotent."""
        ...
