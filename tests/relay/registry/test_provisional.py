"""Clients that send the registry no ticket get an id that counts once they connect with one."""

import asyncio

import aiohttp
import pytest
from websockets.exceptions import InvalidStatus

from relay.registry import api, provisional
from relay.store import keys
from rmb_peer.cli import main
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.opening import open_registry
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.relay.registry.test_access import host as host
from tests.support.agreed_registry import agreed
from tests.support.hosted_registry import record, signer
from tests.support.processes import run_here
from tests.support.px_members import cluster_files
from tests.support.relay import receive, request, send


async def register(host, name):
    """As the first release does: without a ticket, and without proof of the account."""
    registry = open_registry("relay:", relays=[host.url])
    try:
        return (await registry.put(signer(str(name)), host.names, None)).id
    finally:
        await registry.close()


async def sign_in(host, twin, ticket=None):
    """The HTTP status of the upgrade."""
    try:
        async with host.bed.client(twin, additional_headers={"RMB-Ticket": ticket} if ticket else {}):
            return 101
    except InvalidStatus as error:
        return error.response.status_code


@pytest.mark.slow
async def test_an_id_is_invisible_until_its_twin_connects_with_a_ticket(host):
    """Also if the operator has listed that id. Any process of the relay confirms it."""
    await host.start(admission="ticket", admit=frozenset({1, 2}))
    await host.store.put(signer("1"), host.names, None)
    await host.invite("good")
    await host.invite("old", 1)
    assert [await register(host, 2), await register(host, 2)] == [2, 2]
    assert await host.client().get(2) is None
    assert await host.client(1).get_by_account(signer("2").account) is None
    assert (await host.client(2).get_by_account(signer("2").account)).id == 2
    assert await host.client().listed(0, 10) == [1]
    async with host.bed.client(1) as sender:
        await send(sender, request(1, 2))
        assert (await receive(sender)).HasField("error")
    assert not await host.bed.waiting("2")

    await host.start(admission="ticket", admit=frozenset({1, 2}))
    assert [await sign_in(host, 2, ticket) for ticket in (None, "wrong", "old")] == [403] * 3
    assert await host.store.get(2) is None
    assert await asyncio.gather(*(sign_in(host, 2, "good") for _ in range(3))) == [101] * 3
    assert (await host.client().get(2)).account == signer("2").account


@pytest.mark.slow
async def test_twin_create_needs_no_ticket(host, caplog):
    """A gateway that shows its ticket later keeps the id."""
    await host.start(admission="ticket")
    await host.invite("good")
    key = ("-k", "ed25519", "-m", "0x" + "01" * 32)
    made = await run_here(main, "twin", "create", "--relay", host.url, *key)
    assert made.code == 0 and "provisional" in made.err + caplog.text
    assert await register(host, 2) == 2
    assert (await host.register(2, "good")).id == 2
    assert await host.client().listed(0, 10) == [2]
    assert [twins for _, twins in await host.invitations.listed()] == [[2]]


@pytest.mark.slow
async def test_a_full_pool_blocks_nobody_and_no_id_is_reused(host, redis, monkeypatch):
    monkeypatch.setattr(provisional, "POOL_MAX", 3)
    await host.start(admission="ticket")
    await host.invite("good")
    assert [await register(host, name) for name in range(1, 7)] == [1, 2, 3, 4, 5, 6]
    assert [await redis.hlen(key) for key in (keys.PROVISIONAL_ACCOUNTS, keys.PROVISIONAL_RECORDS)] == [3, 3]
    assert [await sign_in(host, twin, "good") for twin in (1, 6)] == [401, 101]
    assert await register(host, 1) == 7
    assert (await host.register(8, "good")).id == 8


async def test_a_flood_displaces_its_own_ids(host, redis, monkeypatch):
    monkeypatch.setattr(provisional, "POOL_MAX", 3)
    pool = provisional.ProvisionalIds(redis, host.store, None)
    await pool.add(signer("honest").account, "192.0.2.1")
    for number in range(10):
        await pool.add(signer(str(number)).account, "192.0.2.2")
    assert await pool.id_of(signer("honest").account) == 1


@pytest.mark.slow
async def test_all_clients_together_have_a_rate(host, monkeypatch):
    monkeypatch.setattr(api, "PROVISIONAL_PER_MINUTE", 1)
    await host.start(admission="ticket")
    await host.invite("good")
    await register(host, 1)
    with pytest.raises(RegistryUnavailable, match="too many claims without a ticket"):
        await register(host, 2)
    assert (await host.register(2, "good")).id == 2


@pytest.mark.slow
async def test_an_id_never_serves_two_keys(host):
    """Another key cannot write to it; a member that returns to it after a loss of data wins."""
    await host.start(admission="ticket")
    await host.invite("good")
    assert await register(host, 1) == 1
    other = signer("other")
    async with aiohttp.ClientSession(host.bed.http) as web:
        for version, ticket, status in ((1, "", 403), (2, "", 401), (2, "good", 201)):
            body = sign_twin(Twin(1, other.account, host.names, None, version), other).to_json()
            async with web.put("/registry/v1/twins/1", json=body, headers={"RMB-Ticket": ticket}) as response:
                assert response.status == status
    assert await sign_in(host, 1, "good") == 401
    assert await register(host, 1) == 2


@pytest.mark.slow
async def test_a_shared_registry_reserves_each_id_once(redis):
    """Reserved ids do not count against the limit on twins."""
    with cluster_files() as [config]:
        async with agreed(redis, config, twins_max=2) as one:
            other = type(one)(redis, one._socket, twins_max=2)
            assert sorted(await asyncio.gather(*(each.reserve() for each in (one, other) * 2))) == [1, 2, 3, 4]
            await other.close()
            assert (await one.claim(signer("a").account)).id == 5
            await one.store_reserved(record("b", 4))
            assert await one.id_of(signer("b").account) == 4


async def test_a_session_finds_a_twin_that_another_has_just_confirmed(host, redis):
    """Although its cache says that there is no such twin."""
    cache = CachedRegistry(host.store)
    lookup = provisional.ProvisionalSignIn(cache, provisional.ProvisionalIds(redis, host.store, None))
    assert await lookup.get(await host.store.reserve()) is None
    await host.store.store_reserved(record("1", 1))
    assert await lookup.confirm(record("1", 1).twin, None) is None
    assert cache.peek(1) == record("1", 1).twin
    await cache.close()
