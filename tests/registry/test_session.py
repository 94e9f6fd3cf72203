"""Registries that only a proxy leads to."""

import asyncio
import ssl
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.http import JsonClient
from tests.support.certificates import plain_pair
from tests.support.forward_proxy import ForwardProxy, forget_proxies, hang_up
from tests.support.ports import CLOSED

ANSWER = b'HTTP/1.1 200 OK\r\nContent-Length: 8\r\nConnection: close\r\n\r\n{"a": 1}'


@pytest.fixture(autouse=True)
def no_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    forget_proxies(monkeypatch)


@asynccontextmanager
async def host(answer: bytes = ANSWER) -> AsyncIterator[tuple[int, list[bytes]]]:
    """A port that gives one answer, and the heads of requests that came."""
    heads: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(answer)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1], heads


async def ask(url: str) -> object:
    client = JsonClient(url)
    try:
        return (await client.request("GET", "/x")).body
    finally:
        await client.close()


async def test_an_http_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    """It gets the whole URL and the login."""
    async with host() as (port, heads):
        monkeypatch.setenv("http_proxy", f"http://me:p%40ss@127.0.0.1:{port}")
        assert await ask("http://relay.test:1234") == {"a": 1}
    assert heads[0].startswith(b"GET http://relay.test:1234/x HTTP/1.1\r\n")
    assert b"\r\nProxy-Authorization: Basic bWU6cEBzcw==\r\n" in heads[0]


async def test_a_proxy_that_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its status is told, and not the password."""
    async with host(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n") as (port, heads):
        monkeypatch.setenv("https_proxy", f"http://me:secret@127.0.0.1:{port}")
        with pytest.raises(RegistryUnavailable, match="407") as refused:
            await ask("https://relay.test")
    assert heads[0].startswith(b"CONNECT relay.test:443 ")
    assert "secret" not in str(refused.value)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("proxy's CA", "no connection to the proxy: CERTIFICATE_VERIFY_FAILED.*SSL_CERT_FILE"),
        ("relay's name", "(?!no connection to the proxy).*mismatch"),
        ("relay hangs up", "(it closed the connection|Connection reset)"),
    ],
)
async def test_a_failed_tls_handshake_with_an_https_proxy_on_the_way(fault, reason, tmp_path, monkeypatch):
    """The error says whose handshake failed, and why."""
    authority, server = plain_pair()
    if fault != "proxy's CA":
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.write(tmp_path, "ca")[0]))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*server.write(tmp_path))
    async with await asyncio.start_server(hang_up, "127.0.0.1", 0, ssl=tls if fault == "relay's name" else None) as far:
        proxy = ForwardProxy(far.sockets[0].getsockname()[1])
        async with await asyncio.start_server(proxy.http, "127.0.0.1", 0, ssl=tls) as near:
            monkeypatch.setenv("https_proxy", f"https://127.0.0.1:{near.sockets[0].getsockname()[1]}")
            with pytest.raises(RegistryUnavailable, match=f"did not answer: {reason}") as failure:
                await ask("https://wrong.test")
    is_final_for_join = isinstance(failure.value.__cause__, ssl.SSLCertVerificationError)
    assert is_final_for_join == (fault != "relay hangs up")


async def test_a_socks_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    """It looks the name up."""
    pytest.importorskip("aiohttp_socks")
    async with host() as (port, _):
        proxy = ForwardProxy(port)
        async with await asyncio.start_server(proxy.socks, "127.0.0.1", 0) as near:
            monkeypatch.setenv("https_proxy", f"socks5h://127.0.0.1:{near.sockets[0].getsockname()[1]}")
            assert await ask("http://relay.test:1234") == {"a": 1}
        assert proxy.asked == [b"relay.test"]
        with pytest.raises(RegistryUnavailable, match=r"relay\.test:1234 did not answer"):
            await ask("http://relay.test:1234")


async def test_socks_without_its_package(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is said what to install."""
    monkeypatch.setitem(sys.modules, "aiohttp_socks", None)
    monkeypatch.setenv("socks_proxy", f"socks5h://127.0.0.1:{CLOSED}")
    with pytest.raises(RegistryUnavailable, match="a SOCKS proxy needs the extra socks"):
        await ask("http://relay.test")


async def test_no_proxy_at_all(monkeypatch: pytest.MonkeyPatch) -> None:
    """What is wrong with the environment is said."""
    monkeypatch.setenv("http_proxy", f"ftp://127.0.0.1:{CLOSED}")
    with pytest.raises(RegistryUnavailable, match="invalid proxy in the environment"):
        await ask("http://relay.test")


@pytest.mark.parametrize("status", [b"200 OK", b"404 Not Found", b"521 Down"])
async def test_a_web_server_in_place_of_the_relay(status: bytes) -> None:
    """While the relay restarts: unavailable, and not "there is none"."""
    async with host(b"HTTP/1.1 %s\r\nContent-Length: 6\r\nConnection: close\r\n\r\n<html>" % status) as (port, _):
        with pytest.raises(RegistryUnavailable, match="a web server answered in place of"):
            await ask(f"http://127.0.0.1:{port}")
