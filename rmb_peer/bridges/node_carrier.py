"""Without relays: direct links with nodes that the operator lists, as in rhio."""

import asyncio
from collections.abc import Mapping, Sequence

from rmb_peer.bridges.transport import PREFIX
from rmb_peer.direct.answering import Handler
from rmb_peer.direct.core.peers import key_of_peer, peer_of_key
from rmb_peer.direct.links import Links
from rmb_peer.direct.nodes import Nodes
from rmb_peer.direct.quic import Socket
from rmb_peer.protocol.twin import Twin


class NodeCarrier:
    """See `Carrier`."""

    twin: Twin | None = None
    has_relay: bool | None = None

    def __init__(self, nodes: Mapping[bytes, Sequence[str]], answer: Handler, socket: Socket) -> None:
        """Reach these nodes, and answer whoever reaches us."""
        self._nodes, self._answer, self._socket = nodes, answer, socket
        self._peers = tuple(map(peer_of_key, nodes))
        self.links: Links | None = None

    async def connect(self, tasks: asyncio.TaskGroup) -> None:
        """See `Carrier`."""
        nodes = Nodes(self._nodes, self._socket.relays)
        self.links = Links(self._socket, nodes, tasks, keep=self._peers, only=True)
        self.links.on_request(PREFIX, self._answer)
        tasks.create_task(self.links.run())

    async def ask(self, peer: int, command: str, payload: bytes, timeout_s: float) -> bytes:
        """See `Carrier`."""
        assert self.links is not None
        return await self.links.ask(peer, command, payload, timeout_s)

    async def ask_signed(self, peer: int, command: str, timeout_s: float) -> tuple[bytes, bytes]:
        """See `Carrier`. The handshake proves the key of a node."""
        return await self.ask(peer, command, b"", timeout_s), key_of_peer(peer) or b""

    async def is_revoked(self, peer: int, key: bytes) -> bool:
        """See `Carrier`. Without a registry there is no revocation."""
        return False

    async def search(self, author: bytes) -> int:
        """A node is addressed by its author key."""
        return peer_of_key(author)

    async def peers_of(self, author: bytes) -> tuple[int, ...]:
        """See `Carrier`. Other nodes may have stored the author's records, and hand them on."""
        first = peer_of_key(author)
        return (first, *(peer for peer in self._peers if peer != first))
