"""A relay that has missed a record takes it from a site while the primary is down."""

import time
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.protocol.working_keys import with_new_key, with_new_root
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.network.registry import NetworkRegistry
from tests.relay.network.test_relays import host as host
from tests.relay.network.test_relays import pair as pair
from tests.relay.network.test_relays import records, settle
from tests.support.hosted_registry import signer
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def test_a_peer_returns_a_missed_rotation_without_the_primary(pair):
    first, second = pair
    shop = await settle([first.relay, second.relay], "shop", 7)
    hq = await settle([first.relay, second.relay], "hq", 8)
    urls = [first.relay.url, second.relay.url]
    await second.stop()
    now = int(time.time())
    rotated = with_new_key(await records(first.relay).get(7), signer("working"), now, now + 1000)
    await records(first.relay).store(sign_twin(rotated, shop.signer))
    async with AsyncExitStack() as stack:
        client = NetworkRegistry(first.relay.live.network.key, urls, credentials=Credentials(hq.signer, urls))
        stack.push_async_callback(client.close)
        assert await client.get(7) == rotated
        await first.stop()
        await second.start()
        assert await client.get(7) == await records(second.relay).get(7) == rotated


@pytest.mark.release
async def test_a_replaced_root_gains_nothing_lasting_at_a_lagging_relay(pair):
    first, second = pair
    shop = await settle([first.relay, second.relay], "shop", 7)
    await second.stop()
    old = await records(first.relay).get(7)
    heir = with_new_root(old, shop.signer, signer("heir").account, b"", 100)
    await records(first.relay).store(sign_twin(heir, signer("heir")))
    await first.stop()
    relay = await second.start()
    fork = with_new_root(old, shop.signer, signer("thief").account, b"", 200)
    later = sign_twin(replace(old, version=200), shop.signer)
    for query, record, status in (
        ("", later, 503),
        ("?returned=1", replace(later, twin=replace(old, version=300)), 403),
        ("?returned=1", later, 200),
        ("?returned=1", sign_twin(fork, signer("thief")), 200),
    ):
        assert (await relay.request("PUT", f"/twins/7{query}", record.to_json()))[0] == status
    await first.start()
    await until(lambda: records(relay).get(7), equals=heir)
    assert await records(first.relay).get(7) == heir


@pytest.mark.release
async def test_a_peer_returns_a_missed_root_and_so_ends_the_replaced_one(pair):
    first, second = pair
    shop = await settle([first.relay, second.relay], "shop", 7)
    hq = await settle([first.relay, second.relay], "hq", 8)
    urls = [first.relay.url, second.relay.url]
    await second.stop()
    old = await records(first.relay).get(7)
    heir = with_new_root(old, shop.signer, signer("heir").account, b"", 100)
    await records(first.relay).store(sign_twin(heir, signer("heir")))
    async with AsyncExitStack() as stack:
        client = NetworkRegistry(first.relay.live.network.key, urls, credentials=Credentials(hq.signer, urls))
        stack.push_async_callback(client.close)
        assert await client.get(7) == heir
        await first.stop()
        relay = await second.start()

        async def put_with_old_root(version):
            record = sign_twin(replace(old, version=version), shop.signer)
            return (await relay.request("PUT", "/twins/7?returned=1", record.to_json()))[0]

        assert await put_with_old_root(200) == 200
        assert await client.get(7) == await records(relay).get(7) == heir
        assert await put_with_old_root(300) != 200
        assert await records(relay).get(7) == heir
