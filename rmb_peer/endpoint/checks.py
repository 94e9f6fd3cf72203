"""Checks that need only the frame and the time: is it an envelope, alive, of a kind that we handle, and for us?

Pure. The checks are those of spec rmb 2.5, and those that spec rmb 10.1 to 10.3 asks for in addition.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import Envelope, destination_of, parse_envelope
from rmb_peer.protocol.errors import ClockSkew, MessageExpired, NotForUs, PeerError, UnsignedMessage
from rmb_peer.protocol.ids import ONCE_BYTES
from rmb_peer.protocol.large_envelope import CIPHER_FIELD
from rmb_peer.protocol.large_fields import Cut
from rmb_peer.protocol.lifetime import ttl_s
from rmb_peer.protocol.sealed.epochs import ReceivingEpoch
from rmb_peer.protocol.sealed.messages import NONCE
from rmb_peer.protocol.twin import Twin

CLOCK_SKEW_S_MAX = 600
"""How far ahead a sender's clock may be: a machine without time service drifts minutes, not hours."""

LIFETIME_S_ACCEPTED = 24 * 3600
"""Longest remaining life that is accepted, because repeats are remembered that long. Rust gateways give at most 1800 s;
the Go SDK sets no limit (spec rmb 2.4)."""

_MARK_BYTES = 16
_KINDS = ("request", "response", "error")


def _nothing() -> None:
    """For arrivals that no relay waits for."""


@dataclass(slots=True, eq=False)
class Arrival:
    """A message that came.

    A handler gets it when its signature has been checked, and calls `settle` when it is safe. Until then the relay
    keeps the message, and delivers it again if this process dies.

    Attributes:
        envelope: parsed; without its payload when that is large.
        source: who sent it; twin 0 for a relay.
        kind: "request", "response" or "error".
        ttl_s: seconds it has left.
        marks: names that make a repeat recognisable.
        size_bytes: of the frame.
        payload: in clear, once the message is verified.
        sender: the record of the source twin; `None` for a relay.
        large: where the payload is in the frame, when it is large.
        done: tells the relay that the message is safe.
        counted: tells the receiver that it may read more; `None` when it does not count.
        epoch: under which it was sealed; `None` for format 1.
        proof: the sender's checked signature of this request, if it gave one (spec sealed 7).
        rechecked: whether its sender has been looked up a second time.
    """

    envelope: Envelope
    source: Address
    kind: str
    ttl_s: int
    marks: tuple[str, ...]
    size_bytes: int
    payload: bytes = b""
    sender: Twin | None = None
    large: Cut | None = None
    done: Callable[[], None] = _nothing
    counted: "Callable[[Arrival], None] | None" = None
    epoch: ReceivingEpoch | None = None
    proof: dict[str, str] | None = None
    rechecked: bool = False

    @property
    def sealed(self) -> bool:
        """Whether its payload was encrypted on the way."""
        if self.epoch is not None:
            return True
        if self.large is not None:
            return self.large.number == CIPHER_FIELD
        return bool(self.envelope.WhichOneof("payload") == "cipher")

    def become_error(self, error: PeerError) -> None:
        """Stand for an error instead of an answer, so that whoever waits hears why it has none."""
        self.envelope.error.code, self.envelope.error.message = error.code, str(error)
        self.kind, self.payload, self.large = "error", b"", None

    def settle(self) -> None:
        """It is safe, or it is settled that it goes nowhere: the relay may forget it. Further calls do nothing."""
        if self.counted is not None:
            self.counted(self)
            self.counted = None
        done, self.done = self.done, _nothing
        done()


def examine(frame: bytes, own_twin: int, now_s: int, session: str | None = None) -> Arrival:
    """Parse and check a frame.

    Args:
        frame: as it came.
        own_twin: who we are.
        now_s: Unix time.
        session: of our connection; gateways have none.

    Raises:
        InvalidPayloadData: it is no envelope.
        NotForUs: it is addressed to somebody else, answers nothing, or is of a kind that only relays handle.
        UnsignedMessage: it claims to come from a relay, but is no error.
        MessageExpired: it has no lifetime left.
        ClockSkew: its time lies too far ahead.
        The last two carry the envelope as `about`, so that a request can be answered.
    """
    envelope = parse_envelope(frame)
    kind = envelope.WhichOneof("message")
    source, to = Address.from_message(envelope.source), envelope.destination
    if kind not in _KINDS:
        raise NotForUs(f"{kind or 'an envelope without a kind'} is nothing that a gateway handles")
    if not envelope.uid:
        raise NotForUs(f"{kind} without a uid: nothing can be matched with it")
    if source.twin == 0:
        if kind != "error" or envelope.HasField("signature"):
            raise UnsignedMessage(kind)
    elif to.twin != own_twin or (to.connection if to.HasField("connection") else None) != session:
        raise NotForUs(f"addressed to {destination_of(envelope)}, this is twin {own_twin}")
    timestamp = envelope.timestamp
    left_s = ttl_s(timestamp, envelope.expiration, now_s)
    if left_s is None:
        raise MessageExpired(envelope)
    if timestamp > now_s + CLOCK_SKEW_S_MAX:
        raise ClockSkew(f"timestamp is {timestamp - now_s} s in the future", envelope)
    if left_s > LIFETIME_S_ACCEPTED:
        raise ClockSkew(f"lifetime of {left_s} s exceeds {LIFETIME_S_ACCEPTED} s", envelope)
    return Arrival(envelope, source, kind, left_s, _marks(envelope, source, frame), len(frame))


def _marks(envelope: Envelope, source: Address, frame: bytes) -> tuple[str, ...]:
    """The signature refuses replays by anyone; `once` recognises an honest repeat that was signed anew.

    The uid is no mark: several messages may share it (spec rmb 10.3).
    """
    if not source.twin:
        return (_digest(frame),)
    if envelope.epoch:
        return ()  # see `mark_of_format_2`
    once, signature = envelope.once, _digest(b"%d:%s" % (source.twin, envelope.signature))
    return (signature, f"{source.twin}:{once.hex()}") if len(once) == ONCE_BYTES else (signature,)


def mark_of_format_2(arrival: Arrival, once: bytes) -> str:
    """One is enough, since nobody on the way can change `once` or the nonce. A copy in format 1 has it, too."""
    return f"{arrival.source.twin}:{(once if len(once) == ONCE_BYTES else arrival.envelope.signature[NONCE]).hex()}"


def _digest(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=_MARK_BYTES).hexdigest()
