"""The wire format of requests and responses on a direct link between two peers.

Each request has its own QUIC stream, which also carries the response. Each side ends its message by closing its half of
the stream.
"""

from dataclasses import dataclass
from struct import Struct

from google.protobuf.message import DecodeError

from rmb_peer.protocol.bounded_parser import BoundedParser
from rmb_peer.protocol.errors import PeerError
from rmb_peer.protocol.pb.direct_pb2 import DirectHello

ALPN = b"rmb-direct/1"
"""The ALPN identifier of the direct-link protocol."""

HELLO = "direct.hello"
"""The command of the handshake request that opens a direct link. Its payload, a `Hello`, identifies the sender."""

QUESTION_BYTES_MAX = 64 * 1024
"""Maximum size of a request on a direct link. Larger requests go through relays."""

ANSWER_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of a response. Larger responses are rejected."""

COMMAND_BYTES_MAX = 255
TEXT_BYTES_MAX = 4096
"""Maximum size of the message in an error response."""

_HEAD = Struct(">HI")
HEAD_BYTES = _HEAD.size
"""Size of a response header: the error code, or 0, and the payload length."""

INSTANCE_BYTES = 8

_HELLOS = BoundedParser(DirectHello, fields_max=1024)


class BadFrame(PeerError):
    """The peer sent data that violates the direct-link protocol."""

    code = 400


@dataclass(frozen=True, slots=True)
class Question:
    """A request on a direct link: a command and its payload."""

    command: str
    payload: bytes = b""

    def to_bytes(self) -> bytes:
        """Encode the request as a one-byte command length, the command and the payload."""
        command = self.command.encode()
        if not 0 < len(command) <= COMMAND_BYTES_MAX:
            raise ValueError(f"a command must have 1 to {COMMAND_BYTES_MAX} bytes")
        return b"".join((bytes((len(command),)), command, self.payload))

    @classmethod
    def from_bytes(cls, data: bytes) -> "Question":
        """Decode a request.

        Raises:
            BadFrame: the data is not a valid request.
        """
        end = 1 + data[0] if data else 0
        if end < 2 or end > len(data):
            raise BadFrame("a request must begin with its command")
        try:
            return cls(data[1:end].decode(), data[end:])
        except UnicodeDecodeError:
            raise BadFrame("a command must be valid UTF-8") from None


@dataclass(frozen=True, slots=True)
class Reply:
    """A response or an error on a direct link, sent as a header followed by the payload.

    Attributes:
        payload: the response, or the error message.
        code: the error code, as on relays; 0 for success.
    """

    payload: bytes
    code: int = 0

    @classmethod
    def error(cls, code: int, text: str) -> "Reply":
        """Create an error response, truncating the message to `TEXT_BYTES_MAX`."""
        return cls(text.encode()[:TEXT_BYTES_MAX], min(max(code, 1), 0xFFFF))

    @property
    def head(self) -> bytes:
        """The encoded response header: the error code and the payload length."""
        return _HEAD.pack(self.code, len(self.payload))

    @staticmethod
    def read_head(data: bytes) -> tuple[int, int]:
        """Decode a response header, and return the error code and the payload length.

        Raises:
            BadFrame: the length exceeds `ANSWER_BYTES_MAX`.
        """
        code, size_bytes = _HEAD.unpack(data)
        if size_bytes > ANSWER_BYTES_MAX:
            raise BadFrame(f"a response of {size_bytes} bytes is too large")
        return code, size_bytes

    @property
    def text(self) -> str:
        """The payload decoded as an error message."""
        return self.payload[:TEXT_BYTES_MAX].decode(errors="replace")


@dataclass(frozen=True, slots=True)
class Hello:
    """The first message on a direct link, which identifies the sender (protobuf message `DirectHello`).

    It holds the sender's twin id and instance id. The instance id is random, and changes at every restart.
    """

    twin: int
    instance: bytes

    def to_bytes(self) -> bytes:
        """Encode this handshake message (twin id and process instance id) as a `DirectHello` protobuf message."""
        return DirectHello(twin=self.twin, instance=self.instance).SerializeToString()

    @classmethod
    def from_bytes(cls, data: bytes) -> "Hello":
        """Decode a handshake message (twin id and process instance id) from its `DirectHello` protobuf encoding.

        Raises:
            BadFrame: the data is not a valid hello.
        """
        try:
            decoded = _HELLOS.parse(data)
        except DecodeError:
            raise BadFrame("the first request is not a valid hello") from None
        if len(decoded.instance) != INSTANCE_BYTES:
            raise BadFrame(f"an instance id must have {INSTANCE_BYTES} bytes")
        return cls(decoded.twin, decoded.instance)
