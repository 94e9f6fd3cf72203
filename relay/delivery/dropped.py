"""Metrics and error replies for envelopes that expire in a mailbox or are evicted from it."""

from relay.delivery.error_replies import ErrorReplies
from relay.mailboxes.base import Why
from relay.monitoring.metrics import Metrics
from relay.routing_rules import EXPIRED
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.pb.envelope_pb2 import Envelope


class DropHandler:
    """Counts envelopes that expired in a mailbox or were evicted from it, and sends an error reply to the sender of
    each dropped request.
    """

    def __init__(self, error_replies: ErrorReplies, metrics: Metrics, retain_age_s: int) -> None:
        self._error_replies = error_replies
        self._metrics = metrics
        self._texts: dict[Why, str] = {
            "expired": EXPIRED.text,
            "age": f"message dropped: no message waits for more than {retain_age_s} s at this relay",
            "cap": "message dropped: the mailbox of its receiver was full, and newer messages came",
            "removed": "message dropped: its receiver was removed from the network",
        }

    def gone(self, envelope: Envelope, why: Why) -> None:
        """Count an envelope dropped from a mailbox for reason `why`; for a request, send its sender an error."""
        self._metrics.dropped[why] += 1
        if why != "excluded":  # that sender may receive nothing
            self._error_replies.tell_soon(envelope, self._texts[why])

    def made_room(self, data: bytes) -> None:
        """Handle an envelope that was evicted from a full mailbox.

        Count it as dropped. If it is a request, send the requester an error reply.
        """
        try:
            envelope = parse_envelope(data)
        except InvalidPayloadData:
            envelope = Envelope()  # not an envelope, so there is no requester to notify
        self.gone(envelope, "cap")
