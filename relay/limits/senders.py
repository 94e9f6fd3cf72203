"""Who pays for what waits in the store: the twin that sent it, and the address block that it came from.

Ids are free for everybody, and one subscriber can have many. So the block counts as one sender, too.

Another relay can write any source into an envelope. It is believed where the record of that twin names it. Everything
else that it brings counts as one sender's, so it neither gets a share for each invented twin nor uses up a real one's.
It is not refused: mail that follows a twin which has moved comes that way, too.
"""

import asyncio
from contextlib import suppress
from typing import NamedTuple

from relay.limits.client_address import ipv6_block_of, read_address
from relay.routing_rules import uses_this_relay
from rmb_peer.protocol.large_envelope import source_twin
from rmb_peer.registry.base import RegistryUnavailable
from rmb_peer.registry.cached import NotCached
from rmb_peer.registry.lookup import TwinLookup
from rmb_peer.runtime.lru import Lru

TWINS_MAX = 100_000
"""Twins whose block is remembered."""

WANTED_MAX = 1000
"""Sources whose records wait to be looked up, one at a time; no envelope waits for that."""


class Via(NamedTuple):
    """The relay that has brought an envelope.

    Attributes:
        name: as far as it is proven or listed; else its address.
        block: see `block_of`.
    """

    name: str
    block: str


def block_of(address: str) -> str:
    """The block that is counted as one sender: an IPv4 address, or a /48 of IPv6.

    Addresses that are not public have none: behind a reverse proxy or in one data centre everybody may share them.
    """
    ip = read_address(address)
    if ip is None or not ip.is_global:
        return ""
    return ipv6_block_of(address) or str(ip)


class Senders:
    """The blocks of twins that signed in here."""

    def __init__(self, twins_max: int = TWINS_MAX, lookup: TwinLookup | None = None) -> None:
        """Start without any; `lookup` has the records of twins that send through other relays."""
        self._lookup = lookup
        self._wanted: asyncio.Queue[int] = asyncio.Queue(WANTED_MAX)
        self._blocks: Lru[int, str] = Lru(twins_max)

    def signed_in(self, twin: int, address: str) -> None:
        """Remember where a twin comes from."""
        self._blocks.put(twin, block_of(address))

    def payers(self, data: bytes, via: Via | None = None) -> str:
        """Who pays for an envelope: names with blanks between them; none when it does not say who sent it.

        Args:
            data: the serialised envelope.
            via: who has brought it; `None` for a client, whose source was checked.
        """
        twin = source_twin(data)
        if via is not None:
            relay = via.block or via.name  # names are as cheap as ids
            return f"t{twin} r{relay}" if twin and self._uses(twin, via.name) else f"u{relay} r{relay}"
        if not twin:
            return ""
        block = self._blocks.get(twin)
        return f"t{twin} a{block}" if block else f"t{twin}"

    async def run(self) -> None:
        """Look up the sources that other relays name, until cancelled."""
        while self._lookup is not None:
            with suppress(RegistryUnavailable):
                await self._lookup.get(await self._wanted.get())

    def _uses(self, twin_id: int, relay: str) -> bool:
        twin = None if self._lookup is None else self._lookup.peek(twin_id)
        if isinstance(twin, NotCached):
            with suppress(asyncio.QueueFull):
                self._wanted.put_nowait(twin_id)
            return False
        return twin is not None and uses_this_relay(twin, frozenset({relay}))
