"""The handshake (hello) that opens every direct link.

Each side sends its twin id and an instance id. The instance id is random, and changes at every restart.
"""

import asyncio
import os
from typing import NamedTuple, Protocol

from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.core.frames import HELLO, INSTANCE_BYTES, Hello, Question, Reply
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.quic import Connection, Incoming, Socket

DIAL_S = 10.0
"""Timeout for connecting to a peer and completing the handshake in which both sides identify themselves."""


class Peers(Protocol):
    """A directory that maps peers to their public keys and addresses."""

    twin: int
    """The local twin id, or 0 if peers know this node only by its public key."""

    async def find(self, peer: int) -> Address:
        """Return the address at which a peer can be dialled.

        Raises:
            NoDirectLink: the address cannot be determined.
        """
        ...

    async def call_back(self, peer: int) -> bool:
        """Ask a peer that cannot be dialled to connect to this node instead. Return whether it agreed.

        Raises:
            NoDirectLink: the peer does not respond.
        """
        ...

    def knows(self, key: bytes) -> bool:
        """Return whether a client with this public key may connect."""
        ...

    def owner(self, key: bytes, twin: int) -> int | None:
        """Identify a connecting client by its public `key` and the `twin` id that it claims.

        Return the id under which its link is known (the peer id), or None if the claim is false.
        """
        ...


class PeerConnection(NamedTuple):
    """A QUIC connection on which both sides have identified themselves (the hello exchange).

    Attributes:
        peer: the peer id.
        connection: the QUIC connection.
        dialled: whether this node initiated the connection.
        instance: a random id that changes each time the peer's program starts.
    """

    peer: int
    connection: Connection
    dialled: bool
    instance: bytes


class Greeter:
    """Performs the handshake of a direct link, as client or server.

    Each side sends its twin id and an instance id. The instance id is random, and changes at every restart.
    """

    def __init__(self, socket: Socket, peers: Peers) -> None:
        self._socket = socket
        self._peers = peers
        self._instance = os.urandom(INSTANCE_BYTES)

    def _hello(self) -> bytes:
        return Hello(self._peers.twin, self._instance).to_bytes()

    async def dial(self, peer: int, address: Address) -> PeerConnection:
        """Connect to a peer over QUIC, and exchange twin ids and process instance ids with it.

        Raises:
            NoDirectLink: the peer does not respond at this address, or rejects the link.
            BadFrame: the peer violates the protocol.
        """
        if not address.addresses and not address.relay:
            raise NoDirectLink(f"{peer_name(peer)} advertises no address that can be dialled from here")
        try:
            async with asyncio.timeout(DIAL_S):
                connection = await self._socket.dial(address)
                reply = await connection.ask(Question(HELLO, self._hello()).to_bytes())
        except TimeoutError:
            where = " ".join((*address.addresses, address.relay)).strip()
            raise NoDirectLink(f"{peer_name(peer)} does not respond at {where}") from None
        if reply.code:
            raise NoDirectLink(f"{peer_name(peer)} rejected the direct link: {reply.text}")
        return PeerConnection(peer, connection, True, Hello.from_bytes(reply.payload).instance)

    async def welcome(self, incoming: Incoming) -> PeerConnection | None:
        """Accept an incoming QUIC connection, and exchange twin ids and process instance ids with the client.

        If the client is not a known peer, close the connection and return None.

        Raises:
            NoDirectLink: the client disconnected or timed out.
            BadFrame: the client violates the protocol.
        """
        try:
            async with asyncio.timeout(DIAL_S):
                connection = await incoming.accept()
                if self._peers.knows(connection.key):
                    stream = await connection.next_question()
                    question = Question.from_bytes(await stream.read())
                    hello = Hello.from_bytes(question.payload)
                    peer = self._peers.owner(connection.key, hello.twin)
                    if question.command == HELLO and peer is not None:
                        await stream.answer(Reply(self._hello()))
                        return PeerConnection(peer, connection, False, hello.instance)
        except TimeoutError:
            raise NoDirectLink("an incoming connection sent no hello in time") from None
        connection.close("this key belongs to no known peer")
        return None
