"""The response and error types for the handlers of incoming requests."""

from typing import NamedTuple

from rmb_peer.protocol.causes import relay_cause, site_cause
from rmb_peer.protocol.errors import PeerError
from rmb_peer.protocol.lifetime import RESPONSE_LIFETIME_S, cap
from rmb_peer.protocol.pb.envelope_pb2 import Envelope


class Answer(NamedTuple):
    """A handler's response to a request.

    Attributes:
        payload: the response body.
        schema: the payload's content type.
        lifetime_s: how long relays keep the response for a caller that is offline.
        once: an optional 16-byte id by which the caller deduplicates a re-signed retransmission.
        traceparent: the W3C trace context.
    """

    payload: bytes
    schema: str | None = None
    lifetime_s: int = cap(RESPONSE_LIFETIME_S)
    once: bytes = b""
    traceparent: str | None = None

    def envelope(self, request: Envelope) -> Envelope:
        """Build the response envelope for `request`."""
        response = Envelope(uid=request.uid, expiration=self.lifetime_s, schema=self.schema, plain=self.payload)
        response.response.SetInParent()
        response.destination.CopyFrom(request.source)
        if self.once:
            response.once = self.once
        if self.traceparent:
            response.traceparent = self.traceparent
        return response


class ErrorAnswer(PeerError):
    """An error response with a code. A handler raises it to send one; `Endpoint.ask` raises it on receiving one.

    Attributes:
        code: the error code on the wire.
        text: the human-readable message.
        from_relay: whether a received error came from a relay, not from the twin that was called.
    """

    def __init__(self, code: int, text: str, *, from_relay: bool = False) -> None:
        super().__init__(text)
        self.from_relay = from_relay
        self.code = code
        self.text = text
        self.cause = relay_cause(text) if from_relay else site_cause(code, text)


class UnknownCommand(ErrorAnswer):
    """Error 404: the receiver has no handler for the requested command."""

    def __init__(self, command: str) -> None:
        super().__init__(404, f"unknown command '{command[:255]}'")
