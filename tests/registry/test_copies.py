"""What a second relay can make a client believe by serving a false copy of the registry."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from rmb_peer.registry import change_feed, copies
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.exclusions import Exclusions
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from tests.support.hosted_registry import Listener, record, scripted_host, signer
from tests.support.waiting import until

DOWN = 503, {"error": "down"}


@asynccontextmanager
async def two_relays():
    async with scripted_host() as (first, url), scripted_host() as (second, second_url):
        second.answers["GET /.well-known/rmb"] = 200, {"registry": url, "registry_copy": True}
        client = RelayHostedRegistry(url, poll_s=0.001)
        client.hosts.use_copies([second_url.replace("http", "ws")])
        try:
            yield first, second, client
        finally:
            await client.close()


@pytest.mark.slow
async def test_a_copy_does_not_overtake_a_slow_registry(monkeypatch):
    monkeypatch.setattr(copies, "HEAD_START_S", 0.001)
    monkeypatch.setattr(copies, "PATIENCE_S", 3600)

    async def slow(request):
        await asyncio.sleep(0.3)
        return web.json_response(record("a", 1).to_json())

    async with two_relays() as (first, second, client):
        first.answers |= {"GET /twins/1": slow, "GET /twins/2": DOWN}
        second.answers["GET /twins/1"] = 200, record("impostor", 1).to_json()
        second.answers["GET /twins/2"] = 200, record("b", 2).to_json()
        assert await client.get(1) == record("a", 1).twin
        assert await client.get(2) == record("b", 2).twin
        first.answers["GET /twins/2"] = lambda request: asyncio.Event().wait()
        assert await client.get(2) == record("b", 2).twin  # a registry that has failed is not waited for
        assert await client.get(3) is None
        second.asked.clear()
        assert await client.get(1) == record("a", 1).twin
        assert not second.asked


async def test_a_copy_cannot_say_that_an_account_or_a_twin_is_gone():
    account = signer("a").account
    async with two_relays() as (first, second, client):
        for path in (f"/accounts/{account.hex()}", "/twins/1"):
            first.answers[f"GET {path}"] = DOWN
            second.answers[f"GET {path}"] = 404, {"error": "deleted", "absent": True, "deleted": True}
        for lookup in (lambda: client.get_by_account(account), lambda: client.get(1)):
            with pytest.raises(RegistryUnavailable, match="down"):
                await lookup()


async def test_only_the_registry_confirms_a_change_of_keys():
    async def hang_up(request):
        request.transport.abort()
        return web.Response()

    async with two_relays() as (first, second, client):
        first.answers["PUT /twins/1"] = hang_up
        second.answers["PUT /twins/1"] = 200, record("a", 1, 2).to_json()
        with pytest.raises(RegistryUnavailable, match="did not answer"):
            await client.put_keys(record("a", 1, 2))


async def test_a_copy_is_used_if_a_proxy_has_lost_the_route_to_the_registry():
    async with two_relays() as (first, second, client):
        first.answers["GET /twins/1"] = 404, {"message": "no route"}
        second.answers["GET /twins/1"] = 200, record("a", 1).to_json()
        assert await client.get(1) == record("a", 1).twin


@pytest.mark.parametrize("status", [401, 429])
async def test_a_copy_excludes_nobody_while_the_registry_responds(status, monkeypatch):
    monkeypatch.setattr(change_feed, "POLL_S_MAX", 0.001)
    async with two_relays() as (first, second, client):
        first.answers["GET /changes"] = status, {"error": "not now"}
        second.answers["GET /excluded"] = 200, {"excluded": [{"id": 3, "account": "", "state": "x"}], "next": None}
        client.report_exclusions(exclusions := Exclusions())
        listener = Listener(client)
        await until(lambda: len(first.asked) > 2)
        await listener.stop()
        assert not exclusions.current
