"""Every way in which a durable message can end, and what follows from it. No I/O.

An accepted message has exactly one ending for each destination. Only a one-way message leaves a dead letter: the caller
of any other gets the error. `docs/reference/endings.md` has the same table.
"""

from enum import Enum
from typing import Literal, NamedTuple

Work = Literal["not run", "failed", "may be done", "done"]
Key = Literal["free", "taken", "unknown"]
Site = Literal["sender", "receiver"]
Offer = Literal["retry", "retry with a warning"]


class Rule(NamedTuple):
    """One row of the table.

    Attributes:
        label: the `ending` of its dead letter.
        work: what handlers have done with the message, or with another that has its key.
        key: the state of its idempotency key at the receiver.
        letter_at: the site that gets a dead letter, if any.
        is_offered: whether that site is asked to retry it.
        bypasses_key: a retry runs although the key is taken, because this very message has taken it.
    """

    label: str
    work: Work
    key: Key
    letter_at: Site | None = None
    is_offered: bool = False
    bypasses_key: bool = False

    @property
    def offer(self) -> Offer | None:
        """What the status offers for the dead letter."""
        if not self.is_offered:
            return None
        return "retry with a warning" if self.work == "may be done" else "retry"


class Ending(Enum):
    """The table."""

    FINISHED = Rule("finished", "done", "taken")
    UNANSWERED = Rule("unanswered", "may be done", "taken")
    DUPLICATE = Rule("duplicate", "may be done", "unknown")
    CANCELLED = Rule("cancelled", "may be done", "unknown")
    REPLACED = Rule("replaced", "not run", "free")
    UNDELIVERED = Rule("undelivered", "not run", "free", "sender", is_offered=True)
    UNTAKEN = Rule("untaken", "not run", "free", "sender", is_offered=True)
    FAILED = Rule("failed", "failed", "taken", "sender", is_offered=True, bypasses_key=True)
    INTERRUPTED = Rule("interrupted", "may be done", "taken", "sender", is_offered=True, bypasses_key=True)
    UNCONFIRMED = Rule("unconfirmed", "may be done", "unknown", "sender", is_offered=True)
    DECLINED = Rule("declined", "not run", "free", "sender")
    GIVEN_UP = Rule("given-up", "may be done", "taken", "sender", bypasses_key=True)
    KEY_TAKEN = Rule("key-taken", "may be done", "unknown", "sender")
    SECOND_COPY = Rule("second-copy", "may be done", "unknown", "receiver")


_BY_LABEL = {ending.value.label: ending for ending in Ending}


def ending_named(label: str) -> Ending:
    """Return the ending of a durable message's dead letter. One without a label, as of 0.8.0, may have run."""
    return _BY_LABEL.get(label, Ending.UNCONFIRMED)
