"""A relay that rejects another relay's certificate names only settings that a relay has."""

from contextlib import aclosing

import pytest

from relay.federation.identity import RelayIdentity
from relay.network.partners.client import PartnerClient
from relay.network.partners.status import _quoted
from relay.network.peers.client import PeerClient
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.directory.partner_facts import PartnerRelay
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.network.relay_trust import is_untrusted
from tests.runtime.test_relay_trust import pin
from tests.runtime.test_relay_trust import server as server


async def ask_own_relay(relay):
    async with aclosing(PeerClient(relay, RelayIdentity(bytes(32)))) as client:
        await client.request("GET", "/")


async def ask_partner(relay):
    async with aclosing(PartnerClient()) as client:
        await client.post(PartnerRelay(bytes(32), relay.key, relay.url, relay.tls_pin, (0, 0)), "", {}, is_private=True)


@pytest.mark.parametrize("ask", [ask_own_relay, ask_partner])
@pytest.mark.parametrize(("is_pinned", "expected"), [(False, "SSL_CERT_FILE"), (True, "not the pinned one")])
async def test_the_advice_is_for_a_relay_and_fits_into_its_status(server, ask, is_pinned, expected):
    with pytest.raises(RegistryUnavailable) as failed:
        await ask(Relay(bytes(32), f"wss://{server.address}", pin(2) if is_pinned else None))
    assert is_untrusted(failed.value)
    assert expected in _quoted(failed.value.detail)
    assert "relay-pin" not in failed.value.detail
