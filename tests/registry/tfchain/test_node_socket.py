"""A node of the chain that only a proxy leads to."""

import asyncio

import pytest
from websockets.asyncio.server import ServerConnection, serve

from rmb_peer.registry.tfchain.errors import NodeFailed
from rmb_peer.registry.tfchain.node_socket import NodeSocket
from tests.support.forward_proxy import ForwardProxy, forget_proxies
from tests.support.ports import CLOSED


@pytest.fixture(autouse=True)
def no_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    forget_proxies(monkeypatch)


async def echo(connection: ServerConnection) -> None:
    async for message in connection:
        await connection.send(message)


def ask(url: str) -> str:
    node = NodeSocket(url, open_s_max=60.0)
    try:
        node.send('{"id": 1}')
        return node.recv()
    finally:
        node.close()


@pytest.mark.parametrize("scheme", ["http", "socks5h"])
async def test_by_a_proxy(scheme: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """It looks the name up, as for relays."""
    async with serve(echo, "127.0.0.1", 0) as server:
        proxy = ForwardProxy(next(iter(server.sockets)).getsockname()[1])
        handle = proxy.http if scheme == "http" else proxy.socks
        async with await asyncio.start_server(handle, "127.0.0.1", 0) as near:
            monkeypatch.setenv("https_proxy", f"{scheme}://127.0.0.1:{near.sockets[0].getsockname()[1]}")
            assert await asyncio.to_thread(ask, "ws://node.test:1234") == '{"id": 1}'
    assert b"node.test" in proxy.asked[0]


def test_socks_without_its_package(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is said what to install."""

    def missing(*arguments: object, **named: object) -> None:
        raise ImportError("requires python-socks")  # as the library does without it

    monkeypatch.setattr("websockets.asyncio.client.connect_socks_proxy", missing)
    monkeypatch.setenv("socks_proxy", f"socks5h://127.0.0.1:{CLOSED}")
    with pytest.raises(NodeFailed, match="needs the extra socks"):
        ask("ws://node.test:1234")
