"""Decides which senders' storage quotas a stored envelope counts against.

It counts against the sending twin, and against the address block that the twin connected from. The block counts too
because twin ids are free, and one user can register many.

Another relay can put any source into an envelope. The source is therefore trusted only if that twin's record lists the
forwarding relay. All other envelopes from that relay share one quota. The relay thus cannot gain quota by inventing
twins, or use up the quota of a real twin. These envelopes are not rejected, because messages forwarded to a twin that
has moved also arrive this way.
"""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from relay.limits.client_address import ipv6_block_of, read_address
from relay.routing_rules import uses_this_relay
from rmb_peer.protocol.large_envelope import source_twin
from rmb_peer.registry.cached import NotCached
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.lookup import TwinLookup
from rmb_peer.runtime.lru import Lru

if TYPE_CHECKING:
    from relay.directory.border import Border

TWINS_MAX = 100_000
"""Maximum number of twins whose address block is remembered.

The block is the IPv4 address or IPv6 /48 from which a twin connected. The twin's stored envelopes also count against
that block's storage quota.
"""

WANTED_MAX = 1000
"""Maximum number of queued registry lookups for the source twins of forwarded envelopes.

A lookup checks that the twin really uses the relay that forwarded its envelope. Lookups run in the background;
envelopes never wait for them.
"""


class Via(NamedTuple):
    """The relay that forwarded an envelope.

    Attributes:
        name: the relay's name if that is authenticated or configured, otherwise its IP address.
        block: the relay's IPv4 address or IPv6 /48; empty for a non-public address (see `block_of`).
        is_own: whether it has authenticated as a relay of this relay's named network.
    """

    name: str
    block: str
    is_own: bool = False


def block_of(address: str) -> str:
    """Return the address block that counts as one sender: an IPv4 address, or an IPv6 /48.

    Return "" for a non-public address, which many clients may share behind a reverse proxy or in a data centre.
    """
    ip = read_address(address)
    if ip is None or not ip.is_global:
        return ""
    return ipv6_block_of(address) or str(ip)


class Senders:
    """Determines which storage quotas an envelope counts against.

    One is the quota of the source twin. The other is that of the sender's network address, or of the forwarding relay.
    For this, the class remembers the IPv4 address or IPv6 /48 from which each twin authenticated.
    """

    def __init__(
        self, twins_max: int = TWINS_MAX, lookup: TwinLookup | None = None, *, border: "Border | None" = None
    ) -> None:
        """Create an empty table that remembers the network addresses of up to `twins_max` twins.

        `lookup` provides registry records, to check that a twin really uses the relay that forwarded its envelope.
        All sites of a partner behind `border` share one quota.
        """
        self._border = border
        self._lookup = lookup
        self._wanted: asyncio.Queue[int] = asyncio.Queue(WANTED_MAX)
        self._blocks: Lru[int, str] = Lru(twins_max)

    def signed_in(self, twin: int, address: str) -> None:
        """Remember the address block (IPv4 address or IPv6 /48) from which a twin authenticated.

        The twin's stored envelopes then also count against the storage quota of that block.
        """
        self._blocks.put(twin, block_of(address))

    def payers(self, data: bytes, via: Via | None = None) -> str:
        """Return the keys of the storage quotas that an envelope counts against, separated by spaces.

        The keys identify the source twin, and its address block or the forwarding relay. The result is empty for a
        client's envelope that has no source.

        Args:
            data: the serialised envelope.
            via: the relay that forwarded it; `None` for a client, whose source was verified.
        """
        if via is not None and self._border is not None and (partner := self._border.payer(data)):
            return partner
        twin = source_twin(data)
        if via is not None:
            relay = via.block or via.name  # prefer the block: names are as cheap as ids
            return f"t{twin} r{relay}" if twin and self._uses(twin, via.name) else f"u{relay} r{relay}"
        if not twin:
            return ""
        block = self._blocks.get(twin)
        return f"t{twin} a{block}" if block else f"t{twin}"

    async def run(self) -> None:
        """Load twins' registry records into the cache in the background, until cancelled.

        `payers` requests the record of a twin whose envelope another relay forwarded. It needs the record to check that
        the twin really uses that relay.
        """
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
