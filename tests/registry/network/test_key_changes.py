"""What a site believes of a relay that responds without credentials."""

from types import SimpleNamespace

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import Relay, sign_fact
from rmb_peer.protocol.directory.keys_fact import Keys
from rmb_peer.protocol.directory.relay_entries import signed_entries
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.network.key_changes import KeyChanges
from rmb_peer.runtime.network.relay_trust import RelayTrust
from tests.support.directory import NETWORK, entry, key_of
from tests.support.network_views import LoneView, lone_copy

RELAY, RECOVERY, SECOND = (Ed25519Signer(key_of(number)) for number in range(3))
ELSEWHERE = Relay(RELAY.account, "wss://removed.example.org")
REPLACED = Keys.first(NETWORK, RECOVERY).replaced(NETWORK.account, RECOVERY, SECOND.account, 1000)
NEW_KEYS = sign_fact(SECOND, REPLACED, Version(1, 1))


@pytest.fixture
async def relay():
    """An address at which the holder of `RELAY` calls `on_request` and responds with `entries`."""

    async def respond(request):
        relay.on_request()
        nonce = bytes.fromhex(request.query["nonce"])
        return web.json_response(signed_entries(Directory(relay.entries), NETWORK.account, RELAY, nonce))

    async with RawTestServer(respond) as server:
        relay = SimpleNamespace(url=f"ws://127.0.0.1:{server.port}", entries=[], on_request=lambda: None)
        yield relay


@pytest.fixture
def view():
    return LoneView()


def changes_of(view, *pins):
    trust = RelayTrust(pins)
    with trust.applied():
        return KeyChanges([], lone_copy(view), trust, metered=False)


async def test_a_removed_relay_cannot_list_itself_from_the_address_of_another(relay, view):
    relay.entries = [entry(ELSEWHERE)]
    assert (await changes_of(view).ask(relay.url)).relay == ELSEWHERE
    assert not view.directory.relays


async def test_a_relay_is_believed_at_its_former_address(relay, view):
    moved = ELSEWHERE._replace(aliases=(relay_of_url(relay.url),))
    relay.entries = [entry(moved)]
    await changes_of(view).ask(relay.url)
    assert view.directory.relays == {moved.key: moved}


async def test_a_new_signing_key_is_believed_at_any_address(relay, view):
    relay.entries = [sign_fact(SECOND, ELSEWHERE, Version(1, 1)), NEW_KEYS]
    await changes_of(view).ask(relay.url)
    assert view.keys.signing == SECOND.account


async def test_a_relay_cannot_sign_its_own_entry(relay, view):
    relay.entries = [sign_fact(RELAY, Relay(RELAY.account, relay.url), Version(1, 1))]
    with pytest.raises(RegistryUnavailable, match="did not prove"):
        await changes_of(view).ask(relay.url)


async def test_a_response_is_void_if_its_key_was_replaced_meanwhile(relay, view):
    def replace_key():
        view.keys = view.keys.after([NEW_KEYS])

    relay.entries = [entry(Relay(RELAY.account, relay.url))]
    relay.on_request = replace_key
    with pytest.raises(RegistryUnavailable, match="just changed"):
        await changes_of(view).ask(relay.url)
    assert not view.directory.relays


async def test_an_address_that_is_pinned_to_a_former_tls_key_is_not_proven(relay, view):
    former, present = (f"sha256/{letter * 43}=" for letter in "AE")
    name = relay_of_url(relay.url)
    relay.entries = [entry(ELSEWHERE._replace(tls_pin=present))]
    await changes_of(view, f"{name}={present}").prove(relay.url)
    with pytest.raises(RegistryUnavailable, match="change relay-pin"):
        await changes_of(view, f"{name}={former}").prove(relay.url)


async def test_a_relay_that_was_asked_in_vain_is_not_asked_again_at_once(relay, view, monkeypatch):
    monkeypatch.setattr("rmb_peer.registry.network.key_changes.AGAIN_S", 1000)
    requests = []
    relay.on_request = lambda: requests.append(relay.url)
    changes = changes_of(view)
    await changes.ask_rarely(relay.url)
    await changes.ask_rarely(relay.url)
    assert requests == [relay.url]


@pytest.mark.parametrize("configured_only", [False, True])
async def test_a_former_address_is_searched_unless_only_configured_ones_are_allowed(relay, view, configured_only):
    relay.entries = [sign_fact(SECOND, ELSEWHERE, Version(1, 1)), NEW_KEYS]
    view.keys = view.keys._replace(recovery=RECOVERY.account)
    view.configured_only = configured_only
    copy = lone_copy(view)
    copy.addresses.add(relay.url)
    await KeyChanges([], copy, RelayTrust(), metered=False).find_relays()
    assert view.keys.signing == (NETWORK if configured_only else SECOND).account
