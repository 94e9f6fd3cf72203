"""The interface for encrypting, signing, verifying and decrypting format 1 envelopes, in this process (`InlineCrypto`)
or in worker processes (`workers.pool`).

Results are passed to callbacks because workers are asynchronous; per twin and direction they come in call order. Format
2 does not use workers, because its cryptography costs less than passing the message to another process would.
"""

from collections.abc import Callable
from typing import Protocol

from rmb_peer.endpoint.workers.jobs import Result, open_here, seal_here
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.twin import Twin


class Crypto(Protocol):
    """The interface that encrypts, signs, verifies and decrypts envelopes with one twin's keys."""

    @property
    def idle(self) -> bool:
        """Whether no envelope is waiting to be encrypted, signed, verified or decrypted."""
        ...

    def seal(
        self,
        lane: int,
        envelope: Envelope,
        receiver_public_key: bytes | None,
        now_s: int,
        done: Callable[[Result], None],
    ) -> None:
        """Encrypt, timestamp and sign an envelope, and pass the result to `done`.

        Args:
            lane: the receiver's twin id; results for one lane come in call order.
            envelope, receiver_public_key, now_s: see `protocol.envelope.seal_and_sign`; `envelope` is stamped in place.
            done: receives the serialised envelope, or the exception from `seal_and_sign`.
        """
        ...

    def open(self, envelope: Envelope, sender: Twin, done: Callable[[Result], None]) -> None:
        """Verify and decrypt an envelope, and pass the result to `done`, in call order per sender.

        Args:
            envelope: as received.
            sender: the registry record of its source.
            done: receives the plaintext, or the exception from `verify_envelope` or `open_payload`.
        """
        ...

    def after_sealed(self, lane: int, result: Result, done: Callable[[Result], None]) -> None:
        """Call `done(result)` once all earlier `seal` calls for the same receiver have finished.

        This is for an envelope that was encrypted without `seal`. It keeps the messages to one receiver in order.
        `lane` is the receiver's twin id.
        """
        done(result)

    def after_opened(self, twin: int, result: Result, done: Callable[[Result], None]) -> None:
        """Call `done(result)` once all earlier messages from `twin` have been decrypted and delivered.

        This is for a message that was decrypted without `open`. It keeps the messages from one sender in order.
        """
        done(result)

    async def sealed(self, lane: int) -> None:
        """Wait until all earlier `seal` calls for `lane`, the receiver's twin id, have delivered their results."""
        ...

    async def opened(self, twin: int) -> None:
        """Wait until every envelope from this sender that was passed to `open` is decrypted or rejected."""
        ...

    async def room(self) -> None:
        """Wait until there is room for more received envelopes (backpressure).

        Only a limited amount may be queued for verification and decryption.
        """
        ...


class InlineCrypto(Crypto):
    """A `Crypto` implementation that works synchronously in this process."""

    idle = True

    def __init__(self, identity: Identity) -> None:
        self._identity = identity

    def seal(
        self,
        lane: int,
        envelope: Envelope,
        receiver_public_key: bytes | None,
        now_s: int,
        done: Callable[[Result], None],
    ) -> None:
        done(seal_here(self._identity, envelope, receiver_public_key, now_s))

    def open(self, envelope: Envelope, sender: Twin, done: Callable[[Result], None]) -> None:
        done(open_here(self._identity, envelope, sender.account, sender.public_key))

    async def sealed(self, lane: int) -> None:
        pass

    async def opened(self, twin: int) -> None:
        pass

    async def room(self) -> None:
        pass
