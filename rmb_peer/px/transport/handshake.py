"""Mutual authentication of members.

The TLS handshake authenticates the server. The client authenticates in its first message, with a signature that is
bound to the server's certificate. This works the same way over QUIC and TCP.
"""

import asyncio
import hashlib
import secrets
from collections.abc import Callable
from struct import Struct

from cryptography.hazmat.primitives.serialization import Encoding

from rmb_peer.protocol.bounded_parser import BoundedParser
from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.protocol.releases import UPGRADE
from rmb_peer.px.certs import Credentials, NotProven
from rmb_peer.px.codec import Malformed
from rmb_peer.px.core.entries import name_of
from rmb_peer.px.core.removals import Removals
from rmb_peer.px.core.validation import is_name
from rmb_peer.px.settings import Settings
from rmb_peer.px.transport.streams import HELLO_S, Stream

VERSION = 2
HELLO_BYTES_MAX = 16 << 10
LENGTH = Struct("<I")

_HELLOS = BoundedParser(pb.Hello, fields_max=1024)
_WELCOMES = BoundedParser(pb.Welcome, fields_max=1024)


class Removed(NotProven):
    """Rejection of a removed member, by a member whose commit index is `as_of`."""

    def __init__(self, name: str, as_of: int) -> None:
        super().__init__(f"{name} was removed from the cluster")
        self.as_of = as_of


def frame(data: bytes) -> bytes:
    """Return `data` with a length prefix."""
    return LENGTH.pack(len(data)) + data


async def read_frame(reader: asyncio.StreamReader, bytes_max: int) -> bytes:
    """Read one length-prefixed message of at most `bytes_max` bytes.

    Raises:
        EOFError, OSError, Malformed: the connection ended, or the message is too large.
    """
    (length,) = LENGTH.unpack(await reader.readexactly(LENGTH.size))
    if length > bytes_max:
        raise Malformed(f"a message of {length} bytes; {bytes_max} are allowed here")
    return await reader.readexactly(length)


class Handshaker:
    """Client and server sides of the authentication handshake between members.

    Each side returns the peer's `Card` (its member id, cluster id and application), or raises `NotProven`.
    """

    def __init__(
        self, settings: Settings, card: pb.Card, removals: Callable[[], Removals | None] = lambda: None
    ) -> None:
        """Load this member's TLS certificate and key, and the root CA certificates that it trusts.

        `card` is the identity (member id, cluster id and application) that it presents to other members.
        `removals` returns the rules for removed members, once the journal is replayed.

        Raises:
            ValueError: a certificate or key file is unreadable or invalid.
        """
        own_roots = {peer.name: peer.roots for peer in settings.peers if peer.roots is not None}
        self.credentials = Credentials(settings.certificate, settings.key, settings.roots, own_roots)
        self._chain = [one.public_bytes(Encoding.DER) for one in self.credentials.chain]
        self._names = {peer.name for peer in settings.peers}
        self._card = card
        self._removals = removals

    async def introduce(self, name: str, stream: Stream, *, preferred: bool = False) -> pb.Card:
        """Authenticate to the member `name` as the client, and return the identity that the server presents.

        `preferred` asks the server to send all its messages on this connection.
        """
        hello = pb.Hello(version=VERSION, card=self._card, certificates=self._chain, nonce=secrets.token_bytes(16))
        hello.card.preferred = preferred
        hello.signature = self.credentials.sign(_signed(hello, stream.certificate))
        stream.write(frame(hello.SerializeToString()))
        async with asyncio.timeout(HELLO_S):
            welcome = _WELCOMES.parse(await read_frame(stream.reader, HELLO_BYTES_MAX))
        if welcome.removed_as_of:
            raise Removed(name_of(self._card.member), welcome.removed_as_of)
        if welcome.refusal:
            raise NotProven(f"it rejects this member: {welcome.refusal}")
        if name_of(welcome.card.member) != name:
            raise NotProven(f"it identifies itself as {name_of(welcome.card.member)!r}")
        return self._check_compatible(welcome.card)

    async def welcome(self, stream: Stream) -> pb.Card:
        """Authenticate a connecting client and return its identity. A rejected client is sent the reason."""
        async with asyncio.timeout(HELLO_S):
            hello = _HELLOS.parse(await read_frame(stream.reader, HELLO_BYTES_MAX))
            try:
                card = self._check_compatible(self._authenticate(hello))
            except NotProven as error:
                as_of = error.as_of if isinstance(error, Removed) else 0
                stream.write(frame(pb.Welcome(refusal=str(error), removed_as_of=as_of).SerializeToString()))
                await asyncio.sleep(0)  # flush before the connection is closed
                raise
        stream.write(frame(pb.Welcome(card=self._card).SerializeToString()))
        return card

    def _authenticate(self, hello: pb.Hello) -> pb.Card:
        if hello.version != VERSION:
            raise NotProven(f"the client uses protocol version {hello.version}, the server {VERSION}")
        name = name_of(hello.card.member)
        self.credentials.verify(name, list(hello.certificates), hello.signature, _signed(hello, self._chain[0]))
        removals = self._removals()
        if removals and removals.covers(hello.card.cluster) and (as_of := removals.rejects_as_of(name)):
            raise Removed(name, as_of)
        if name not in self._names:
            raise NotProven(f"{name!r} is not among the servers in the configuration file")
        return hello.card

    def _check_compatible(self, card: pb.Card) -> pb.Card:
        if not all(map(is_name, (card.member, card.cluster, card.application))):
            raise NotProven("its member id, cluster id or application name is too long or has control characters")
        ours = self._card
        they = name_of(card.member)
        we = name_of(self._card.member)
        if not card.removals:
            raise NotProven(f"{they} runs an outdated release: {UPGRADE}")
        if card.cluster and ours.cluster and card.cluster != ours.cluster:
            raise NotProven(
                f"{they} belongs to the cluster {card.cluster}, {we} to {ours.cluster}; "
                "after `px recover` or `px restore` move the other members' data directories aside"
            )
        if ours.cluster and not card.cluster and (removals := self._removals()) and removals.includes_me():
            # an empty member joins the first cluster that it meets, and a recovery may have replaced this one
            raise NotProven(f"{we} was removed from the cluster, so {they} must fetch the log from another member")
        if card.application != ours.application:
            raise NotProven(f"{they} runs {card.application or 'plain px'}, {we} {ours.application or 'plain px'}")
        return card


def _signed(hello: pb.Hello, server_certificate: bytes) -> bytes:
    """Return the bytes that a client signs to authenticate: its first message (`hello`) and the server certificate's
    hash.

    The hash prevents reuse of the signature at another server.
    """
    unsigned = pb.Hello()
    unsigned.CopyFrom(hello)
    unsigned.ClearField("signature")
    content = unsigned.SerializeToString(deterministic=True)
    return b"px hello 1\0" + hashlib.sha256(server_certificate).digest() + content
