"""Which envelopes may cross to a partner, and which relays may be contacted, without running relays."""

from ipaddress import ip_address
from ssl import SSLContext
from types import SimpleNamespace

import pytest

from relay.directory.addresses import AddressForbidden
from relay.directory.border import NOT_SHARED, OLD_PROGRAM, Border, outbox_name
from relay.directory.relays import NetworkRelays
from relay.federation.address_policy import AddressPolicy
from rmb_peer.protocol.directory.facts import Relay, Removal, Site
from rmb_peer.protocol.directory.partner_facts import Guest, Partner, PartnerRelay
from rmb_peer.protocol.directory.state import Directory
from tests.support.directory import NETWORK, entry, key_of
from tests.support.relay import request
from tests.support.scripted_partner import INVITATION, sharing

SHARED = 1
UNSHARED = 2
PARTNER = Partner(key_of(3), "globex", INVITATION)
OTHER_PARTNER = Partner(key_of(4), "initech", INVITATION)
GUEST = Guest(PARTNER.key, 7, key_of(7), "porto", (1, 1))
OWN_RELAY = Relay(key_of(10), "wss://own.example.org", f"sha256/{'A' * 43}=")
RELAY = PartnerRelay(PARTNER.key, key_of(11), "wss://globex.example.org", None, (1, 1))
OTHER_RELAY = PartnerRelay(OTHER_PARTNER.key, key_of(12), "wss://initech.example.org", None, (1, 1))
OUTBOX = outbox_name(RELAY)
ENDED = PARTNER._replace(is_active=False)


class Network:
    def __init__(self, deny=()):
        sites = [Site(twin, key_of(twin)) for twin in (SHARED, UNSHARED)]
        shared = sharing(PARTNER.key, SHARED, key_of(SHARED))
        facts = [*sites, PARTNER, OTHER_PARTNER, GUEST, OWN_RELAY, RELAY, OTHER_RELAY, *shared]
        network = SimpleNamespace(name="acme", key=NETWORK.account)
        self._live = SimpleNamespace(directory=Directory(map(entry, facts)), listeners=[], network=network)
        relays = NetworkRelays(self._live)
        self.border = Border(self._live, relays, None, per_s=100)
        self.policy = AddressPolicy(frozenset(), deny=deny, network=relays, border=self.border)

    def change(self, fact):
        changed = entry(fact, sequence=2)
        self._live.directory.merge(changed)
        for listener in self._live.listeners:
            listener([changed])


def test_only_a_shared_site_exchanges_envelopes_with_a_guest():
    border = Network().border
    assert border.refuse_outbound(request(SHARED, GUEST.twin_id)) is None
    assert border.refuse_outbound(request(UNSHARED, GUEST.twin_id))
    assert border.refuse_inbound(request(GUEST.twin_id, SHARED)) is None
    assert border.refuse_inbound(request(GUEST.twin_id, SHARED), knows_partners=False) == OLD_PROGRAM
    assert border.refuse_inbound(request(GUEST.twin_id, UNSHARED)) == NOT_SHARED
    assert border.route(GUEST.twin_id).relays == {OUTBOX}


@pytest.mark.parametrize(
    ("source", "destination", "outbox", "may_leave"),
    [
        (SHARED, GUEST.twin_id, OUTBOX, True),
        (0, GUEST.twin_id, OUTBOX, True),
        (GUEST.twin_id, SHARED, OWN_RELAY.name, True),
        (SHARED, UNSHARED, OWN_RELAY.name, True),
        (UNSHARED, GUEST.twin_id, OUTBOX, False),
        (SHARED, GUEST.twin_id, outbox_name(OTHER_RELAY), False),
        (GUEST.twin_id, UNSHARED, OWN_RELAY.name, False),
        (GUEST.twin_id, SHARED, "stranger.example.org", False),
        (SHARED, UNSHARED, OUTBOX, False),
    ],
)
def test_a_queued_envelope_leaves_only_for_the_right_network(source, destination, outbox, may_leave):
    assert (Network().border.refuse_queued(request(source, destination), outbox) is None) == may_leave


def test_a_former_partner_gets_no_errors():
    network = Network()
    network.change(ENDED)
    assert network.border.refuse_queued(request(0, GUEST.twin_id), OUTBOX)


@pytest.mark.parametrize("ending", [ENDED, RELAY._replace(is_retired=True)])
def test_a_former_relay_of_a_partner_is_not_contacted(ending):
    network = Network()
    assert network.policy.url(OUTBOX) == "https://globex.example.org/"
    network.change(ending)
    with pytest.raises(AddressForbidden):
        network.policy.url(OUTBOX)


@pytest.mark.parametrize(
    "fact", [ENDED, GUEST._replace(is_shared=False), GUEST._replace(slot=0), Removal(SHARED, (key_of(SHARED),))]
)
def test_a_possible_withdrawal_is_announced(fact):
    network = Network()
    calls = []
    network.border.listeners.append(lambda: calls.append(fact))
    network.change(fact)
    assert calls == [fact]


def test_a_partner_pays_from_one_quota():
    border = Network().border
    assert border.bucket(PARTNER.key) is border.bucket(PARTNER.key)
    assert border.payer(request(GUEST.twin_id, SHARED).SerializeToString())
    assert not border.payer(request(SHARED, UNSHARED).SerializeToString())


@pytest.mark.parametrize("name", [OUTBOX, "stranger.example.org"])
def test_a_denied_or_unlisted_relay_is_not_contacted(name):
    with pytest.raises(AddressForbidden):
        Network(deny=[RELAY.name]).policy.url(name)


def test_only_a_listed_relay_may_have_a_private_address():
    policy = Network().policy
    policy.check_address(f"{OWN_RELAY.name}:443", ip_address("10.0.0.8"))
    with pytest.raises(AddressForbidden):
        policy.check_address("stranger.example.org:443", ip_address("10.0.0.8"))


def test_a_listed_pin_replaces_the_certificate_authorities():
    policy = Network().policy
    assert isinstance(policy.tls(OWN_RELAY.name), SSLContext)
    assert policy.tls("stranger.example.org") is True
    network = Network()
    network.change(OWN_RELAY._replace(tls_pin=None))
    assert network.policy.tls(OWN_RELAY.name) is True
