"""Both kinds of socket on a mock of iroh, which opens no network socket."""

import sys
from unittest.mock import AsyncMock, Mock

import pytest

from rmb_peer.direct import one_way, quic
from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.core.frames import ALPN
from rmb_peer.direct.errors import NoDirectLink

KEY, PEER = b"k" * 32, b"p" * 32
LOOPBACK, PUBLIC = "127.0.0.1:7000", "192.0.2.1:7000"


class IrohError(Exception):
    def message(self) -> str:
        return "closed"


@pytest.fixture
def endpoint(monkeypatch) -> Mock:
    monkeypatch.setitem(sys.modules, "iroh", Mock(IrohError=IrohError))
    connection = Mock(**{"remote_id.return_value.to_bytes.return_value": PEER})
    incoming = AsyncMock(**{"accept.return_value.connect.return_value": connection, "refuse.side_effect": IrohError})
    endpoint = Mock(connect=AsyncMock(return_value=connection), accept_next=AsyncMock(side_effect=[incoming, None]))
    endpoint.id().to_bytes.return_value = KEY
    endpoint.addr.return_value = Mock(direct_addresses=lambda: [LOOPBACK, PUBLIC], relay_url=lambda: None)
    return endpoint


async def test_the_socket_for_direct_links(endpoint) -> None:
    socket = quic.Socket(endpoint, ())
    assert socket.address() == Address(KEY, (PUBLIC,))
    (incoming,) = [one async for one in socket.incoming()]
    for connection in (await socket.dial(Address(PEER)), await incoming.accept()):
        assert (type(connection), connection.key) == (quic.Connection, PEER)
    assert endpoint.connect.call_args.args[1] == ALPN
    with pytest.raises(NoDirectLink):
        await incoming.refuse()


async def test_the_socket_for_unidirectional_streams(endpoint) -> None:
    socket = one_way.Socket(endpoint, b"other", ())
    assert socket.address() == Address(KEY, (LOOPBACK, PUBLIC))
    (knock,) = [one async for one in socket.knocks()]
    for connection in (await socket.dial(Address(PEER)), await knock.accept()):
        assert (type(connection), connection.key) == (one_way.Connection, PEER)
    assert endpoint.connect.call_args.args[1] == b"other"
    await knock.refuse()
