"""Another relay's addresses and pages are limited, and a link that fails takes nothing with it."""

import asyncio
import gzip
from contextlib import AsyncExitStack, aclosing
from itertools import count
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp import web

from relay.directory.application import Application
from relay.federation.address_policy import AddressPolicy
from relay.federation.resolver import CheckedResolver
from relay.http_setup import start_runner
from relay.network.partners.follower import PartnerFollower
from relay.network.partners.link_state import LinkStates
from relay.network.peer_state import PeerStates
from relay.network.peers.follower import PeerFollower
from rmb_peer.protocol.directory.facts import Relay, fact_of
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.network.copy import DirectoryCopy
from rmb_peer.runtime.token_bucket import Rate
from rmb_peer.transport import relay_link
from tests.registry.network.test_network_trust import OTHER, PRIMARY, client, holding, relay
from tests.relay.network.test_relays import host  # noqa: F401
from tests.support.directory import NETWORK, key_of
from tests.support.hostile_directory import LONG_LABEL, serving, unchecked_entry
from tests.support.ports import server_port
from tests.support.scripted_partner import ScriptedPartner
from tests.support.waiting import PATIENCE_S, until
from tests.transport.test_relay_link import answering, first_of, new_link

slow = pytest.mark.slow

UNCLEAN = ["\x1bws://a.test", "w\ns://a.test", " ws://a.test", "ws://a.test\r\n", "WS://A.test"]
EMPTY = {"feed": "f", "next": 1, "more": False, "twins": [], "entries": [], "digests": {"all": 1}}
OVERSIZED = [
    *(({field: [0] * 2001}, "more than 2000 items") for field in ("entries", "twins", "names")),
    ({"other": [[{}] * 100_001]}, "more than 200000 values"),
    ({"feed": "f" * 257}, "feed name"),
    ({"digests": dict.fromkeys(range(50_001), 1)}, "more than 50000 digests"),
    ({"other": "x" * 7_000_000}, "bytes"),
]


def apply_with(url):
    body = Application.make(NETWORK.account, Relay(OTHER.account, url), "", OTHER.sign).to_json()
    return Application.read(NETWORK.account, body).relay


def fail(*_):
    raise KeyError("surprise")


@pytest.fixture
async def primary(host):  # noqa: F811
    return await (await host("a")).found()


async def error_of(primary):
    state = (await PeerStates(primary.redis).read()).peers.get(key_of(9))
    return state.error if state else ""


@pytest.mark.parametrize("url", [*UNCLEAN, f"ws://{LONG_LABEL}", "ws://127.1", "ws://0.0.0.0"])
def test_an_application_with_an_unusable_address_is_rejected(url):
    with pytest.raises(BadRequest):
        apply_with(url)


@pytest.mark.parametrize("url", ["wss://a.test:443", "ws://a_b:80", "ws://[::1]:1", f"wss://{LONG_LABEL[1:]}"])
def test_an_honest_address_is_listed_as_it_is(url):
    assert fact_of(unchecked_entry(apply_with(url))).url == url


@pytest.mark.parametrize("url", UNCLEAN)
def test_an_address_that_is_signed_already_is_rebuilt(url):
    assert fact_of(unchecked_entry(Relay(key_of(1), "ws://b.test"), url=url)).url == "ws://a.test"


@pytest.mark.parametrize("reason", ["not a valid host name", "unexpected KeyError"])
async def test_a_link_of_a_gateway_survives_any_exception(reason, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(relay_link, "understand", fail)
    async with answering(b"HTTP/1.1 401 No\r\n\r\n") as (url, _):
        link = new_link(url if "KeyError" in reason else f"ws://{LONG_LABEL}")
        running = asyncio.create_task(link.run())
        await first_of(running, until(lambda: link.status().last_error))
        assert running.cancel() and reason in link.status().last_error[1]
        await asyncio.wait([running])


async def test_a_long_label_is_a_failed_lookup_for_a_relay():
    resolver = CheckedResolver(AddressPolicy(frozenset()))
    with pytest.raises(OSError, match="not a valid host name"):
        await resolver.resolve(LONG_LABEL)
    await resolver.close()


async def test_an_exception_fails_only_the_comparison_of_a_gateway(monkeypatch):
    monkeypatch.setattr(DirectoryCopy, "verified", fail)
    async with relay(holding(PRIMARY)) as url, client(url) as registry:
        with pytest.raises(RegistryUnavailable, match="unexpected KeyError"):
            await registry.excluded()


@slow
async def test_a_relay_survives_any_exception_of_a_follower(primary, monkeypatch):
    monkeypatch.setattr(PeerFollower, "_advance", fail)
    monkeypatch.setattr(PartnerFollower, "_step", fail)
    partner = ScriptedPartner("globex", 70)
    await primary.live.writer.add(Relay(key_of(9), f"ws://127.0.0.1:{server_port()}"), *partner.facts())
    await until(lambda: error_of(primary))
    await until(LinkStates(primary.redis).read)
    assert "KeyError" in await error_of(primary)
    assert "KeyError" in (await LinkStates(primary.redis).read())[partner.key].error
    await primary.join("porto")


@slow
async def test_an_oversized_page_is_rejected_before_any_work(primary):
    peers = primary.app.network.peers
    for fields, reason in OVERSIZED:
        async with serving(lambda path, fields=fields: EMPTY if "digests" in path else EMPTY | fields) as url:
            async with client(url) as registry:
                with pytest.raises(RegistryUnavailable, match=reason):
                    await registry.excluded()
            async with aclosing(peers._client(Relay(key_of(9), url))) as peer:
                await peers._follower(peer).step()
            assert reason in await error_of(primary)
    assert not (await PeerStates(primary.redis).read()).peers[key_of(9)].rejected


@slow
@pytest.mark.parametrize("reader", ["relay", "gateway"])
async def test_endless_pages_use_up_a_budget(primary, monkeypatch, reader):
    waits, pages = asyncio.Event(), count(1)

    async def sleep(_):
        waits.set()
        await asyncio.Future()

    def page_for(path):
        return EMPTY | ({"next": next(pages), "more": True, "other": "x" * 400_000} if "entries" in path else {})

    monkeypatch.setattr("rmb_peer.registry.read_limits.RELAY_READS", Rate(1, 1_000_000))
    monkeypatch.setattr("rmb_peer.registry.read_limits.asyncio", SimpleNamespace(sleep=sleep))
    async with serving(page_for) as url, client(url) as registry:
        start = primary.live.writer.add(Relay(key_of(9), url)) if reader == "relay" else registry.excluded()
        reading = asyncio.create_task(start)
        await until(waits.is_set)
        reading.cancel()
        await asyncio.wait([reading])
    assert next(pages) == 4


async def test_a_relay_does_not_unpack_request_bodies():
    async def echo(request):
        return web.Response(body=await request.read())

    (app := web.Application()).router.add_post("/", echo)
    packed, headers = gzip.compress(bytes(100)), {"Content-Encoding": "gzip"}
    async with AsyncExitStack() as stack:
        await web.TCPSite(await start_runner(stack, app), "127.0.0.1", port := server_port()).start()
        async with aiohttp.request("POST", f"http://127.0.0.1:{port}", data=packed, headers=headers) as response:
            assert await response.read() == packed


@slow
@pytest.mark.parametrize("is_total", [False, True])
async def test_unfinished_bodies_have_one_budget(primary, monkeypatch, is_total):
    async def post(other):
        return (await primary.request("POST", "/network/entries", {"entries": [], "other": other}))[0]

    if is_total:
        monkeypatch.setattr("relay.registry.parsing.UNFINISHED_BYTES_MAX", 1_100_000)
    head = b"POST /registry/v1/network/entries HTTP/1.1\r\nHost: x\r\nContent-Length: 1000001\r\n\r\n"
    async with AsyncExitStack() as stack:
        responses = []
        for _ in range(2 if is_total else 5):
            reader, writer = await asyncio.open_connection("127.0.0.1", int(primary.name.rpartition(":")[2]))
            stack.callback(writer.transport.abort)
            writer.write(head + bytes(1_000_000))
            responses.append(asyncio.create_task(reader.readline()))
            stack.callback(responses[-1].cancel)
        done, _ = await asyncio.wait(responses, timeout=PATIENCE_S, return_when=asyncio.FIRST_COMPLETED)
        assert b" 429 " in done.pop().result()
        await primary.join("porto")
    await until(lambda: post("x" * 500_000), equals=200)
    assert await post([{}] * 100_001) == 413
