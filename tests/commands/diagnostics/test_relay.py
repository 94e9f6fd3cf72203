"""The way to a relay, with servers on loopback that have one thing wrong each."""

import ssl
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email.utils import formatdate
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from rmb_peer.commands.diagnostics.findings import Finding
from rmb_peer.commands.diagnostics.relay import examine_relay
from tests.support.certificates import authority_pem, issue
from tests.support.forward_proxy import forget_proxies
from tests.support.ports import CLOSED


@asynccontextmanager
async def server(body: Any, tls: ssl.SSLContext | None = None, *, ahead_s: float = 0) -> AsyncIterator[str]:
    """Answers as a relay does about itself; yields its port."""

    async def answer(request: web.Request) -> web.Response:
        return web.json_response(body, headers={"Date": formatdate(time.time() + ahead_s, usegmt=True)})

    app = web.Application()
    app.router.add_get("/.well-known/rmb", answer)
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
        yield str(runner.addresses[0][1])
    finally:
        await runner.cleanup()


async def found(url: str) -> list[Finding]:
    return [finding async for finding in examine_relay(url)]


async def test_clock_and_name() -> None:
    """A clock that is off says by how much; a relay that does not know its name would lose messages."""
    async with server({"software": "rmb-relay 9", "domains": ["relay.test"]}, ahead_s=300) as port:
        clock, relay, name = (await found(f"ws://127.0.0.1:{port}"))[2:]
    assert clock.result == "wrong" and clock.text.endswith("s behind the relay") and "NTP" in clock.advice
    assert relay.result == "ok" and relay.text == "rmb-relay 9 responds"
    assert name.result == "wrong" and "known as relay.test" in name.text


async def test_other_makes() -> None:
    """They say nothing about themselves, and that is no fault."""
    async with server([]) as port:
        assert (await found(f"ws://127.0.0.1:{port}"))[-1].text == "another implementation responds"


async def test_certificates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """One that nobody vouches for, and a good one."""
    pem = issue(7)
    (tmp_path / "both.pem").write_bytes(pem.certificate + pem.key)
    (tmp_path / "authority.pem").write_bytes(authority_pem())
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "both.pem")
    async with server({"software": "rmb-relay 9"}, context) as port:
        last = (await found(f"wss://localhost:{port}"))[-1]
        assert (last.what, last.result) == ("TLS", "wrong") and "SSL_CERT_FILE" in last.advice
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authority.pem"))
        tls = (await found(f"wss://localhost:{port}"))[2]
        assert (tls.what, tls.result) == ("TLS", "ok") and "more days" in tls.text


async def test_no_such_host() -> None:
    """A name that DNS can never know."""
    [dns] = await found("ws://relay.invalid")
    assert (dns.what, dns.result) == ("DNS", "wrong")


async def test_a_dead_proxy(monkeypatch):
    """The advice is about this site's proxy, not the reverse proxy in front of the relay."""
    forget_proxies(monkeypatch)
    monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{CLOSED}")
    last = (await found("wss://relay.test"))[-1]
    assert last.result == "wrong"
    assert last.advice == "check that the proxy works, and that it can reach the relay"
