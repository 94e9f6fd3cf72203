"""A dead letter as an operator's commands see it. No I/O."""

from dataclasses import dataclass, field

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues import keys
from rmb_peer.queues.codec import json_fields


@dataclass(frozen=True, slots=True)
class Letter:
    """A dead letter as stored in Redis.

    Attributes:
        id: its stream id.
        at_s: the time at which it was stored, in Unix seconds.
        kind, reason, raw, uid, list_name: see `queues.DeadLetter`.
        order: for a durable message, digits that sort like the order in which it was accepted; else empty.
    """

    id: str
    at_s: float
    kind: str
    reason: str
    raw: bytes
    uid: str
    list_name: str
    order: str = field(default="", kw_only=True)

    @property
    def goes_back_to(self) -> str | None:
        """The Redis list to which the message is pushed if the operator retries this dead letter.

        It is `None` for a message from another gateway that only its sender can resend.
        """
        if self.list_name.startswith(keys.OWN_PREFIX):  # an application can write dead letters
            return None
        return {"request": keys.LOCAL_REQUESTS, "response": keys.LOCAL_REPLIES}.get(
            self.kind if not self.list_name else "", self.list_name or None
        )

    def predates(self, time_s: int) -> bool:
        """Return whether the message was accepted, or else the letter was stored, by this Unix second."""
        return int(self.order[:10] if self.order[:10].isdecimal() else self.at_s) <= time_s

    @property
    def reference(self) -> str | None:
        """The reference string that the calling program gave the message (its JSON field `ref`), or `None`."""
        try:
            return json_fields.optional_text(json_fields.object_of(self.raw), "ref")
        except BadRequest:
            return None
