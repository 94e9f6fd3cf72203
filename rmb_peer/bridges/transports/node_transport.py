"""Bridge transport without relays: direct connections to the other bridges (nodes) listed in the configuration.

This is how rhio, another bridge implementation, connects its nodes.
"""

import asyncio
from collections.abc import Mapping, Sequence

from rmb_peer.bridges.core.requests import MESSAGES
from rmb_peer.bridges.errors import NotReadable
from rmb_peer.bridges.transports.transport_common import PREFIX
from rmb_peer.direct.core.peers import key_of_peer, peer_of_key
from rmb_peer.direct.dispatcher import Handler
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.links import Links
from rmb_peer.direct.nodes import Nodes
from rmb_peer.direct.paths import Paths
from rmb_peer.direct.quic import Socket
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.configured_ids import ConfiguredIds


class NodeBridgeTransport:
    """A `BridgeTransport` that uses only direct links to configured nodes, without relays or a registry."""

    twin: Twin | None = None
    paths: Paths | None = None
    has_relay: bool | None = None
    owes_responses = False  # a peer notices a closed direct link at once
    relay_error = ""

    def __init__(self, nodes: Mapping[bytes, Sequence[str]], answer: Handler, socket: Socket) -> None:
        """Create the transport; `connect` starts its links.

        Args:
            nodes: the addresses of the other bridges, by public key.
            answer: returns the response to each request from another bridge.
            socket: the local socket for direct links.
        """
        self._nodes = nodes
        self._answer = answer
        self._socket = socket
        self._peers = tuple(map(peer_of_key, nodes))
        self.links: Links | None = None

    async def connect(self, tasks: asyncio.TaskGroup) -> None:
        """Start a task in `tasks` that keeps direct connections to the other bridges listed in the settings."""
        nodes = Nodes(self._nodes, self._socket.relays)
        self.links = Links(self._socket, nodes, tasks, keep=self._peers, only=True)
        self.links.on_request(PREFIX, self._answer)
        tasks.create_task(self.links.run())

    async def ask(self, peer: int, command: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request to a node over its direct link and return the response."""
        assert self.links is not None
        try:
            return await self.links.ask(peer, command, payload, timeout_s)
        except NoDirectLink as error:
            if command == MESSAGES and peer not in self._peers:  # no outage: other nodes must pass its messages on
                raise NotReadable(str(error)) from None
            raise

    async def ask_signed(self, peer: int, command: str, timeout_s: float) -> tuple[bytes, bytes]:
        """Send `command` without a payload to another bridge; return its response and its public key.

        The key is authenticated by the handshake of the direct link.
        """
        return await self.ask(peer, command, b"", timeout_s), key_of_peer(peer) or b""

    async def is_revoked(self, peer: int, key: bytes) -> bool:
        """Return false: without a registry, keys cannot be revoked."""
        return False

    def guest_problems(self) -> list[tuple[str, str]]:
        """Return nothing: without a registry, there are no guests."""
        return []

    async def keep_pinned(self, ids: ConfiguredIds) -> None:
        """Do nothing: without a registry, a peer is known by its key."""

    async def new_holders(self) -> list[tuple[str, str]]:
        """Return nothing: without a registry, there are no partners."""
        return []

    async def search(self, author: bytes) -> int:
        """Return the numeric peer id of the bridge that publishes under the public key `author`.

        The id is derived from the key, so no lookup is needed.
        """
        return peer_of_key(author)

    async def peers_of(self, author: bytes) -> tuple[int, ...]:
        """Return the peer ids of the bridges to ask for the data published under the public key `author`.

        The author's own bridge comes first, then all other configured bridges, which may have copies.
        """
        first = peer_of_key(author)
        return (first, *(peer for peer in self._peers if peer != first))
