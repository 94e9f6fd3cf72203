"""Sends the frames of streams as responses under a uid of their own, which other implementations drop."""

from collections import Counter
from collections.abc import Callable
from functools import partial

from google.protobuf.message import DecodeError

from rmb_peer.endpoint.drafts import Draft
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.gate import Gate
from rmb_peer.endpoint.in_flight_limit import InFlightLimit
from rmb_peer.endpoint.large import DecodedPayload
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.bounded_parser import BoundedParser
from rmb_peer.protocol.causes import Cause
from rmb_peer.protocol.errors import RequestExpired, RmbError
from rmb_peer.protocol.lifetime import ERROR_LIFETIME_S
from rmb_peer.protocol.names import FAIL_FAST, STREAM_UID_PREFIX
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.pb.stream_pb2 import StreamFrame
from rmb_peer.streaming.core.limits import WINDOW_PARTS

FRAME_LIFETIME_S = 300
"""Lifetime of a frame's envelope. A frame that expires is sent again like any lost one."""

INLINE_BYTES_MAX = 2**20
"""Size up to which a frame is sealed on the event loop, which takes about a millisecond."""

SMALL_UNSENT_MAX = 4096
SMALL_UNSENT_BYTES_MAX = 4 * 2**20
"""Limits on the acknowledgements and errors that no relay has accepted yet. Further ones are dropped and counted."""

FRAME_PARTS_MAX = 2 * WINDOW_PARTS
"""Maximum number of parts in a received frame. A sender's credit ends well before."""

NO_ROUTE = "frame without route"
"""The label for those of the unsent frames whose destination was offline, or that expired in the wait for a relay."""

_FRAMES = BoundedParser(StreamFrame, fields_max=16_384)
_ACK_TAG = StreamFrame(ack={}).SerializeToString()[:1]

Done = Callable[[RmbError | None], None]


class Wire:
    """Sends and parses frames.

    Attributes:
        counts: the events of all streams, by the label that they have in the metrics.
    """

    def __init__(self, endpoint: Endpoint) -> None:
        self.counts: Counter[str] = Counter()
        self._endpoint = endpoint
        self._small_unsent = InFlightLimit(SMALL_UNSENT_MAX, SMALL_UNSENT_BYTES_MAX)

    @property
    def gate(self) -> Gate:
        """Says with whom frames may be exchanged."""
        return self._endpoint.gate

    def parse(self, data: bytes, *kinds: str) -> StreamFrame | None:
        """Return the frame in `data`. If it is invalid or not of one of `kinds`, count it and return `None`."""
        try:
            frame = _FRAMES.parse(data)
        except DecodeError:
            frame = StreamFrame()
        if frame.WhichOneof("kind") in kinds and len(frame.parts.parts) <= FRAME_PARTS_MAX:
            return frame
        self.counts["frame unusable"] += 1
        return None

    def send(self, to: Address, uid: str, data: bytes, done: Done, *, live: bool = False) -> None:
        """Send a serialised frame. `done` is called once: with `None` when a relay has it, or with the error.

        A `live` frame is not stored for an offline receiver, and later messages may overtake it.
        """
        envelope = _frame_envelope(to, uid)
        large = None
        if live:
            envelope.tags = FAIL_FAST
            envelope.unordered = True
        if len(data) <= INLINE_BYTES_MAX:
            envelope.plain = data
        else:
            large = DecodedPayload(data)
        self._endpoint.send(Draft(envelope, lambda _: done(None), partial(self._failed, done), large))

    def send_ack(self, to: Address, uid: str, frame: StreamFrame) -> None:
        """Send an acknowledgement. It may be lost, since a later one replaces it."""
        envelope = _frame_envelope(to, uid)
        envelope.plain = frame.SerializeToString()
        self._send_small(envelope)

    def send_error(self, to: Address, uid: str, code: int, text: str) -> None:
        """Send a plain error response, which every implementation understands."""
        envelope = Envelope(uid=uid, expiration=ERROR_LIFETIME_S)
        to.write_to(envelope.destination)
        envelope.error.code = code
        envelope.error.message = text
        self._send_small(envelope)

    def _send_small(self, envelope: Envelope) -> None:
        """Send an envelope within the limit. It leaves the limit if a relay defers it, so one twin cannot fill that."""
        held = [envelope.ByteSize()]
        if not self._small_unsent.enter(held[0]):
            self.counts["frame not sent"] += 1
            return

        def leave(_: object) -> None:
            if held:
                self._small_unsent.leave(held.pop())

        self._endpoint.send(Draft(envelope, leave, partial(self._failed, leave), postponed=leave))

    def _failed(self, done: Done, error: RmbError) -> None:
        self.counts["frame not sent"] += 1
        if error.cause in (Cause.OFFLINE, Cause.EXPIRED) or error.code == RequestExpired.code:
            self.counts[NO_ROUTE] += 1
        done(error)


def is_ack(data: bytes) -> bool:
    """Return whether a serialised frame is an acknowledgement, without parsing it."""
    return data[:1] == _ACK_TAG


def _frame_envelope(to: Address, uid: str) -> Envelope:
    envelope = Envelope(uid=STREAM_UID_PREFIX + uid, expiration=FRAME_LIFETIME_S)
    to.write_to(envelope.destination)
    envelope.response.SetInParent()
    return envelope
