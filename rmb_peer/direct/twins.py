"""Discovery of twins' direct-link addresses and link keys (the public keys of their QUIC sockets).

Twins exchange them in a signed, encrypted request through relays, so they stay private and cannot be forged. The QUIC
handshake proves possession of a link key, the signed request proves that a twin claims the key, and the first message
on the link (the hello) proves that the key's holder claims to be that twin.
"""

from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import replace

from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.protocol.errors import CommandRefused, RmbError

ADDRESSES = "rmb.direct"
"""The command of the request with which twins exchange their direct-link addresses."""

EXCHANGE_S = 10.0
"""Timeout for the address exchange with another twin."""

KEYS_MAX = 4096
"""Maximum number of twins whose QUIC public keys are cached. The least recently announced key is evicted first."""

AskThroughRelays = Callable[[int, str, bytes, float], Awaitable[bytes]]


class Twins:
    """Peer directory (`handshake.Peers`) that learns twins' QUIC public keys and addresses through relays.

    Attributes:
        twin: the local twin id.
    """

    def __init__(
        self,
        twin: int,
        own: Callable[[], Address],
        relays: tuple[str, ...],
        ask: AskThroughRelays,
        may_know: Callable[[int], bool],
    ) -> None:
        """Create an empty directory of other twins' QUIC public keys and addresses.

        Args:
            twin: the local twin id.
            own: returns this gateway's QUIC public key and network addresses.
            relays: URLs of the operator's iroh relays (servers that forward QUIC traffic across NATs).
            ask: sends a request through RMB relays.
            may_know: returns whether a twin may learn the local address.
        """
        self.twin = twin
        self._own = own
        self._relays = relays
        self._ask = ask
        self._may_know = may_know
        self._keys: OrderedDict[int, bytes] = OrderedDict()

    async def find(self, peer: int) -> Address:
        """Exchange addresses with a twin through relays, and return the twin's address."""
        return await self._exchange(peer, call_back=False)

    async def call_back(self, peer: int) -> bool:
        """Ask a twin, through relays, to connect to this gateway. Return True once it has responded."""
        await self._exchange(peer, call_back=True)
        return True

    async def _exchange(self, peer: int, *, call_back: bool) -> Address:
        own = self._own()
        question = replace(own, call_back=call_back)
        try:
            answer = Address.from_bytes(await self._ask(peer, ADDRESSES, question.to_bytes(), EXCHANGE_S))
        except RmbError as error:
            raise NoDirectLink(f"cannot get the direct address of twin {peer}: {error}") from None
        return self._remember(peer, answer, own)

    def told(self, twin: int, payload: bytes) -> tuple[Address, bytes]:
        """Handle a request in which a twin sends its direct-link address and asks for this gateway's address.

        Store the twin's QUIC public key. Return the twin's address, and this gateway's encoded address for the
        response.

        Raises:
            CommandRefused: the requesting twin may not learn this gateway's address.
            BadFrame: the payload is not a valid address.
        """
        if not self._may_know(twin):
            raise CommandRefused("no direct link with this twin")
        own = self._own()
        return self._remember(twin, Address.from_bytes(payload), own), own.to_bytes()

    def _remember(self, twin: int, address: Address, own: Address) -> Address:
        self._keys[twin] = address.key
        self._keys.move_to_end(twin)
        while len(self._keys) > KEYS_MAX:
            self._keys.popitem(last=False)
        return address.dialled_from(own.addresses, self._relays)

    def key_of(self, twin: int) -> bytes | None:
        """Return the QUIC public key that a twin last announced for direct links, or None."""
        return self._keys.get(twin)

    def forget(self, twin: int) -> None:
        """Discard a twin's QUIC public key, so that its connections are rejected until it announces a key again."""
        self._keys.pop(twin, None)

    def knows(self, key: bytes) -> bool:
        """Return whether any twin has announced this QUIC public key for direct links."""
        return key in self._keys.values()

    def owner(self, key: bytes, twin: int) -> int | None:
        """Return `twin` if it has announced `key` as its QUIC public key, otherwise None."""
        return twin if self._keys.get(twin) == key else None
