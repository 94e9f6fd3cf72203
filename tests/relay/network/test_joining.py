"""A relay with `--network`: how sites join, and whom it admits."""

import asyncio

import aiohttp
import pytest

from rmb_peer.protocol.directory.facts import NEW_ID_MIN, Site
from tests.support.hosted_registry import signer
from tests.support.named_network import named_relay

pytestmark = pytest.mark.slow


@pytest.fixture
async def acme(tmp_path):
    async with named_relay(tmp_path) as relay:
        yield relay


async def test_an_invitation_gives_id_name_and_groups_and_a_member_needs_no_ticket(acme):
    porto = await acme.join("porto", "shops", "north")
    part = await acme.live.store.about_site(porto.id)
    assert porto.id >= NEW_ID_MIN
    assert (part.name_of(porto.id), part.groups_of(porto.id)) == ("porto", ["north", "shops"])
    assert await acme.claim(porto.signer, None) == (200, {"id": porto.id})
    async with acme.client(porto) as client:
        await (await client.ping())
    assert (await acme.request("GET", "/twins", key=porto.signer))[0] == 200
    async with aiohttp.request("GET", f"http://{acme.name}/.well-known/rmb") as response:
        assert (await response.json())["network"] == {"name": "acme", "key": acme.live.network.key.hex()}
    address = await acme.invite("--address")
    assert (address.ticket, address.network_key) == (None, acme.live.network.key)
    assert acme.live.is_primary
    assert [relay.url for relay in acme.live.directory.relays.values()] == [acme.url]


async def test_one_of_several_accounts_gets_a_single_use_invitation(acme):
    ticket, keys = (await acme.invite("--for", "porto", "--once")).ticket, [signer(name) for name in "abc"]
    answers = await asyncio.gather(*(acme.claim(key, ticket) for key in keys * 2))
    assert sorted(status for status, _ in answers) == [200, 201, 401, 401, 401, 401]
    [(_, entry)] = (await acme.live.store.page("sites", 0)).numbered
    assert entry.place == Site(await acme.live.store.holder("porto"), b"").place
