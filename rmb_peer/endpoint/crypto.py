"""Sealing and opening of envelopes behind one door: in this process (`InlineCrypto`), or in others (`workers.pool`).

Results come through callbacks, because those of workers come later. For one twin and direction they come in the order
of the calls. This is format 1: a message of format 2 costs less than its way to a worker would.
"""

from collections.abc import Callable
from typing import Protocol

from rmb_peer.endpoint.workers.jobs import Result, open_here, seal_here
from rmb_peer.protocol.envelope import Envelope
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.twin import Twin


class Crypto(Protocol):
    """The keys of one twin at work."""

    @property
    def idle(self) -> bool:
        """Whether every call has had its result."""
        ...

    def seal(
        self,
        lane: int,
        envelope: Envelope,
        receiver_public_key: bytes | None,
        now_s: int,
        done: Callable[[Result], None],
    ) -> None:
        """Encrypt, stamp and sign.

        Args:
            lane: the receiver; results for one come in the order of the calls.
            envelope, receiver_public_key, now_s: see `protocol.envelope.seal_and_sign`; the envelope is stamped here.
            done: gets the serialised envelope, or what `seal_and_sign` raises.
        """
        ...

    def open(self, envelope: Envelope, sender: Twin, done: Callable[[Result], None]) -> None:
        """Verify the signature and decrypt; results for one sender come in the order of the calls.

        Args:
            envelope: as it came.
            sender: the record of its source.
            done: gets the payload in clear, or what `verify_envelope` and `open_payload` raise.
        """
        ...

    def after_sealed(self, lane: int, result: Result, done: Callable[[Result], None]) -> None:
        """Give what was sealed elsewhere its place among the results of `seal`."""
        done(result)

    def after_opened(self, twin: int, result: Result, done: Callable[[Result], None]) -> None:
        """Give what was opened elsewhere its place among the results of `open`."""
        done(result)

    async def sealed(self, lane: int) -> None:
        """Wait for the results of earlier calls of `seal` for this lane."""
        ...

    async def opened(self, twin: int) -> None:
        """Wait for the results of earlier calls of `open` for this sender."""
        ...

    async def room(self) -> None:
        """Wait while too much waits to be opened."""
        ...


class InlineCrypto(Crypto):
    """Does everything at once, in this process."""

    idle = True

    def __init__(self, identity: Identity) -> None:
        """Use these keys."""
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
