"""Connections to the other members. Each member dials every other one, and sends on the line that it has dialled.

The server's certificate proves its name in the handshake. The dialler proves its own in its first message, bound to
that certificate, in the same way on every carrier.
"""

import asyncio
import hashlib
import logging
import random
import secrets
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from struct import Struct

from cryptography.hazmat.primitives.serialization import Encoding
from google.protobuf.message import DecodeError

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.carriers import Carrier, Line, comes_from_guest
from rmb_peer.px.certs import Credentials, NotProven
from rmb_peer.px.codec import Malformed, decode_message, encode_message
from rmb_peer.px.core.entries import name_of
from rmb_peer.px.core.messages import Message
from rmb_peer.px.guests import Guests
from rmb_peer.px.settings import Peer, Settings
from rmb_peer.runtime.logs import event, get_logger

VERSION = 1
CONNECT_S = 10.0
HELLO_S = 5.0
HELLO_BYTES_MAX = 16 << 10
MESSAGE_BYTES_MAX = 256 << 20
UNPROVEN_MAX = 256
IN_FLIGHT_BYTES_MAX = 32 << 20
"""What a member has not read yet. More is dropped: the core repeats what matters."""

CONSUMED_BYTES = 256 << 10
"""After so many bytes the reader says how far it is."""

_LENGTH = Struct("<I")
_COUNT = Struct("<Q")
_log = get_logger("px")


class _Line:
    """Where messages to one member go."""

    def __init__(self, writer: asyncio.StreamWriter) -> None:
        self._writer = writer
        self.sent = 0
        self.consumed = 0

    def send(self, data: bytes) -> None:
        """Send, unless the member reads too slowly."""
        if self.sent - self.consumed < IN_FLIGHT_BYTES_MAX:
            self._writer.write(_LENGTH.pack(len(data)) + data)
            self.sent += _LENGTH.size + len(data)


class Links:
    """All connections of one member."""

    def __init__(
        self,
        settings: Settings,
        me: str,
        credentials: Credentials,
        carrier: Carrier,
        *,
        received: Callable[[str, Message], None],
        linked: Callable[[str, bool], None],
    ) -> None:
        """`linked` hears which member can be reached, or not any more."""
        self._settings = settings
        self._me = me
        self._credentials = credentials
        self._carrier = carrier
        others = (EOFError, TimeoutError, DecodeError, Malformed, NotProven)
        self._troubles: tuple[type[Exception], ...] = (*carrier.errors, *others)
        self._received = received
        self._linked = linked
        self._lines: dict[str, _Line] = {}
        self._encoded: tuple[Message | None, bytes] = (None, b"")
        self._unproven = 0
        self.guests = Guests(settings.name, frozenset(peer.name for peer in settings.peers))
        self._dialling: dict[str, asyncio.Timeout] = {}
        self._back = {peer.name: asyncio.Event() for peer in settings.peers}
        self.why_not: dict[str, str] = {}

    def send(self, member: str, message: Message) -> None:
        """Send to a member; nothing happens when there is no connection."""
        line = self._lines.get(member)
        if line is not None:
            if message is not self._encoded[0]:  # the same message often goes to everybody
                self._encoded = (message, encode_message(message))
            with suppress(*self._carrier.errors):  # whoever holds the line notices, too
                line.send(self._encoded[1])

    async def run(self) -> None:
        """Listen, and keep a line to everybody."""
        async with self._carrier.listen(self._accept), asyncio.TaskGroup() as tasks:
            for peer in self._settings.peers:
                tasks.create_task(self._keep(peer))
            await asyncio.Event().wait()  # also in a cluster of one

    # --- as dialler ---------------------------------------------------------------------------------------------------

    async def _keep(self, peer: Peer) -> None:
        backoff = Backoff(max(self._settings.retry_s, 0.05), 30.0, random.random)
        back = self._back[peer.name]
        while True:
            back.clear()
            try:
                async with AsyncExitStack() as stack:
                    async with asyncio.timeout(CONNECT_S) as self._dialling[peer.name]:
                        line = await stack.enter_async_context(self._carrier.connect(peer))
                    self._dialling.pop(peer.name, None)
                    backoff.reset()
                    if line.guest:
                        self.why_not[peer.name] = "it is an original px, which cannot take part"
                        await self.guests.visit(peer.name, line.reader, line.writer)
                    else:
                        await self._hold(await self._introduce(peer, line), line.reader, _Line(line.writer))
                reason = "it closed the connection"
            except self._troubles as error:
                reason = str(error) or "no answer"
            self._dialling.pop(peer.name, None)
            self._note(peer, reason)
            with suppress(TimeoutError):
                async with asyncio.timeout(backoff.next_s()):
                    await back.wait()
                    backoff.reset()

    async def _introduce(self, peer: Peer, line: Line) -> str:
        """Prove who we are, and hear who the server is."""
        line.writer.write(self._hello(line.certificate))
        async with asyncio.timeout(HELLO_S):
            member = str(pb.Welcome.FromString(await _read_frame(line.reader, HELLO_BYTES_MAX)).member)
        if name_of(member) != peer.name:
            raise NotProven(f"it says that it is {name_of(member)!r}")
        return member

    def _dial_again(self, name: str) -> None:
        """Who has just dialled us can be dialled: an attempt from before may wait for packets that are lost."""
        self._back[name].set()
        if name in self._dialling:
            self._dialling.pop(name).reschedule(asyncio.get_running_loop().time())

    async def _hold(self, member: str, reader: asyncio.StreamReader, line: _Line) -> None:
        """Messages can be sent until the line breaks."""
        self._lines[member] = line
        self.why_not.pop(name_of(member), None)
        event(_log, logging.INFO, "connected", member=name_of(member))
        self._linked(member, True)
        try:
            with suppress(EOFError, *self._carrier.errors):
                while True:
                    (line.consumed,) = _COUNT.unpack(await reader.readexactly(_COUNT.size))
        finally:
            del self._lines[member]
            self._linked(member, False)

    def _note(self, peer: Peer, reason: str) -> None:
        if self.why_not.get(peer.name) != reason:
            self.why_not[peer.name] = reason
            event(_log, logging.WARNING, "no connection", member=peer.name, reason=reason)

    def _hello(self, certificate: bytes) -> bytes:
        chain = [one.public_bytes(Encoding.DER) for one in self._credentials.chain]
        hello = pb.Hello(version=VERSION, member=self._me, certificates=chain, nonce=secrets.token_bytes(16))
        hello.signature = self._credentials.sign(_signed(hello, certificate))
        data = hello.SerializeToString()
        return _LENGTH.pack(len(data)) + data

    # --- as server ----------------------------------------------------------------------------------------------------

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            if comes_from_guest(writer):
                await self.guests.serve(reader)
            elif self._unproven < UNPROVEN_MAX:
                await self._serve(reader, writer)
        except NotProven as error:
            event(_log, logging.WARNING, "refused a connection", reason=str(error))
        except self._troubles as error:
            event(_log, logging.DEBUG, "a connection ended", reason=str(error))
        finally:
            with suppress(*self._carrier.errors):
                writer.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._unproven += 1
        try:
            async with asyncio.timeout(HELLO_S):
                member = self._prove(pb.Hello.FromString(await _read_frame(reader, HELLO_BYTES_MAX)))
        finally:
            self._unproven -= 1
        self._dial_again(name_of(member))
        welcome = pb.Welcome(member=self._me).SerializeToString()
        writer.write(_LENGTH.pack(len(welcome)) + welcome)
        total, told = 0, 0
        while True:
            data = await _read_frame(reader, MESSAGE_BYTES_MAX)
            total += _LENGTH.size + len(data)
            if total >= told + CONSUMED_BYTES:
                told = total
                writer.write(_COUNT.pack(total))
            self._received(member, decode_message(data))

    def _prove(self, hello: pb.Hello) -> str:
        """Which member this is."""
        if hello.version != VERSION:
            raise NotProven(f"it speaks version {hello.version}; this program speaks {VERSION}")
        name = name_of(hello.member)
        if name not in {peer.name for peer in self._settings.peers}:
            raise NotProven(f"{name!r} is not among the servers in the configuration file")
        signed = _signed(hello, self._credentials.chain[0].public_bytes(Encoding.DER))
        self._credentials.verify(name, list(hello.certificates), hello.signature, signed)
        return hello.member


def _signed(hello: pb.Hello, server_certificate: bytes) -> bytes:
    """What a dialler signs: it is good for this one server only."""
    unsigned = pb.Hello()
    unsigned.CopyFrom(hello)
    unsigned.ClearField("signature")
    content = unsigned.SerializeToString(deterministic=True)
    return b"px hello 1\0" + hashlib.sha256(server_certificate).digest() + content


async def _read_frame(reader: asyncio.StreamReader, bytes_max: int) -> bytes:
    (length,) = _LENGTH.unpack(await reader.readexactly(_LENGTH.size))
    if length > bytes_max:
        raise Malformed(f"a message of {length} bytes; {bytes_max} are allowed here")
    return await reader.readexactly(length)
