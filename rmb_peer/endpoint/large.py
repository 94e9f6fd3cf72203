"""Processing of large messages without head-of-line blocking.

Slow steps run in chunks on the event loop, or in a thread where the library releases the GIL. Later messages to or from
the same twin wait behind a large one; all others pass immediately.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterable, Iterator
from typing import Generic, NamedTuple, Protocol, TypeVar

from rmb_peer.protocol.encryption import EncryptionKey
from rmb_peer.protocol.errors import SenderHasNoPublicKey
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.large_envelope import CIPHER_FIELD, open_large, seal_and_sign_large, verify_large
from rmb_peer.protocol.large_fields import Cut
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.twin import Twin

AT_ONCE = 1
"""Maximum number of large messages that are processed concurrently. Encryption and decryption are counted separately.

Each message needs two to four times its size in memory. Concurrency would not help, as the chunked work uses one core.
"""

ITEMS_MAX = 2048
BYTES_MAX = 64 * 1024 * 1024
"""Limit on the total bytes of the messages that wait in a `LargeQueue`. At the limit, callers must wait before adding
more.

It equals the gateway's limit on received but unacknowledged bytes.
"""

YIELD_EVERY = 16
"""Number of small messages that `LargeQueue` forwards in a row before it yields to the event loop.

Small messages accumulate while they wait behind a large one.
"""

Item = TypeVar("Item")
Piece = TypeVar("Piece")


class LargePayload(Protocol):
    """A large outgoing payload that is still base64 text, and is decoded in chunks so as not to block the loop."""

    @property
    def payload_bytes(self) -> int:
        """The size of the decoded payload."""
        ...

    def decoded(self, into: bytearray) -> Iterator[None]:
        """Decode the base64 payload into the empty `bytearray` `into`, yielding after about every millisecond of work.

        Raises:
            BadRequest: the payload cannot be decoded.
        """
        ...


class DecodedPayload(NamedTuple):
    """A large outgoing payload that needs no base64 decoding. It implements the `LargePayload` interface."""

    data: bytes

    @property
    def payload_bytes(self) -> int:
        return len(self.data)

    def decoded(self, into: bytearray) -> Iterator[None]:
        into += self.data
        yield


class LargeQueue(Generic[Item]):
    """A queue that processes large messages in background tasks, while keeping each peer twin's messages in order."""

    def __init__(
        self,
        spawn: Callable[[Coroutine[None, None, None]], object],
        large: Callable[[Item], Awaitable[None]],
        pass_on: Callable[[Item], None],
    ) -> None:
        """Create an empty queue that processes large messages in the background and keeps each peer twin's messages in
        order.

        Args:
            spawn: starts a task for each peer twin that has a large message queued.
            large: processes a large message; must not raise.
            pass_on: receives all other messages, in order per peer twin; must not raise.
        """
        self._spawn = spawn
        self._large = large
        self._pass_on = pass_on
        self._waiting: dict[Hashable, deque[tuple[Item, int, bool]]] = {}
        self._items = self._bytes = 0
        self._capacity_freed = asyncio.Event()
        self._slots = asyncio.Semaphore(AT_ONCE)

    @property
    def busy(self) -> bool:
        """Whether any message is queued or being processed."""
        return bool(self._waiting)

    def holds(self, conversation: Hashable) -> bool:
        """Return whether the messages of `conversation` (one peer twin) are currently queued behind a large message."""
        return conversation in self._waiting

    def put(self, conversation: Hashable, item: Item, size_bytes: int, *, is_large: bool) -> None:
        """Submit a message for processing, keeping the order within its `conversation` (the peer twin).

        A large message is queued. A small message is queued only if the conversation already has a queue; otherwise it
        goes to the `pass_on` callback immediately.
        """
        waiting = self._waiting.get(conversation)
        if waiting is None:
            if not is_large:
                self._pass_on(item)
                return
            waiting = self._waiting[conversation] = deque()
            self._spawn(self._run(conversation, waiting))
        waiting.append((item, size_bytes, is_large))
        self._count(1, size_bytes)

    @property
    def has_room(self) -> bool:
        """Whether the number and total size of the queued messages are below their limits."""
        return self._items < ITEMS_MAX and self._bytes < BYTES_MAX

    async def room(self) -> None:
        """Wait until the number and total size of the queued messages are below their limits; for callers that can
        apply backpressure.
        """
        while not self.has_room:
            self._capacity_freed.clear()
            await self._capacity_freed.wait()

    async def _run(self, conversation: Hashable, waiting: deque[tuple[Item, int, bool]]) -> None:
        passed = 0
        while waiting:
            item, size_bytes, is_large = waiting.popleft()
            if is_large:
                async with self._slots:
                    await self._large(item)
            else:
                self._pass_on(item)
                passed += 1
                if passed % YIELD_EVERY == 0:
                    await asyncio.sleep(0)
            self._count(-1, -size_bytes)
        del self._waiting[conversation]

    def _count(self, items: int, size_bytes: int) -> None:
        self._items += items
        self._bytes += size_bytes
        if self.has_room:
            self._capacity_freed.set()


async def in_pieces(pieces: Iterable[Piece]) -> list[Piece]:
    """Collect an iterable into a list, yielding to the event loop after each item."""
    done = []
    for piece in pieces:
        done.append(piece)
        await asyncio.sleep(0)
    return done


async def seal(
    envelope: Envelope,
    payload: LargePayload,
    receiver: Twin,
    identity: Identity,
    now_s: int,
    prepare: Callable[[bytearray], None] | None = None,
) -> bytes:
    """Encrypt and sign a large message like `seal_and_sign`, decoding in chunks and encrypting in a thread.

    Args:
        envelope: complete except for the payload; modified in place.
        payload: the plaintext.
        receiver: the destination's record.
        identity: the local twin's keys.
        now_s: Unix seconds.
        prepare: is called in a thread with the plaintext before anything is signed; it raises to prevent that.

    Returns:
        the serialised envelope.

    Raises:
        BadRequest: the payload cannot be decoded.
        CannotEncrypt: the receiver's key is invalid.
        MessageExpired: the message has expired.
    """
    encryption = identity.encryption
    cipher = None if receiver.public_key is None else encryption.cipher_to_seal(receiver.public_key)
    plain = bytearray()
    await in_pieces(payload.decoded(plain))
    if prepare is not None:
        await asyncio.to_thread(prepare, plain)
    return await asyncio.to_thread(
        seal_and_sign_large, envelope, plain, identity.signer, cipher, encryption.new_nonce(), now_s
    )


async def verify_and_open(envelope: Envelope, payload: Cut, sender: Twin, encryption: EncryptionKey) -> bytes:
    """Verify and decrypt a large message in a thread, like `verify_envelope` and `open_payload`; return the plaintext.

    Args:
        envelope: the envelope without its payload.
        payload: the payload field that was cut out of the frame.
        sender: the source's record.
        encryption: the local twin's key.

    Raises:
        InvalidSignature: with the text of spec rmb 2.7.
        SenderHasNoPublicKey: the payload is encrypted, but the sender publishes no key.
        CannotDecrypt: with the text of spec rmb 3.6.
    """
    await asyncio.to_thread(verify_large, envelope, payload.content, sender.account)
    if payload.number != CIPHER_FIELD:
        return bytes(payload.content)
    if sender.public_key is None:
        raise SenderHasNoPublicKey
    return await asyncio.to_thread(open_large, payload.content, encryption.cipher_to_open(sender.public_key))
