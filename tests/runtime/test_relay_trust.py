"""Pins and private CAs, on WebSocket and HTTP connections to a real TLS server."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import pytest
from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from rmb_peer.commands.diagnostics.relay import examine_relay
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.tls_pins import pin_of_certificate
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.http import JsonClient
from rmb_peer.runtime.network.relay_trust import PinMismatch, RelayTrust
from rmb_peer.transport.dialling import dial
from tests.support.certificates import START, Pem, authority_pem, issue
from tests.support.forward_proxy import ForwardProxy, forget_proxies


def pin(serial: int) -> str:
    return pin_of_certificate(ssl.PEM_cert_to_DER_cert(issue(serial).certificate.decode()))


def server_context(folder: Path, serial: int) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*issue(serial).write(folder))
    return context


@dataclass
class Server:
    address: str
    requests: list[str]

    async def websocket(self) -> None:
        async with await dial(f"wss://{self.address}/ws", (), 1024):
            pass

    async def http(self, scheme: str = "https") -> None:
        client = JsonClient(f"{scheme}://{self.address}")
        try:
            assert (await client.request("GET", "/")).status == 200
        finally:
            await client.close()


@pytest.fixture
async def server(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Server]:
    context = request.param(tmp_path) if hasattr(request, "param") else server_context(tmp_path, 1)
    requests = []

    async def respond(request: web.BaseRequest) -> web.StreamResponse:
        requests.append(request.path)
        if request.path != "/ws":
            return web.json_response({})
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await socket.receive()
        return socket

    runner = web.ServerRunner(web.Server(respond))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
    yield Server(f"127.0.0.1:{runner.addresses[0][1]}", requests)
    await runner.cleanup()


@pytest.fixture
def ca_file(tmp_path: Path) -> Path:
    (path := tmp_path / "ca.pem").write_bytes(b"\xef\xbb\xbf" + authority_pem().replace(b"\n", b"\r\n"))
    return path


async def check_pins(server: Server, ca_file: Path | None) -> None:
    with RelayTrust([f"{server.address}={pin(2)}"], ca_file).applied():
        with pytest.raises(PinMismatch, match="is not the pinned one"):
            await server.websocket()
        with pytest.raises(RegistryUnavailable, match=r"^other: the TLS key of .* is not the pinned one"):
            await server.http()
    assert server.requests == []
    with RelayTrust([f"{server.address}={pin(serial)}" for serial in (1, 2)], ca_file).applied():
        await server.websocket()
        await server.http()


async def test_only_the_pinned_key_is_accepted(server: Server) -> None:
    await check_pins(server, None)


def expired_context(folder: Path) -> ssl.SSLContext:
    """A self-signed certificate for the key of `issue(1)` that expired in 2020."""
    key = load_pem_private_key(issue(1).key, None)
    assert isinstance(key, EllipticCurvePrivateKey)
    name = x509.Name.from_rfc4514_string("CN=other")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, START, START + timedelta(days=1))
    pem = builder.sign(key, SHA256()).public_bytes(Encoding.PEM)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*Pem(pem, issue(1).key, 1).write(folder))
    return context


@pytest.mark.parametrize("server", [expired_context], indirect=True)
async def test_dates_and_names_do_not_matter(server: Server) -> None:
    await check_pins(server, None)


async def test_a_ca_does_not_override_a_pin(server: Server, ca_file: Path) -> None:
    await check_pins(server, ca_file)


@pytest.mark.parametrize("scheme", ["http", "https", "socks5h"])
async def test_through_a_proxy(server: Server, ca_file: Path, monkeypatch: pytest.MonkeyPatch, scheme: str) -> None:
    if scheme == "socks5h":
        pytest.importorskip("aiohttp_socks")
    forget_proxies(monkeypatch)
    proxy = ForwardProxy(int(server.address.partition(":")[2]))
    context = server_context(ca_file.parent, 3) if scheme == "https" else None
    ca_file.write_bytes(authority_pem())
    monkeypatch.setenv("SSL_CERT_FILE", str(ca_file))
    handler = proxy.socks if scheme == "socks5h" else proxy.http
    async with await asyncio.start_server(handler, "127.0.0.1", 0, ssl=context) as near:
        monkeypatch.setenv("https_proxy", f"{scheme}://127.0.0.1:{near.sockets[0].getsockname()[1]}")
        await check_pins(Server("not-in-the-certificate.test", server.requests), None)
    assert len(proxy.asked) == 4


async def test_a_private_ca(server: Server, ca_file: Path) -> None:
    with RelayTrust(ca_file=ca_file).applied():
        await server.websocket()
        await server.http()
    with pytest.raises(RegistryUnavailable, match=r"set relay-pin, or ca-file.*`rmb-peer join"):
        await server.http()


async def test_a_pinned_address_needs_tls(server: Server) -> None:
    with RelayTrust([f"{server.address}={pin(1)}"]).applied(), pytest.raises(RegistryUnavailable, match="no TLS"):
        await server.http("http")


@pytest.mark.parametrize(("serial", "result"), [(1, "ok"), (2, "wrong")])
async def test_doctor_checks_the_pin(server: Server, serial: int, result: str) -> None:
    with RelayTrust([f"{server.address}={pin(serial)}"]).applied():
        (found,) = [one async for one in examine_relay(f"wss://{server.address}") if one.what == "TLS"]
    assert found.result == result
    assert "pinned" in found.text


@pytest.mark.parametrize("name", ["Relay.test", "relay.test:443", "wss://relay.test/"])
def test_spellings_of_an_address(name: str) -> None:
    trust = RelayTrust([f"{name} = {pin(1)}"])
    assert trust.is_pinned("relay.test", 443)
    assert not trust.is_pinned("relay.test", 8443)


@pytest.mark.parametrize("entry", ["", "relay.test", "relay.test=sha256/short", pin(1), f"a b={pin(1)}"], ids=range(5))
def test_invalid_pins(entry: str) -> None:
    with pytest.raises(BadRequest, match="relay-pin must be"):
        RelayTrust([entry])


@pytest.mark.parametrize("content", [None, b"", b"no certificate"])
def test_unusable_ca_files(tmp_path: Path, content: bytes | None) -> None:
    if content is not None:
        (tmp_path / "ca.pem").write_bytes(content)
    with pytest.raises(BadRequest, match="ca-file"):
        RelayTrust(ca_file=tmp_path / "ca.pem")


def test_the_pins_of_a_directory_replace_the_configured_ones_until_it_drops_them():
    trust = RelayTrust([f"{name}={pin(1)}" for name in ("a.example", "old.example:8443", "ca.example")])
    names = ("a.example", "old.example:8443", "b.example:8443", "ca.example", "reused.example")
    configured = [trust.pins_of(name) for name in names]

    trust.learn(
        [
            Relay(b"c" * 32, "wss://ca.example"),
            Relay(b"r" * 32, "wss://reused.example"),
            Relay(b"a" * 32, "wss://a.example:443", pin(2), ("old.example:8443", "reused.example")),
            Relay(b"b" * 32, "wss://b.example:8443", pin(3)),
        ]
    )
    assert [trust.pins_of(name) for name in names] == [[pin(2)], [pin(2)], [pin(3)], [pin(1)], []]

    trust.learn([])
    assert [trust.pins_of(name) for name in names] == configured
