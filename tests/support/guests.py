"""A site's view of its directory with two partners, which the tests change at will."""

from contextlib import asynccontextmanager

from rmb_peer.protocol.directory.facts import Site
from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.directory import entry, key_of
from tests.support.endpoints import running_endpoint
from tests.support.network_views import LoneView
from tests.support.scripted_relay import scripted_relay

OWN, GUEST = 1, 2
ACME, INITECH = Partner(key_of(101), "acme", "0" * 64), Partner(key_of(102), "initech", "1" * 64)


def guest(twin, name, partner=ACME, **fields):
    return Guest(partner.key, twin, key_of(twin), name, (1, 1), **fields)


def export(twin, partner=ACME, **fields):
    return Export(partner.key, twin, key_of(twin), None, **fields)


class PartnerView(LoneView):
    """The view of the site `purchasing`, which is shared with both partners."""

    def __init__(self, own):
        super().__init__()
        self.twin_id, self._sequence = own, 0
        self.merge_own([entry(Site(own, key_of(own), "purchasing"))])
        self.tell(ACME, INITECH, export(own), export(own, INITECH))

    def tell(self, *facts):
        self._sequence += 1
        self.merge([entry(fact, self._sequence) for fact in facts], self.channels)


class Directory(MemoryRegistry):
    """Like a named network, it tells the first endpoint of the guest only when that looks it up."""

    def __init__(self):
        super().__init__()
        self.view, self.is_shown = PartnerView(OWN), True

    def network(self):
        return self.view if self.is_shown else None

    async def get(self, twin_id):
        if twin_id == GUEST and GUEST not in self.view.directory.partners.guests:
            self.view.tell(guest(GUEST, "warehouse"))
        return await super().get(twin_id)


@asynccontextmanager
async def pair(**handlers):
    """The view, and the endpoints of `OWN` and `GUEST`, on a relay that passes everything."""
    registry = Directory()
    async with scripted_relay() as relay, running_endpoint(registry, relay.url, **handlers) as own:
        registry.is_shown = False
        async with running_endpoint(registry, relay.url) as other:
            registry.is_shown = True
            yield registry.view, own, other
