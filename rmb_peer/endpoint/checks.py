"""A received message, and its checks: syntax, kind, destination and lifetime, and later its payload. No I/O.

These are the checks of spec rmb 2.5, plus those of spec rmb 10.1 to 10.3.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import destination_of, parse_envelope
from rmb_peer.protocol.errors import ClockSkew, MessageExpired, NotForUs, PeerError, UnsignedMessage
from rmb_peer.protocol.ids import ONCE_BYTES
from rmb_peer.protocol.large_envelope import CIPHER_FIELD, LARGE_BYTES
from rmb_peer.protocol.large_fields import Cut
from rmb_peer.protocol.lifetime import ttl_s
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.pb.sealed_pb2 import Box
from rmb_peer.protocol.sealed.epochs import ReceivingEpoch
from rmb_peer.protocol.sealed.messages import NONCE, payload_of
from rmb_peer.protocol.sealed.proofs import check_proof
from rmb_peer.protocol.twin import Twin

CLOCK_SKEW_S_MAX = 600
"""How far a message's timestamp may be in the future. An unsynchronised clock drifts by minutes, not hours."""

LIFETIME_S_ACCEPTED = 24 * 3600
"""Longest remaining lifetime, in seconds, that a received message may have. It is limited because the message's
deduplication keys are kept for that long.

Rust gateways set at most 1800 s; the Go SDK sets no limit (spec rmb 2.4).
"""

_MARK_BYTES = 16
_KINDS = ("request", "response", "error")


def _nothing() -> None:
    """Do nothing; the default acknowledgement callback, for messages that no relay is waiting on."""


@dataclass(slots=True, eq=False)
class Arrival:
    """A received message.

    A handler gets it after signature verification, and acknowledges it with `settle`. Until then the relay keeps the
    message, and redelivers it if this process dies.

    Attributes:
        envelope: the parsed envelope, without its payload if that is large.
        source: the sender's address; twin 0 for a relay.
        kind: "request", "response" or "error".
        ttl_s: remaining lifetime in seconds.
        marks: deduplication keys.
        size_bytes: size of the frame, plus that of the decompressed payload if it is compressed.
        payload: the plaintext, once the message is verified.
        sender: the source twin's registry record; `None` for a relay.
        large: the payload's position in the frame, if the payload is large.
        done: acknowledges the message to the relay.
        counted: releases the message's slot in the receiver's flow control; `None` if it holds none.
        epoch: the epoch under which it was sealed; `None` for format 1.
        proof: the sender's verified signature of this request, if there is one (spec sealed 7).
        rechecked: whether the sender has been looked up a second time.
        box: the decrypted metadata of a format 2 message.
        uid, command, source_text: copies that are cheaper to read; set once the message is verified.
        is_set_aside: whether it was acknowledged unverified, because its sender could not be looked up.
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
    box: Box | None = None
    uid: str = ""
    command: str = ""
    source_text: str = ""
    is_set_aside: bool = False

    @property
    def is_costly(self) -> bool:
        """Whether the payload is large or compressed, and so must not be read before the message is authorized."""
        return self.large is not None or (
            self.box is not None and bool(self.box.compressed_key or self.box.decompressed_bytes)
        )

    @property
    def is_large(self) -> bool:
        """Whether the payload is too large to process in one step of the event loop.

        Both its size on the wire and its decompressed size count.
        """
        return self.large is not None or (self.box is not None and self.box.decompressed_bytes > LARGE_BYTES)

    @property
    def sealed(self) -> bool:
        """Whether the payload was encrypted in transit."""
        if self.epoch is not None:
            return True
        if self.large is not None:
            return self.large.number == CIPHER_FIELD
        return bool(self.envelope.WhichOneof("payload") == "cipher")

    def become_error(self, error: PeerError) -> None:
        """Turn this received response into an error message with the code and text of `error`.

        This tells the local caller why the response was rejected.
        """
        self.envelope.error.code = error.code
        self.envelope.error.message = str(error)
        self.kind = "error"
        self.payload = b""
        self.large = None

    def settle(self) -> None:
        """Acknowledge the message, once it is stored or discarded, so that the relay can delete it. Idempotent."""
        if self.counted is not None:
            self.counted(self)
            self.counted = None
        done, self.done = self.done, _nothing
        done()


def examine(frame: bytes, own_twin: int, now_s: int, session: str | None = None) -> Arrival:
    """Parse a received frame and validate its kind, destination and lifetime. The signature is not checked.

    Args:
        frame: the bytes as received.
        own_twin: the local twin id.
        now_s: Unix time.
        session: the local session name; gateways have none.

    Raises:
        InvalidPayloadData: the frame is not an envelope.
        NotForUs: it has another destination, has no uid, or is of a kind that only relays handle.
        UnsignedMessage: it claims to come from a relay, but is not an error.
        MessageExpired: it has expired.
        ClockSkew: its timestamp or expiry is too far in the future.
        The last two carry the envelope as `about`, so that a request can get an error response.
    """
    envelope = parse_envelope(frame)
    kind = envelope.WhichOneof("message")
    source = Address.from_message(envelope.source)
    to = envelope.destination
    if kind not in _KINDS:
        raise NotForUs(f"{kind or 'an envelope without a kind'} is not a message kind that a gateway handles")
    if not envelope.uid:
        raise NotForUs(f"{kind} without a uid: a uid is needed to match requests and responses")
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
    marks = () if source.twin and envelope.epoch else _dedup_keys(envelope, source, frame)  # see `mark_of_format_2`
    return Arrival(envelope, source, kind, left_s, marks, len(frame))


def _dedup_keys(envelope: Envelope, source: Address, frame: bytes) -> tuple[str, ...]:
    """Return the keys by which a duplicate of this envelope is recognised.

    A hash of the signature blocks replays by anyone. The message id in the `once` field detects a retransmission that
    was signed again. The correlation id (uid) is not a key, because several messages may share it (spec rmb 10.3).
    """
    if not source.twin:
        return (_digest(frame),)
    once = envelope.once
    signature = _digest(b"%d:%s" % (source.twin, envelope.signature))
    return (signature, f"{source.twin}:{once.hex()}") if len(once) == ONCE_BYTES else (signature,)


def open_format_2(arrival: Arrival, body: bytes | memoryview) -> bytes:
    """Decrypt, decompress and return the payload of a format 2 message whose metadata (`box`) is already decrypted.

    Also set `arrival.marks` to the deduplication key. A request may carry a proof that third parties can verify. That
    proof is checked and stored in `arrival.proof`.
    """
    box = arrival.box
    assert arrival.epoch is not None
    assert box is not None
    payload = payload_of(box, body)
    arrival.marks = (mark_of_format_2(arrival, box.once),)
    if proof := box.proof:
        arrival.proof = check_proof(arrival.envelope, payload, proof, arrival.epoch.head.sender.signer)
    return payload


def mark_of_format_2(arrival: Arrival, once: bytes) -> str:
    """Return the deduplication key of a message in the forward-secret encryption format (format 2).

    The key is derived from `once`, the message id that retransmissions keep. Without that id, the encryption nonce is
    used. Neither value can be altered in transit, so the message needs no second deduplication key. A key from `once`
    also matches a retransmission in format 1.
    """
    return f"{arrival.source.twin}:{(once if len(once) == ONCE_BYTES else arrival.envelope.signature[NONCE]).hex()}"


def _digest(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=_MARK_BYTES).hexdigest()
