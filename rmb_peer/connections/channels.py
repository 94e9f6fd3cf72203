"""The two ways in which messages pass between a program and its gateway: a local socket, or Redis lists.

Both may drop messages, because the ends of a connection retransmit.
"""

import asyncio
import hmac
import socket
import struct
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple, cast

import orjson
from nacl.exceptions import CryptoError
from nacl.public import Box, PrivateKey, PublicKey
from redis.asyncio import Redis

from rmb_peer.connections.core.frames import FRAME_BYTES_MAX
from rmb_peer.connections.core.limits import SMALL_BYTES
from rmb_peer.queues.keys import CONNECTION_LIST_PREFIX
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.runtime.lru import Lru
from rmb_peer.store.library import AWAY

DROPPED = "local message dropped"
"""Name of the counter of messages for which a socket or list had no room, or that Redis did not take."""

BACKLOG_BYTES_MAX = 32 * 2**20
"""Maximum bytes that wait for one socket, or for Redis."""

ADVERT_CHANNEL = "rmb:connections:advert"
"""Gets the value of `CONNECTION_TRUST`, a space and the advert, every `RETRY_S` while an embedded Redis cannot save."""

TOKEN_BYTES = 16
REDIS_S_MAX = 10.0
RETRY_S = 1.0
ENTRIES_MAX = 256
LIST_TTL_S = 30
"""Limits on a list whose reader is slow or has died. An entry holds messages up to twice `FRAME_BYTES_MAX`."""

_LENGTH = struct.Struct("!I")
_MESSAGE_BYTES_MAX = FRAME_BYTES_MAX + 4096
_SOCKET_BYTES = 4 * FRAME_BYTES_MAX
"""The kernel's buffer. The default is smaller than a frame, which then takes two writes and a wake-up."""
_ADVERT_VERSION = 2
_KEY_BYTES = 32
_BLOCK_S = 5
_BOXES_MAX = 1024

Receiver = Callable[[memoryview], None]
"""Gets a message, which is valid only during the call. It raises `ValueError` if that is malformed."""


class Advert(NamedTuple):
    """How programs reach the running gateway. It is stored in Redis, so those who may use Redis may connect.

    Attributes:
        socket: the address of a Unix socket.
        program_token, gateway_token: the first message on that socket, and its reply.
        key: the public key for the lists.
    """

    socket: str
    program_token: bytes
    gateway_token: bytes
    key: bytes

    def encode(self) -> bytes:
        """Return the value to store."""
        return orjson.dumps([self.socket, *(field.hex() for field in self[1:]), _ADVERT_VERSION])

    @classmethod
    def decode(cls, value: bytes | str | None) -> "Advert | None":
        """Parse a stored value; `None` if it is missing or unusable."""
        with suppress(ValueError):
            match orjson.loads(value or b""):
                case [str(socket), str(program), str(gateway), str(key), int(), *_] if len(key) == 2 * _KEY_BYTES:
                    raw = bytes.fromhex
                    return cls(socket, raw(program), raw(gateway), raw(key))
        return None


def _split(data: memoryview, on_message: Receiver) -> int:
    """Pass on each complete message, and return the bytes used. Raise `ValueError` for one that is too long."""
    used = 0
    while len(data) - used >= _LENGTH.size:
        (size,) = _LENGTH.unpack_from(data, used)
        if size > _MESSAGE_BYTES_MAX:
            raise ValueError("the message is too long")
        if (end := used + _LENGTH.size + size) > len(data):
            break
        on_message(data[end - size : end])
        used = end
    return used


class SocketChannel(asyncio.BufferedProtocol):
    """Messages on a Unix socket, each preceded by its length.

    Attributes:
        was_admitted: whether the other end has sent the token.
        closed: set when the socket has closed.
    """

    def __init__(self, token: bytes, on_token: Callable[[], Receiver], counts: Counter[str]) -> None:
        """The first message must be `token`. `on_token` then returns what gets all later ones."""
        self.was_admitted = False
        self._token = token
        self._on_token: Callable[[], Receiver] | None = on_token
        self._on_message: Receiver | None = None
        self.closed = asyncio.Event()
        self._counts = counts
        self._transport: asyncio.Transport | None = None
        self._buffer = memoryview(bytearray(_LENGTH.size + TOKEN_BYTES))
        self._start = self._end = 0
        self._unsent: list[bytes] = []

    def send(self, head: bytes, frame: bytes | memoryview) -> None:
        """Send a message, given in two pieces. The small ones of one step of the event loop share a write."""
        transport = self._transport
        if transport is None or transport.is_closing() or transport.get_write_buffer_size() > BACKLOG_BYTES_MAX:
            self._counts[DROPPED] += 1
        elif len(frame) > SMALL_BYTES:
            self._write(_LENGTH.pack(len(head) + len(frame)) + head, frame)
        else:
            if not self._unsent:
                asyncio.get_running_loop().call_soon(self._write)
            self._unsent.append(_framed(head + frame))

    def _write(self, *large: bytes | memoryview) -> None:
        pieces = [b"".join(self._unsent), *large] if self._unsent else large
        self._unsent = []
        if pieces and self._transport is not None and not self._transport.is_closing():
            self._transport.writelines(pieces)

    def close(self) -> None:
        """Close the socket at once."""
        self._write()
        self._on_token = self._on_message = None
        if self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses
        with suppress(OSError):
            transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SOCKET_BYTES)
        if self._on_token is None:
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self._on_token = self._on_message = self._transport = None
        self.closed.set()

    def get_buffer(self, sizehint: int) -> memoryview:
        if self._start and (
            self._start == self._end or len(self._buffer) - self._start < _MESSAGE_BYTES_MAX + _LENGTH.size
        ):
            held = self._end - self._start
            self._buffer[:held] = self._buffer[self._start : self._end]
            self._start = 0
            self._end = held
        return self._buffer[self._end :]

    def buffer_updated(self, nbytes: int) -> None:
        self._end += nbytes
        try:
            if self._on_message is not None:
                self._start += _split(self._buffer[self._start : self._end], self._on_message)
            elif self._on_token is not None and self._end == len(self._buffer):
                if not hmac.compare_digest(bytes(self._buffer), _framed(self._token)):
                    raise ValueError("wrong token")
                self._buffer = memoryview(bytearray(2 * _MESSAGE_BYTES_MAX))
                self._end = 0
                self.was_admitted, self._on_message = True, self._on_token()
        except ValueError:
            self._counts["local message unusable"] += 1
            self.close()


def _framed(message: bytes) -> bytes:
    return _LENGTH.pack(len(message)) + message


class ListChannel:
    """Messages in Redis lists. They are encrypted with keys that exist only in the memory of the two processes.

    Attributes:
        key: the own public key, which names the own list.
    """

    def __init__(self, redis: Redis, on_message: Callable[[bytes, memoryview], None], counts: Counter[str]) -> None:
        """`on_message` gets the sender's key and the message, and may raise `ValueError`. The caller closes `redis`."""
        self._redis: Any = redis
        self._on_message = on_message
        self._counts = counts
        self._secret = PrivateKey.generate()
        self.key = bytes(self._secret.public_key)
        self._boxes: Lru[bytes, Box] = Lru(_BOXES_MAX)
        self._unsent: dict[bytes, list[bytearray]] = {}
        self._unsent_bytes = 0
        self._filled = SingleWaiterEvent()

    def send(self, to: bytes, head: bytes, frame: bytes | memoryview) -> None:
        """Send a message, given in two pieces, to the process with the public key `to`."""
        if self._unsent_bytes > BACKLOG_BYTES_MAX:
            self._counts[DROPPED] += 1
            return
        entries = self._unsent.setdefault(to, [])
        if not entries or len(entries[-1]) >= FRAME_BYTES_MAX:
            entries.append(bytearray())
        entries[-1] += _framed(head + frame)
        self._unsent_bytes += len(head) + len(frame)
        self._filled.set()

    async def run(self) -> None:
        """Send and receive until cancelled."""
        async with TaskGroup() as tasks:
            tasks.create_task(self._receive())
            while True:
                await self._filled.wait()
                self._filled.clear()
                await self.flush()

    async def flush(self) -> None:
        """Push the messages that wait."""
        unsent, self._unsent, self._unsent_bytes = self._unsent, {}, 0
        for to, entries in unsent.items():
            sealed = [self.key + self._box(to).encrypt(bytes(entry)) for entry in entries]
            name = _list_of(to)
            try:
                async with asyncio.timeout(REDIS_S_MAX), self._redis.pipeline(transaction=False) as pipe:
                    pipe.rpush(name, *sealed).ltrim(name, 0, ENTRIES_MAX - 1).expire(name, LIST_TTL_S)
                    self._counts[DROPPED] += max(0, (await pipe.execute())[0] - ENTRIES_MAX)
            except AWAY:
                self._counts[DROPPED] += len(entries)
            except asyncio.CancelledError:  # a program that stops flushes once more, and duplicates are harmless
                self._unsent[to] = entries + self._unsent.get(to, [])
                raise

    async def _receive(self) -> None:
        while True:
            try:
                async with asyncio.timeout(_BLOCK_S + REDIS_S_MAX):
                    popped = await self._redis.blpop([_list_of(self.key)], _BLOCK_S)
            except AWAY:
                await asyncio.sleep(RETRY_S)
                continue
            if popped is not None:
                self._open(popped[1][:_KEY_BYTES], popped[1][_KEY_BYTES:])

    def _open(self, sender: bytes, sealed: bytes) -> None:
        try:
            _split(memoryview(self._box(sender).decrypt(sealed)), lambda message: self._on_message(sender, message))
        except (CryptoError, ValueError):
            self._counts["local message unusable"] += 1

    def _box(self, other: bytes) -> Box:
        if (box := self._boxes.get(other)) is None:
            self._boxes.put(other, box := Box(self._secret, PublicKey(other)))
        return box


def _list_of(key: bytes) -> str:
    return CONNECTION_LIST_PREFIX + key.hex()
