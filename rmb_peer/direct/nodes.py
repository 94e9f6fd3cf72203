"""Peers that the operator lists with their public keys and addresses, where there are no relays and no registry.

The list is for first contact, as in rhio: whoever has the key of a node is that node, and others may dial us, too.
"""

import asyncio
import socket
from collections.abc import Mapping, Sequence

from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.core.peers import key_of_peer, peer_name, peer_of_key
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.runtime.address import address_text, parse_address


class Nodes:
    """Who has which key; see `greeting.Peers`."""

    twin = 0

    def __init__(self, nodes: Mapping[bytes, Sequence[str]], relays: Sequence[str] = ()) -> None:
        """Know these nodes.

        Args:
            nodes: addresses of each, `HOST:PORT`, by its key.
            relays: iroh relays of our operator. One of them is where nodes without open ports are found.
        """
        self._nodes = nodes
        self._relay = relays[0] if relays else ""

    async def find(self, peer: int) -> Address:
        """See `greeting.Peers`. Names are looked up each time, because their addresses change."""
        key = key_of_peer(peer)
        named = self._nodes.get(key or b"", ())
        if key is None or not (named or self._relay):
            raise NoDirectLink(f"nobody says where {peer_name(peer)} can be dialled: add it to `nodes`")
        found = await asyncio.gather(*(look_up(one) for one in named))
        addresses = tuple(dict.fromkeys(address for several in found for address in several))
        if not (addresses or self._relay):
            raise NoDirectLink(f"no address is known for {' '.join(named)}")
        return Address(key, addresses, self._relay)

    async def call_back(self, peer: int) -> bool:
        """See `greeting.Peers`: there is no other way to ask."""
        return False

    def knows(self, key: bytes) -> bool:
        """See `greeting.Peers`."""
        return True

    def owner(self, key: bytes, twin: int) -> int | None:
        """See `greeting.Peers`."""
        return peer_of_key(key)


async def look_up(address: str) -> list[str]:
    """Each `IP:PORT` that a `HOST:PORT` stands for."""
    host, port = parse_address(address)
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError):
        return []
    return [address_text(str(where[0]), port) for *_, where in found]
