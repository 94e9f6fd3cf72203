"""A relay's connections where the environment names a proxy. Every socket stays on loopback."""

import asyncio
import socket
from contextlib import aclosing, asynccontextmanager, closing
from functools import partial

import aiohttp
import pytest

from relay.directory.addresses import AddressForbidden
from relay.federation import web_proxy
from relay.federation.address_policy import AddressPolicy
from relay.federation.outbound.post_transport import open_session
from relay.network.partners.client import PartnerClient
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.network import proxies
from rmb_peer.runtime.network.relay_trust import is_untrusted
from tests.support.forward_proxy import ForwardProxy, forget_proxies
from tests.support.named_network import named_relay
from tests.support.partners import make_partners, share
from tests.support.relay import request
from tests.support.scripted_partner import session
from tests.support.waiting import until

PUBLIC = "1.2.3.4"


@asynccontextmanager
async def serving(handle):
    async with await asyncio.start_server(handle, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]


async def respond(reader, writer):
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
    writer.close()


async def refused(*_):
    raise ConnectionRefusedError("blocked")


async def dropped(*_):
    await asyncio.Event().wait()


@pytest.fixture(autouse=True)
def names(monkeypatch):
    forget_proxies(monkeypatch)
    real, known = socket.getaddrinfo, {"public.test": PUBLIC, "inner.test": "10.0.0.1", "near.test": "127.0.0.1"}

    def lookup(host, port, *_, **__):
        return real(known.get(host, host), port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", lookup)


async def get(name, allow=()):
    async with open_session(AddressPolicy(frozenset(), allow=allow), 60) as client, client.get(f"http://{name}") as got:
        return got.status


@pytest.mark.parametrize("firewall", [refused, dropped])
async def test_the_proxy_gets_only_checked_addresses_and_trusted_names(monkeypatch, firewall):
    monkeypatch.setattr(web_proxy, "connect_tcp", firewall)
    monkeypatch.setattr(web_proxy, "HEAD_START_S", 0)
    async with serving(respond) as far, serving((proxy := ForwardProxy(far)).http) as port:
        monkeypatch.setenv("https_proxy", f"127.0.0.1:{port}")
        assert await get("public.test") == await get("unknown.test", ["unknown.test"]) == 204
        with pytest.raises(AddressForbidden):
            await get("inner.test")
        with pytest.raises(aiohttp.ClientConnectorError, match=r"add unknown\.test to /etc/hosts"):
            await get("unknown.test")
    assert [head.split()[1].decode() for head in proxy.asked] == [f"{PUBLIC}:80", "unknown.test:80"]


@pytest.mark.parametrize(("scheme", "reason"), [("http", "403"), ("wrong", "proxy")])
async def test_an_unusable_proxy_matters_only_without_a_direct_route(monkeypatch, scheme, reason):
    async with serving(respond) as far, serving(ForwardProxy(far, b"HTTP/1.1 403 No\r\n\r\n").http) as port:
        monkeypatch.setenv("https_proxy", f"{scheme}://me:secret@127.0.0.1:{port}")
        assert await get(f"near.test:{far}", ["near.test"]) == 204
        monkeypatch.setattr(web_proxy, "connect_tcp", refused)
        with pytest.raises(OSError, match=f"blocked; through the proxy: .*{reason}") as failed:
            await get(f"near.test:{far}", ["near.test"])
        assert "secret" not in str(failed.value)
        monkeypatch.setenv("no_proxy", "near.test")
        assert await get(f"near.test:{far}", ["near.test"]) == 204


@pytest.mark.slow
async def test_partners_use_the_proxy_with_their_pins(tmp_path, monkeypatch, caplog):
    async def tunnel(reader, writer):
        with closing(writer):
            if line := await reader.readline():
                await ForwardProxy(int(line.split()[1].rpartition(b":")[2])).http(reader, writer)

    async with (
        serving(tunnel) as port,
        named_relay(tmp_path / "acme", tls="own") as acme,
        named_relay(tmp_path / "globex", network="globex") as globex,
    ):
        with monkeypatch.context() as patch:
            patch.setattr(aiohttp, "request", partial(aiohttp.request, ssl=False))
            warehouse, purchasing = await acme.join("warehouse"), await globex.join("purchasing")
        monkeypatch.setattr(web_proxy, "proxy_for", lambda *_, **__: proxies.Proxy("http", "127.0.0.1", port))
        monkeypatch.setattr(web_proxy, "_is_loopback", lambda _: False)
        monkeypatch.setattr(web_proxy, "connect_tcp", refused)
        monkeypatch.setattr("rmb_peer.transport.dialling.connect_tcp", refused)
        await make_partners(acme, globex)
        await share(acme, globex, warehouse)
        await share(globex, acme, purchasing)
        async with session(globex, purchasing) as there:
            await there.send(request(purchasing.id, warehouse.id, "crosses"))
            await until(lambda: acme.redis.xlen(f"stream:{warehouse.id}"))
        assert "refuses the link" not in caplog.text
        [relay] = globex.live.directory.partners.relays[acme.live.network.key].values()
        other = relay._replace(tls_pin=relay.tls_pin[:12] + "AAAAAAAA" + relay.tls_pin[20:])
        async with aclosing(PartnerClient()) as client:
            with pytest.raises(RegistryUnavailable, match="not the pinned one") as failed:
                await client.post(other, "", {}, is_private=True)
        assert is_untrusted(failed.value)
