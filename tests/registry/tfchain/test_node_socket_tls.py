"""The WebSocket to a chain node over TLS, as public nodes offer it: every wait ends, and one thread does the TLS."""

import asyncio
import logging
import os
import ssl
import threading
from collections import defaultdict
from contextlib import asynccontextmanager

import pytest
from websockets.asyncio.server import serve

from rmb_peer.registry.tfchain.errors import NodeFailed
from rmb_peer.registry.tfchain.node_socket import NodeSocket
from rmb_peer.runtime.concurrency.loop_threads import loop_in_thread
from tests.support.certificates import plain_pair
from tests.support.forward_proxy import ForwardProxy, close_the_tunnel, forget_proxies, hang_up
from tests.support.ports import CLOSED
from tests.support.waiting import GROWING_S, NEVER_S, PATIENCE_S

HOST = "127.0.0.1"
REQUEST = '{"id": 1}'


@pytest.fixture
def tls(tmp_path, monkeypatch):
    """The context of a server that clients trust."""
    forget_proxies(monkeypatch)
    authority, server = plain_pair()
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.write(tmp_path, "ca")[0]))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*server.write(tmp_path))
    return context


async def aside(function, *arguments, **named):
    return await asyncio.wait_for(asyncio.to_thread(function, *arguments, **named), PATIENCE_S)


def url_of(server):
    return f"wss://{HOST}:{next(iter(server.sockets)).getsockname()[1]}"


@asynccontextmanager
async def connected(tls):
    """Both ends of one connection. The node's end does nothing by itself."""
    accepted, done = asyncio.Queue(), asyncio.Event()

    async def hold(connection):
        accepted.put_nowait(connection)
        await done.wait()
        connection.transport.abort()

    async with serve(hold, HOST, 0, ssl=tls, compression=None) as server:
        try:
            near = await aside(NodeSocket, url_of(server), open_s_max=NEVER_S)
            yield near, await accepted.get()
            await aside(near.close)
        finally:
            done.set()


async def test_one_thread_reads_and_writes(tls, monkeypatch):
    """OpenSSL can lose a request that one thread writes while another reads the server's session tickets."""
    threads = defaultdict(set)

    def recorded(method):
        def record(self, *arguments):
            threads[self].add(threading.get_ident())
            return method(self, *arguments)

        return record

    for kind, write in ((ssl.SSLSocket, "send"), (ssl.SSLObject, "write")):
        for name in ("read", write):
            monkeypatch.setattr(kind, name, recorded(getattr(kind, name)))
    async with connected(tls) as (near, far):
        await aside(near.send, REQUEST)
        await far.send(await far.recv())
        assert await aside(near.recv) == REQUEST
    assert [len(used) for end, used in threads.items() if not end.server_side and end.server_hostname == HOST] == [1]


async def test_a_node_that_is_silent_after_the_tls_handshake(tls):
    """For example a reverse proxy in front of a frozen node."""
    writers = []
    async with await asyncio.start_server(lambda _, writer: writers.append(writer), HOST, 0, ssl=tls) as server:
        try:
            for limit_s in GROWING_S:
                with pytest.raises(NodeFailed, match=f"no connection within {limit_s:g} s"):
                    await aside(NodeSocket, url_of(server), open_s_max=limit_s)
                if writers:
                    break
            assert writers
        finally:
            for writer in writers:
                writer.transport.abort()


async def test_a_node_that_stops_reading(tls):
    def flood():
        text = os.urandom(500_000).hex()
        while True:
            near.limit(0.3)
            near.send(text)

    async with connected(tls) as (near, far):
        far.transport.pause_reading()
        with pytest.raises(NodeFailed, match="no answer in time"):
            await aside(flood)


async def test_a_late_answer_is_kept(tls):
    async with connected(tls) as (near, far):
        near.limit(0.01)
        with pytest.raises(NodeFailed, match="no answer in time"):
            await aside(near.recv)
        await far.send(REQUEST)
        near.limit(None)
        assert await aside(near.recv) == REQUEST


async def test_an_idle_socket_answers_pings(tls):
    """Nodes close connections that do not."""
    async with connected(tls) as (_, far):
        assert await asyncio.wait_for(await far.ping(), PATIENCE_S) >= 0


@pytest.mark.parametrize("end", [NodeSocket.abort, NodeSocket.close])
async def test_an_ended_socket(tls, end):
    async with connected(tls) as (near, far):
        receiving = asyncio.create_task(aside(near.recv))
        await aside(end, near)
        with pytest.raises(NodeFailed, match="connection lost"):
            await receiving
        with pytest.raises(NodeFailed, match="connection lost"):
            await aside(near.send, REQUEST)
        await asyncio.wait_for(far.wait_closed(), PATIENCE_S)
        assert far.close_code == (1000 if end is NodeSocket.close else 1006)
        near.abort()


async def test_a_failed_connection_names_its_cause(tls, monkeypatch):
    with pytest.raises(NodeFailed, match="Connection refused"):
        await aside(NodeSocket, f"wss://{HOST}:{CLOSED}", open_s_max=NEVER_S)
    monkeypatch.delenv("SSL_CERT_FILE")
    with pytest.raises(NodeFailed, match=r"CERTIFICATE_VERIFY_FAILED.*set SSL_CERT_FILE"):
        async with connected(tls):
            pass


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize(("node", "cause"), [("wrong name", "mismatch"), ("hangs up", "closed|reset")])
async def test_a_failed_tls_handshake_behind_a_proxy(tls, scheme, node, cause, monkeypatch, caplog):
    """The libraries then fail in their own cleanup, which must neither hide the cause nor log a traceback."""
    async with await asyncio.start_server(hang_up, HOST, 0, ssl=tls if node == "wrong name" else None) as far:
        proxy = ForwardProxy(far.sockets[0].getsockname()[1])
        async with await asyncio.start_server(proxy.http, HOST, 0, ssl=tls if scheme == "https" else None) as near:
            monkeypatch.setenv("https_proxy", f"{scheme}://{HOST}:{near.sockets[0].getsockname()[1]}")
            with pytest.raises(NodeFailed, match=cause) as failure:
                await aside(NodeSocket, "wss://node.test", open_s_max=NEVER_S)
    assert "no connection to the proxy" not in str(failure.value)
    settled = asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop_in_thread("tfchain sockets"))
    await asyncio.wrap_future(settled)
    assert not [one for one in caplog.records if one.threadName == "tfchain sockets" and one.levelno >= logging.ERROR]


@pytest.mark.parametrize("scheme", ["http", "socks5h"])
async def test_a_dead_proxy_is_named(tls, scheme, monkeypatch):
    monkeypatch.setenv("https_proxy", f"{scheme}://{HOST}:{CLOSED}")
    with pytest.raises(NodeFailed, match="no connection to the proxy: Connection refused"):
        await aside(NodeSocket, "wss://node.test", open_s_max=NEVER_S)


@pytest.mark.parametrize("node", ["ws", "wss"])
@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_a_tunnel_that_closes_at_once(tls, scheme, node, monkeypatch):
    """`websockets` can then fail an assertion of its own."""
    async with await asyncio.start_server(close_the_tunnel, HOST, 0, ssl=tls if scheme == "https" else None) as near:
        monkeypatch.setenv("https_proxy", f"{scheme}://{HOST}:{near.sockets[0].getsockname()[1]}")
        with pytest.raises(NodeFailed, match=r"closed|reset|Broken pipe|valid HTTP response"):
            await aside(NodeSocket, f"{node}://node.test", open_s_max=NEVER_S)


@pytest.mark.slow
@pytest.mark.parametrize(("proxy", "cause"), [("unknown CA", "CERTIFICATE_VERIFY_FAILED"), ("hangs up", "it closed")])
async def test_a_failed_tls_handshake_with_the_proxy(tls, proxy, cause, monkeypatch):
    monkeypatch.delenv("SSL_CERT_FILE")
    async with await asyncio.start_server(hang_up, HOST, 0, ssl=tls if proxy == "unknown CA" else None) as near:
        monkeypatch.setenv("https_proxy", f"https://{HOST}:{near.sockets[0].getsockname()[1]}")
        with pytest.raises(NodeFailed, match=f"no connection to the proxy: {cause}"):
            await aside(NodeSocket, "wss://node.test", open_s_max=NEVER_S)


async def test_an_unexpected_error_fails_only_its_node(tls, monkeypatch):
    def broken(*_, **__):
        raise KeyError("library")

    monkeypatch.setattr("rmb_peer.registry.tfchain.node_socket.connect", broken)
    with pytest.raises(NodeFailed, match="unexpected KeyError"):
        await aside(NodeSocket, f"wss://{HOST}:{CLOSED}", open_s_max=NEVER_S)


@pytest.mark.parametrize(
    "target",
    [
        f"https://{HOST}:{CLOSED}/secret?key=secret",
        f"ws://{HOST}:{CLOSED}/secret?key=secret",
        f"ws://{HOST}:{CLOSED}/my secret",
        f"https://{HOST}:{CLOSED}/my secret",
        f"wss://{HOST}:secret/rest@{HOST}:{CLOSED}",
        "#secret",
    ],
    ids=["https", "without TLS", "space without TLS", "space", "slash in the password", "fragment"],
)
async def test_a_rejected_redirect_shows_no_key(tls, target):
    """Providers of nodes put a customer's key into the path, the query or the password."""

    def redirect(connection, _request):
        response = connection.respond(301, "")
        response.headers["Location"] = target
        return response

    async with serve(None, HOST, 0, ssl=tls, process_request=redirect) as server:
        with pytest.raises(NodeFailed) as failure:
            await aside(NodeSocket, f"{url_of(server)}/secret?key=secret", open_s_max=NEVER_S)
    assert "secret" not in str(failure.value)
    assert "redirects" in str(failure.value)
