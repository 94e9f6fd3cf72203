"""The transport to a partner's relay: the usual link or posts, at the address and with the pin of the directory."""

import asyncio
import ssl
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from ipaddress import IPv4Address, IPv6Address

from relay.directory.addresses import AddressForbidden
from relay.directory.border import Border
from relay.directory.partner_addresses import PartnerAddress
from relay.directory.sent_requests import KEPT_MAX
from relay.federation.address_policy import AddressPolicy
from relay.federation.outbound.transport import (
    PostResult,
    QueuedEnvelope,
    Rejected,
    RelayTransport,
    TryAgain,
    allowance_in,
)
from rmb_peer.protocol.directory.partner_facts import PartnerRelay
from rmb_peer.protocol.large_envelope import for_routing
from rmb_peer.runtime.lru import Lru

OpenTransport = Callable[[PartnerRelay, AddressPolicy], AbstractAsyncContextManager[RelayTransport]]


class _PartnerPolicy(AddressPolicy):
    """The policy of the transport to one relay of a partner."""

    def __init__(self, partner: PartnerAddress) -> None:
        super().__init__(frozenset())
        self._partner = partner

    def url(self, name: str) -> str:
        return self._partner.url(name)

    def tls(self, name: str) -> ssl.SSLContext | bool:
        return self._partner.tls(name)

    def check_address(self, name: str, address: IPv4Address | IPv6Address) -> None:
        self._partner.check_address(name, address)


class PartnerTransport(RelayTransport):
    """Sends one outbox's envelopes, follows the relay's moves, and stops sending what may no longer cross."""

    def __init__(self, outbox: str, border: Border, places: AddressPolicy, open_transport: OpenTransport) -> None:
        self._outbox = outbox
        self._border = border
        self._places = places
        self._open_transport = open_transport
        self._stack = AsyncExitStack()
        self._current: tuple[PartnerAddress, RelayTransport] | None = None
        self._attempted: Lru[str, bool] = Lru(KEPT_MAX)
        """Outbox entries that were sent. A partner must not get to report another error after each retry."""

    @property
    def can_overlap(self) -> bool:
        return (transport := self._opened(self._border.relay_of(self._outbox))) is not None and transport.can_overlap

    async def deliver(self, batch: Sequence[QueuedEnvelope]) -> Sequence[PostResult]:
        border = self._border
        try:
            self._places.url(self._outbox)
        except AddressForbidden as error:
            return [Rejected("forbidden", str(error))] * len(batch)
        relay = border.relay_of(self._outbox)
        assert relay is not None
        envelopes = [for_routing(queued.data) for queued in batch]
        for queued, envelope in zip(batch, envelopes, strict=True):
            if envelope.HasField("request") and not self._attempted.get(queued.id):
                self._attempted.put(queued.id, True)
                border.sent.note(relay.partner, envelope)

        def check() -> None:
            is_barred = any(border.refuse_queued(envelope, self._outbox) for envelope in envelopes)
            if (is_barred or not _same_place(relay, border.relay_of(self._outbox))) and not limit.expired():
                limit.reschedule(0)

        try:
            async with asyncio.timeout(None) as limit:
                border.listeners.append(check)
                try:
                    address, transport = await self._transport_to(relay)
                    with address.trust.applied():
                        results = await transport.deliver(batch)
                finally:
                    border.listeners.remove(check)
        except TimeoutError:
            await self.close()
            return [TryAgain("cut", f"the directory changed while sending to relay {relay.name}")] * len(batch)
        if any(isinstance(result, Rejected) and result.is_unauthorized for result in results):
            await self.close()  # the next attempt tries a link again
            unknown = next(one.text for one in results if isinstance(one, Rejected) and one.is_unauthorized)
            return [TryAgain("busy", unknown.partition(": ")[2])] * len(batch)
        if allowance := allowance_in(results):
            border.note_allowance(relay.partner, "out", allowance)
        return results

    def _opened(self, relay: PartnerRelay | None) -> RelayTransport | None:
        """Return the current transport, unless the relay has moved since."""
        if self._current is None or relay is None or not _same_place(self._current[0].relay, relay):
            return None
        return self._current[1] if self._current[0].is_private == self._border.address_of(relay).is_private else None

    async def _transport_to(self, relay: PartnerRelay) -> tuple[PartnerAddress, RelayTransport]:
        if self._current is None or self._opened(relay) is None:
            address = self._border.address_of(relay)
            await self.close()
            opening = self._open_transport(relay, _PartnerPolicy(address))
            self._current = address, await self._stack.enter_async_context(opening)
        return self._current

    async def close(self) -> None:
        self._current = None
        await self._stack.aclose()


def _same_place(relay: PartnerRelay, other: PartnerRelay | None) -> bool:
    return other is not None and (relay.url, relay.tls_pin) == (other.url, other.tls_pin)
