"""An outgoing message before encryption."""

from dataclasses import dataclass

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.pb.envelope_pb2 import Envelope


@dataclass(slots=True, repr=False)
class PlainMessage:
    """The fields of an `Envelope` that its sender chooses.

    Format 2 sends no such envelope, and a protobuf field takes ten times as long to read or write as an attribute.

    Attributes:
        kind: "request", "response" or "error".
        text: the command of a request, or the text of an error.
        code: the code of an error.
    """

    kind: str | None
    uid: str
    destination: Address
    timestamp: int
    expiration: int
    once: bytes = b""
    payload: bytes = b""
    schema: str | None = None
    traceparent: str | None = None
    text: str = ""
    tags: str | None = None
    unordered: bool = False
    stream: bool = False
    code: int = 0

    @classmethod
    def of(cls, envelope: Envelope) -> "PlainMessage":
        """Read an unencrypted envelope."""
        kind = envelope.WhichOneof("message")
        has = envelope.HasField
        return cls(
            kind,
            envelope.uid,
            Address.from_message(envelope.destination),
            envelope.timestamp,
            envelope.expiration,
            envelope.once,
            envelope.plain,
            envelope.schema if has("schema") else None,
            envelope.traceparent or None,
            envelope.request.command if kind == "request" else envelope.error.message if kind == "error" else "",
            envelope.tags if has("tags") else None,
            envelope.unordered,
            envelope.stream,
            envelope.error.code if kind == "error" else 0,
        )

    def copy_for(self, uid: str, destination: Address, once: bytes) -> "PlainMessage":
        """Return a copy for another receiver."""
        return PlainMessage(
            self.kind, uid, destination, self.timestamp, self.expiration, once, self.payload, self.schema,
            self.traceparent, self.text, self.tags, self.unordered, self.stream, self.code,
        )  # fmt: skip

    def to_envelope(self) -> Envelope:
        """Build the unencrypted envelope, without a source. Twin 0 stands for no destination."""
        envelope = Envelope(
            uid=self.uid,
            timestamp=self.timestamp,
            expiration=self.expiration,
            once=self.once or None,
            schema=self.schema,
            traceparent=self.traceparent,
            tags=self.tags,
            unordered=self.unordered or None,
            stream=self.stream or None,
        )
        if self.destination.twin:
            self.destination.write_to(envelope.destination)
        if self.kind == "error":
            envelope.error.code = self.code
            envelope.error.message = self.text
            return envelope
        if self.kind == "request":
            envelope.request.command = self.text
        else:
            envelope.response.SetInParent()
        envelope.plain = self.payload
        return envelope
