"""A static peer list with public keys and addresses, for deployments without relays or a registry.

The list only says where to dial: a node is identified by its key, and unlisted nodes may connect too. The replication
tool rhio treats its list the same way.
"""

import asyncio
import socket
from collections.abc import Mapping, Sequence

from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.core.peers import key_of_peer, peer_name, peer_of_key
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.runtime.network.address import address_text, parse_address


class Nodes:
    """A lookup of peers' network addresses for direct connections, backed by the operator's static list of nodes.

    It implements `handshake.Peers`.
    """

    twin = 0

    def __init__(self, nodes: Mapping[bytes, Sequence[str]], relays: Sequence[str] = ()) -> None:
        """Create a directory of peers from the operator's static list of nodes.

        Args:
            nodes: each node's `HOST:PORT` addresses, by public key.
            relays: URLs of the operator's iroh relays (servers that forward QUIC traffic across NATs). The first is
                used to reach nodes without open ports.
        """
        self._nodes = nodes
        self._relay = relays[0] if relays else ""

    async def find(self, peer: int) -> Address:
        """Return a listed node's address. Host names are resolved on every call, because DNS records change."""
        key = key_of_peer(peer)
        named = self._nodes.get(key or b"", ())
        if key is None or not (named or self._relay):
            raise NoDirectLink(f"no address is configured for {peer_name(peer)}: add it to `nodes`")
        found = await asyncio.gather(*(look_up(one) for one in named))
        addresses = tuple(dict.fromkeys(address for several in found for address in several))
        if not (addresses or self._relay):
            raise NoDirectLink(f"no address is known for {' '.join(named)}")
        return Address(key, addresses, self._relay)

    async def call_back(self, peer: int) -> bool:
        """Always return False, meaning that the peer was not asked to connect to this node.

        Such a request needs an RMB relay, and a static peer list has none.
        """
        return False

    def knows(self, key: bytes) -> bool:
        """Return True: a node with any key may connect."""
        return True

    def owner(self, key: bytes, twin: int) -> int | None:
        """Return the peer id of a connecting node: its public `key` read as an integer.

        `twin`, the twin id that the node claims to have, is ignored.
        """
        return peer_of_key(key)


async def look_up(address: str) -> list[str]:
    """Resolve `HOST:PORT` to a list of `IP:PORT` strings; empty if the lookup fails."""
    host, port = parse_address(address)
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError):
        return []
    return [address_text(str(where[0]), port) for *_, where in found]
