"""Seeded hostile input for the parsers of a network. What they accept goes on to the code that uses it.

Generated addresses are parsed as for a connection, but never connected to.
"""

from contextlib import aclosing, suppress
from dataclasses import replace

import pytest
from websockets.uri import parse_uri
from yarl import URL

from relay.directory.addresses import AddressForbidden
from relay.directory.application import Application, NameTaken, listed_as
from relay.directory.partner_addresses import PartnerAddress, check_partner_relay, looks_private
from relay.federation.identity import RelayIdentity
from relay.network.partners.extract import read_extract
from relay.network.partners.imports import import_page
from relay.network.peer_state import PeerStates
from relay.network.peers.client import PeerClient
from rmb_peer.protocol.directory.facts import Membership, Primary, Relay, Removal, Retirement, Site, Suspension
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner, PartnerRelay, Share
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.invitation import Invitation, read_invitation
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.network.relays import addresses_of
from rmb_peer.registry.urls import http_of_relay, parse_registry_url
from rmb_peer.runtime.network.relay_trust import RelayTrust
from tests.registry.network.test_network_trust import OTHER, PORTO, PRIMARY, client
from tests.relay.network.test_relays import host  # noqa: F401
from tests.support import hostile
from tests.support.directory import NETWORK, entry, key_of
from tests.support.hostile_directory import mutated_entry, serving, url

PARTNER = Partner(OTHER.account, "globex", "ab" * 32, is_private=True)
RELAY = Relay(key_of(3), "wss://own.test")
RECORD = sign_twin(Twin(7, PORTO.account, frozenset(), None, 1), PORTO).to_json()
OF_SITES = (Site(7, PORTO.account, "porto"), Membership(7, "shops"), Suspension(8), Removal(9, (key_of(9),)))


def maybe_mutated(rng, value):
    return hostile.mutated_json(rng, value) if rng.random() < 0.4 else value


def prepare_connection(address):
    assert address.isprintable() and " " not in address
    URL(parse_registry_url(http_of_relay(address)).base)
    return parse_uri(address).host


def use_relays(directory):
    RelayTrust().learn(directory.relays.values())
    return [prepare_connection(address.url) for address in addresses_of([], directory)]


def test_applications():
    accepted = 0
    for rng in hostile.rounds(300):
        aliases = tuple(url(rng).partition("//")[2] for _ in range(rng.choice((0, 0, 0, 1, 9))))
        relay = Relay(OTHER.account, url(rng), hostile.text(rng) if rng.random() < 0.1 else None, aliases)
        body = maybe_mutated(rng, Application.make(NETWORK.account, relay, "", OTHER.sign).to_json())
        directory = Directory([PRIMARY, entry(RELAY)])
        try:
            fact = listed_as(directory, Application.read(NETWORK.account, body).relay)
        except (BadRequest, InvalidSignature, NameTaken) as error:
            assert str(error).isprintable()
            continue
        accepted += directory.merge(entry(fact))
        assert all(name.encode("idna") for name in use_relays(directory))
    assert accepted


@pytest.mark.slow
def test_extracts():
    facts = (
        PARTNER._replace(key=NETWORK.account),
        *(Relay(key_of(number), "wss://relay.test") for number in (3, 4, 5)),
        Retirement(key_of(5)),
        Export(NETWORK.account, 7, PORTO.account, "porto"),
        Guest(NETWORK.account, 8, key_of(8), "faro", (1, 1)),
        PartnerRelay(NETWORK.account, key_of(6), "wss://third.test", None, (1, 1)),
        Share(NETWORK.account, "shops"),
        Primary("globex", key_of(4)),
        *OF_SITES,
    )
    accepted = 0
    for rng in hostile.rounds(30):
        directory = Directory([PRIMARY, entry(RELAY), entry(PARTNER)])
        for sequence in (2, 3):
            entries = hostile.disordered(rng, [mutated_entry(rng, fact, OTHER) for fact in facts])
            body = maybe_mutated(rng, {"entries": entries, "twins": [RECORD]})
            try:
                extract = read_extract(body, NetworkKeys(PARTNER.key), NETWORK.account)
            except (BadRequest, InvalidSignature):
                continue
            for _, relay in extract.relays:
                prepare_connection(relay.url)
            if extract.about_us is not None:
                result = import_page(directory, PARTNER, extract, (), {})
                accepted += sum(directory.merge(entry(one, sequence)) for one in result.withdrawals + result.additions)
        for relay in directory.partners.relays.get(PARTNER.key, {}).values():
            assert relay.key != RELAY.key and prepare_connection(relay.url).encode("idna")
    assert accepted


def test_invitations_for_relays_and_partners():
    accepted, identity = 0, RelayIdentity(key_of(1))
    for rng in hostile.rounds(200):
        sent = Invitation(url(rng), key_of(4), network_key=hostile.blob(rng, 32))
        field = rng.choice(("name", "tls_pin", "relay_ticket", "partner_ticket"))
        try:
            got = read_invitation(replace(sent, **{field: hostile.text(rng, 100)}).text())
        except BadRequest as error:
            assert str(error).isprintable()
            continue
        base = URL(PeerClient(Relay(got.relay_key, got.relay, got.tls_pin), identity).base)
        relay = PartnerRelay(PARTNER.key, got.relay_key, got.relay, got.tls_pin, (0, 0))
        with suppress(AddressForbidden):
            check_partner_relay(Directory(), PARTNER._replace(is_private=looks_private(relay.name)), relay)
            assert URL(PartnerAddress(relay, True).url(relay.name)).scheme == base.scheme
            accepted += 1
    assert accepted


def page(rng, signer, *entries):
    """Return a response for any route. It lists no relay, so the reader connects to nothing else."""
    fields = {
        "feed": "f" if rng.random() < 0.8 else hostile.text(rng),
        "next": hostile.number(rng, signed=True),
        "more": rng.random() < 0.2,
        "digests": {"all": hostile.number(rng), "@shops": 1},
        "entries": [*entries, *(mutated_entry(rng, fact, signer) for fact in OF_SITES)],
        "twins": [maybe_mutated(rng, RECORD)],
        "twin": maybe_mutated(rng, RECORD),
        "names": [maybe_mutated(rng, SignedName.make(PORTO, 7, "porto", 1).to_json())],
        "excluded": [],
        "named": True,
        "added": 0,
    }
    return maybe_mutated(rng, fields)


@pytest.mark.release
async def test_pages_for_a_relay(host):  # noqa: F811
    a = await (await host("a")).found()
    for rng in hostile.rounds(20):
        async with (
            serving(lambda _, rng=rng: page(rng, a.live.network.signer())) as address,
            aclosing(PeerClient(Relay(key_of(9), address), a.app.identity)) as peer,
        ):
            follower = a.app.network.peers._follower(peer)
            for _ in range(4):
                await follower.step()
                assert "unexpected" not in (await PeerStates(a.redis).read()).peers[key_of(9)].error
            with suppress(RegistryUnavailable):
                await follower.copy_site(7)
    assert 9 in a.live.directory.removed
    assert [(await a.command(name))[0] for name in ("sites", "relays")] == [0, 0]


@pytest.mark.release
async def test_pages_for_a_gateway():
    accepted = 0
    for rng in hostile.rounds(30):
        async with (
            serving(lambda _, rng=rng: page(rng, NETWORK, PRIMARY.to_json())) as address,
            client(address) as site,
        ):
            for read, value in (
                (site._changes._page, None),
                (site.get, 7),
                (site.get_by_name, "porto"),
                (site.name_of, 7),
            ):
                try:
                    accepted += bool(await read(value))
                except (RegistryUnavailable, RegistryRefused) as error:
                    assert "unexpected" not in str(error)
    assert accepted
