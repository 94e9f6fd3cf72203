"""Outgoing messages with their options and callbacks.

The send pipeline works on a `Sending`. Most callers pass a `Draft`, which needs no subclass.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from rmb_peer.endpoint.large import LargePayload
from rmb_peer.protocol.errors import OtherError, RefusedByRelay, RmbError
from rmb_peer.protocol.link.outcomes import LinkOutcome
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.plain_message import PlainMessage
from rmb_peer.protocol.sealed.messages import Body
from rmb_peer.transport.outgoing_envelope import DeliveryState

EXPIRED_TEXT = "response has expired before sending!"
"""The error text for a message that expired before it was sent.

It says "response" even for requests, because existing clients match this text (spec rmb 5.4).
"""

MAYBE_ARRIVED_TEXT = "message has expired before a relay acknowledged it: it may have arrived"
"""The error for a message that expired after it was written to a connection that then failed."""


@dataclass(slots=True, repr=False)
class SharedPayload:
    """A cache of one encrypted payload, so that a message to several receivers is encrypted only once.

    All outgoing messages that share the cache must have the same payload and `signed` flag.

    Attributes:
        sealed: the encrypted payload and the payload's hash; `None` before encryption. The hash is set only for
            `signed` messages, which carry a proof for third parties.
        uncompressed: if the message asks for compression, the cache for receivers that do not accept it.
    """

    sealed: tuple[Body, bytes] | None = None
    uncompressed: "SharedPayload | None" = None


class SendBarrier:
    """A gate that holds back outgoing messages: it collects callbacks until `release` is called, and then runs them in
    order.

    It cannot be closed again.
    """

    __slots__ = ("_steps",)

    def __init__(self) -> None:
        self._steps: list[Callable[[], None]] | None = []

    def then(self, step: Callable[[], None]) -> None:
        """Run `step` when the barrier is released, or immediately if it already is."""
        if self._steps is None:
            step()
        else:
            self._steps.append(step)

    def release(self) -> None:
        """Stop holding back outgoing messages: run the callbacks that were deferred with `then`, in order."""
        steps, self._steps = self._steps, None
        for step in steps or ():
            step()


def _ignore(_: object) -> None:
    """Do nothing; the default callback for the success or failure of an outgoing message."""


class Draft(NamedTuple):
    """An outgoing message before it is encrypted, timestamped and signed, with callbacks for the outcome.

    Attributes:
        envelope: may be modified in place when it is sent.
        arrived: called on success, with how far the message is known to have got, such as into the receiver's mailbox.
        failed: called on failure, with the reason.
        large: the payload if it is large; the envelope then has none.
        hold: until this barrier is released, the message is not sent, and no callback runs.
        postponed: called with the reason if a relay makes this message wait; see `Retries` and `Deferred`.
        shared: caches the encrypted payload if it goes to several receivers.
        signed: attach a proof of this request that third parties can verify; requires format 2.
        any_format: this is only the rejection of a format 1 message, so it may use format 1 even if the receiver is
            known to support format 2.
        compress: compress the payload if the receiver accepts that; a request asks the same for its responses.
        accounts: the message fails unless each of these is the receiver's account, or an earlier one of it.
    """

    envelope: Envelope
    arrived: Callable[[DeliveryState], None] = _ignore
    failed: Callable[[RmbError], None] = _ignore
    large: LargePayload | None = None
    hold: SendBarrier | None = None
    postponed: Callable[[RmbError], None] = _ignore
    shared: SharedPayload | None = None
    signed: bool = False
    any_format: bool = False
    compress: bool = False
    accounts: tuple[bytes, ...] = ()

    @property
    def payload_bytes(self) -> int:
        """The size of the payload in bytes."""
        return len(self.envelope.plain) if self.large is None else self.large.payload_bytes

    def step(self, what: Callable[[], None]) -> None:
        """Run the callback `what` as soon as this outgoing message may proceed.

        It runs immediately, unless a barrier (`hold`) blocks the message. It then runs when the barrier is released.
        """
        if self.hold is None:
            what()
        else:
            self.hold.then(what)


class Sending(ABC):
    """A message on its way to one receiver. The pipeline modifies it. See `Draft` for the attributes."""

    __slots__ = ("accounts", "any_format", "compress", "large", "message", "shared", "signed")

    is_patient = False
    """Whether a request waits for an offline receiver's prekey. Otherwise it fails, and its owner may retry."""

    message: PlainMessage
    large: LargePayload | None
    shared: SharedPayload | None
    signed: bool
    any_format: bool
    compress: bool
    accounts: tuple[bytes, ...]

    @abstractmethod
    def arrived(self, reached: DeliveryState) -> None:
        """Report success."""

    @abstractmethod
    def failed(self, error: RmbError) -> None:
        """Report failure."""

    @abstractmethod
    def postponed(self, error: RmbError) -> None:
        """Report that a relay makes the message wait. Success or failure follows."""

    def refused(self, why: LinkOutcome) -> None:
        """Report that a relay has rejected the message."""
        self.failed(RefusedByRelay(why.code, why.reason, why.retry_after_ms))

    def deferred(self, why: LinkOutcome) -> None:
        """Report that the message waits for a slow receiver."""
        self.postponed(RefusedByRelay(why.code, why.reason, why.retry_after_ms))

    def expired(self, tried: bool) -> None:
        """Report that the message has expired; `tried` if it had been written to a connection."""
        self.failed(OtherError(MAYBE_ARRIVED_TEXT if tried else EXPIRED_TEXT))

    @property
    def payload_bytes(self) -> int:
        """The size of the payload in bytes."""
        return len(self.message.payload) if self.large is None else self.large.payload_bytes

    def to_envelope(self) -> Envelope:
        """Return the envelope to sign in format 1."""
        return self.message.to_envelope()


class DraftSending(Sending):
    """The `Sending` of a `Draft`."""

    __slots__ = ("_draft",)

    def __init__(self, draft: Draft) -> None:
        self._draft = draft
        self.message = PlainMessage.of(draft.envelope)
        self.large = draft.large
        self.shared = draft.shared
        self.signed = draft.signed
        self.any_format = draft.any_format
        self.compress = draft.compress
        self.accounts = draft.accounts

    def arrived(self, reached: DeliveryState) -> None:
        self._draft.arrived(reached)

    def failed(self, error: RmbError) -> None:
        self._draft.failed(error)

    def postponed(self, error: RmbError) -> None:
        self._draft.postponed(error)

    def to_envelope(self) -> Envelope:
        envelope = self._draft.envelope  # it may have fields that only format 1 carries
        if self.message.unordered:
            envelope.unordered = True
        return envelope
