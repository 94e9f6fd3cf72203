"""A site's view of its directory with two partners, which the tests change at will."""

from rmb_peer.protocol.directory.facts import Site
from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner
from rmb_peer.registry.network_view import NetworkView
from tests.support.directory import NETWORK, entry, key_of

ACME, INITECH = Partner(key_of(101), "acme", "0" * 64), Partner(key_of(102), "initech", "1" * 64)


def guest(twin, name, partner=ACME, **fields):
    return Guest(partner.key, twin, key_of(twin), name, (1, 1), **fields)


def export(twin, partner=ACME, **fields):
    return Export(partner.key, twin, key_of(twin), None, **fields)


class PartnerView(NetworkView):
    """The view of the site `purchasing`, which is shared with both partners."""

    def __init__(self, own):
        super().__init__(NETWORK.account)
        self.twin_id, self._sequence = own, 0
        self.merge_own([entry(Site(own, key_of(own), "purchasing"))])
        self.tell(ACME, INITECH, export(own), export(own, INITECH))

    def tell(self, *facts):
        self._sequence += 1
        self.merge([entry(fact, self._sequence) for fact in facts], self.channels)
