"""The contract of a speaker, which sends envelopes to one other relay and says what became of each.

There are two: `PostSpeaker` sends single posts, which every relay understands (spec rmb 6.8); `LinkSpeaker` uses the
acknowledged link between relays of this project. `choosing.py` chooses between them.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True)
class QueuedEnvelope:
    """One envelope that waits for another relay.

    Attributes:
        id: of its entry in the outbox.
        data: the envelope as it came, byte for byte (spec rmb 2.2).
        expires_at_s: Unix seconds.
        tried: relays that had it already, see `candidates.Tried`; speakers ignore it.
        payers: in whose share it is, see `Outboxes.put`; speakers ignore that, too.
    """

    id: str
    data: bytes
    expires_at_s: int
    tried: str = ""
    payers: str = ""


@dataclass(frozen=True, slots=True)
class Accepted:
    """The other relay has it."""


@dataclass(frozen=True, slots=True)
class Rejected:
    """The other relay refuses it for good.

    Attributes:
        reason: short and fixed, for counting: "offline", "refused", "unknown", "too_large".
        text: for the requester.
    """

    reason: str
    text: str


@dataclass(frozen=True, slots=True)
class TryAgain:
    """No answer, or an answer that may be another one later.

    Attributes:
        reason: short and fixed, for counting: "unreachable", "timeout", "failing", "busy", "garbage".
        text: for the operator, and for the requester when there is no more time.
        after_s: how long the other relay asked us to wait; 0 when it said nothing.
    """

    reason: str
    text: str
    after_s: float = 0.0


PostResult = Accepted | Rejected | TryAgain


class Speaker(Protocol):
    """Speaks to one other relay, for one sender at a time."""

    async def deliver(self, batch: Sequence[QueuedEnvelope]) -> Sequence[PostResult]:
        """Send some envelopes, oldest first.

        Args:
            batch: at least one.

        Returns:
            a result for each of them, in their order. After the first `TryAgain` for one destination twin, all later
            results for that twin are `TryAgain`, too, so that nothing overtakes. Other twins may still be served. When
            the whole relay fails, every result after the first `TryAgain` is one.
        """
        ...

    async def close(self) -> None:
        """Close connections. Idempotent."""
        ...
