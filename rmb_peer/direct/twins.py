"""Twins as peers of direct links: their keys and addresses come in a request that is sealed and signed.

So nothing about them is public, and nobody can give out another one's address. The handshake proves who has a key; the
sealed request proves which twin says that it is its own; the hello on the link that the key agrees.
"""

from collections import OrderedDict
from collections.abc import Awaitable, Callable

from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.protocol.errors import CommandRefused, RmbError

ADDRESSES = "rmb.direct"
"""The command of that request."""

EXCHANGE_S = 10.0
"""How long to wait for the other side's address."""

KEYS_MAX = 4096
"""Twins whose keys are remembered; the one that was not heard of for the longest time is forgotten."""

AskThroughRelays = Callable[[int, str, bytes, float], Awaitable[bytes]]


class Twins:
    """Who has which key; see `greeting.Peers`.

    Attributes:
        twin: our own.
    """

    def __init__(
        self,
        twin: int,
        own: Callable[[], Address],
        relays: tuple[str, ...],
        ask: AskThroughRelays,
        may_know: Callable[[int], bool],
    ) -> None:
        """Begin without knowing anybody.

        Args:
            twin: our own.
            own: our address.
            relays: iroh relays of our operator.
            ask: carries the request.
            may_know: whether a twin is told where we are.
        """
        self.twin = twin
        self._own, self._relays, self._ask, self._may_know = own, relays, ask, may_know
        self._keys: OrderedDict[int, bytes] = OrderedDict()

    async def find(self, peer: int) -> Address:
        """See `greeting.Peers`."""
        return await self._exchange(peer, call_back=False)

    async def call_back(self, peer: int) -> bool:
        """See `greeting.Peers`."""
        await self._exchange(peer, call_back=True)
        return True

    async def _exchange(self, peer: int, *, call_back: bool) -> Address:
        own = self._own()
        question = Address(own.key, own.addresses, own.relay, call_back)
        try:
            answer = Address.from_bytes(await self._ask(peer, ADDRESSES, question.to_bytes(), EXCHANGE_S))
        except RmbError as error:
            raise NoDirectLink(f"twin {peer} does not say where it can be dialled: {error}") from None
        return self._remember(peer, answer, own)

    def told(self, twin: int, payload: bytes) -> tuple[Address, bytes]:
        """Take the address that a twin has sent, and the answer to it.

        Raises:
            CommandRefused: this twin gets none.
            BadFrame: it is no address.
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
        """The key that a twin has last called its own."""
        return self._keys.get(twin)

    def forget(self, twin: int) -> None:
        """Let nobody in as this twin until it names a key again."""
        self._keys.pop(twin, None)

    def knows(self, key: bytes) -> bool:
        """See `greeting.Peers`."""
        return key in self._keys.values()

    def owner(self, key: bytes, twin: int) -> int | None:
        """See `greeting.Peers`."""
        return twin if self._keys.get(twin) == key else None
