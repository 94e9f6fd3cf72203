"""How a relay is reached: several addresses of which some are silent, and proxies; on both event loops."""

import asyncio
import re
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
import uvloop
from websockets.asyncio.server import ServerConnection, serve
from websockets.exceptions import ConnectionClosed, WebSocketException

from rmb_peer.runtime.network.failures import why_unreachable
from rmb_peer.runtime.network.proxies import ProxyFailed
from rmb_peer.transport.dialling import dial
from tests.support.certificates import authority_pem, issue
from tests.support.forward_proxy import ForwardProxy, close_the_tunnel, forget_proxies, hang_up
from tests.support.ports import CLOSED
from tests.support.silent_address import silent
from tests.support.waiting import NEVER_S, PATIENCE_S

MAX = 100_000
LOOPS = pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
NewLoop = Callable[[], asyncio.AbstractEventLoop]


async def echo(connection: ServerConnection) -> None:
    with suppress(ConnectionClosed):
        async for message in connection:
            await connection.send(message)


@asynccontextmanager
async def server(tls: ssl.SSLContext | None = None) -> AsyncIterator[int]:
    async with serve(echo, "127.0.0.1", 0, ssl=tls) as running:
        yield next(iter(running.sockets)).getsockname()[1]


async def check_echo(url: str, addresses: tuple[str, ...] = ()) -> None:
    async with asyncio.timeout(PATIENCE_S), await dial(url, (), MAX, addresses=addresses) as connection:
        await connection.send(b"x")
        assert await connection.recv() == b"x"


def run(new_loop: NewLoop, make: Callable[[], object]) -> None:
    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(make())  # type: ignore[arg-type]


@LOOPS
def test_a_silent_address_does_not_keep_us_from_the_next_one(new_loop: NewLoop) -> None:
    """Long before the attempt as a whole is given up."""

    async def check() -> None:
        async with server() as port:
            with silent(port) as address, pytest.raises(TimeoutError):
                await dial(f"ws://relay.test:{port}", (), MAX, dial_s_max=0.5, addresses=[address])
            with silent(port) as address:
                await check_echo(f"ws://relay.test:{port}", (address, "127.0.0.1"))

    run(new_loop, check)


@pytest.fixture(autouse=True)
def no_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    forget_proxies(monkeypatch)


@pytest.fixture
def context(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ssl.SSLContext:
    """The context of a server that clients trust."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*issue(7).write(tmp_path))
    (tmp_path / "authority.pem").write_bytes(authority_pem())
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authority.pem"))
    return context


@LOOPS
@pytest.mark.parametrize("far_tls", [False, True], ids=["ws", "wss"])
@pytest.mark.parametrize("proxy_tls", [False, True], ids=["http", "https"])
def test_an_http_proxy(
    context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch, new_loop: NewLoop, far_tls: bool, proxy_tls: bool
) -> None:
    """It is asked for the relay by name, with the login of its URL; TLS is spoken with both where that is due."""

    async def check() -> None:
        async with server(context if far_tls else None) as port:
            proxy = ForwardProxy(port)
            near = await asyncio.start_server(proxy.http, "127.0.0.1", 0, ssl=context if proxy_tls else None)
            async with near:
                at = f"localhost:{near.sockets[0].getsockname()[1]}"
                monkeypatch.setenv("https_proxy", f"http{'s' * proxy_tls}://me:p%40ss@{at}")
                await check_echo(f"ws{'s' * far_tls}://relay.test:{port}")
            assert proxy.asked[0].startswith(f"CONNECT relay.test:{port} HTTP/1.1\r\n".encode())
            assert b"\r\nProxy-Authorization: Basic bWU6cEBzcw==\r\n" in proxy.asked[0]

    run(new_loop, check)


async def test_a_proxy_that_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its status is told, as the failure of a connection."""
    proxy = ForwardProxy(0, b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
    async with await asyncio.start_server(proxy.http, "127.0.0.1", 0) as near:
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{near.sockets[0].getsockname()[1]}")
        with pytest.raises(ProxyFailed, match="407"):
            await dial("ws://relay.test", (), MAX)


async def reason_for(url):
    async with asyncio.timeout(PATIENCE_S):
        with pytest.raises((OSError, WebSocketException)) as failure:
            await dial(url, (), MAX, dial_s_max=NEVER_S)
    return why_unreachable(failure.value)


@LOOPS
@pytest.mark.parametrize("relay", ["ws", "wss"])
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_tunnel_that_closes_at_once(context, monkeypatch, new_loop, scheme, relay):
    """The attempt fails without waiting for its timeout."""

    async def check():
        tls = context if scheme == "https" else None
        async with await asyncio.start_server(close_the_tunnel, "127.0.0.1", 0, ssl=tls) as near:
            monkeypatch.setenv("https_proxy", f"{scheme}://localhost:{near.sockets[0].getsockname()[1]}")
            assert re.search("closed|reset|Broken pipe|valid HTTP response", await reason_for(f"{relay}://relay.test"))

    run(new_loop, check)


@LOOPS
def test_a_relay_that_closes_during_the_tls_handshake(new_loop):
    async def check():
        async with await asyncio.start_server(hang_up, "127.0.0.1", 0) as far:
            reason = await reason_for(f"wss://127.0.0.1:{far.sockets[0].getsockname()[1]}")
        assert reason == "it closed the connection during the TLS handshake"

    run(new_loop, check)


@pytest.mark.slow
@pytest.mark.parametrize(("proxy", "cause"), [("unknown CA", "CERTIFICATE.*SSL_CERT_FILE"), ("hangs up", "it closed")])
async def test_a_failed_tls_handshake_with_the_proxy(context, monkeypatch, proxy, cause):
    """Neither a pin nor `ca-file` would help, because they apply to the relay."""
    monkeypatch.delenv("SSL_CERT_FILE")
    tls = context if proxy == "unknown CA" else None
    async with await asyncio.start_server(hang_up, "127.0.0.1", 0, ssl=tls) as near:
        monkeypatch.setenv("https_proxy", f"https://localhost:{near.sockets[0].getsockname()[1]}")
        assert re.match(f"no connection to the proxy: {cause}", await reason_for("wss://relay.test"))


@pytest.mark.parametrize("scheme", ["http", "socks5h"])
async def test_a_dead_proxy_is_named(monkeypatch, scheme):
    monkeypatch.setenv("https_proxy", f"{scheme}://127.0.0.1:{CLOSED}")
    assert await reason_for("ws://relay.test") == "no connection to the proxy: Connection refused"


async def test_a_socks_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    """It looks the name up."""
    async with server() as port:
        proxy = ForwardProxy(port)
        async with await asyncio.start_server(proxy.socks, "127.0.0.1", 0) as near:
            monkeypatch.setenv("https_proxy", f"socks5h://127.0.0.1:{near.sockets[0].getsockname()[1]}")
            await check_echo("ws://relay.test:1234")
        assert proxy.asked == [b"relay.test"]
