"""The watch for address changes, on real sockets of the loopback interface."""

import asyncio
import socket
import sys
import time
from collections.abc import AsyncIterator
from itertools import count

import pytest

from rmb_peer.transport import address_change
from rmb_peer.transport.address_change import AddressChanged, has_moved, watch_address
from rmb_peer.transport.tcp import TcpState, tcp_state
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads Linux's state of a TCP connection")


@pytest.fixture
async def transport(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[asyncio.Transport]:
    """A connection to a server that never reads."""
    monkeypatch.setattr(address_change, "LOOK_S", 0.001)
    with socket.create_server(("127.0.0.1", 0)) as server:
        made, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, *server.getsockname())
        yield made
        made.abort()


async def test_only_an_address_that_is_gone_counts_as_moved(transport: asyncio.Transport) -> None:
    server = transport.get_extra_info("peername")
    assert not has_moved(transport.get_extra_info("sockname"), server)
    assert not has_moved(("127.0.0.2", 1), server)  # not the preferred address, but still ours
    assert has_moved(("192.0.2.77", 1), server)


async def test_the_kernel_reports_acknowledged_bytes(transport: asyncio.Transport) -> None:
    transport.write(bytes(5000))
    async with asyncio.timeout(PATIENCE_S):
        while (state := tcp_state(transport)) and state.moved_bytes < 5000:
            await asyncio.sleep(0.001)
    assert state is not None
    assert state.moved_bytes <= 5001  # the SYN counts as one
    assert state.round_trip_s > 0


async def test_a_lost_address_ends_the_connection(
    transport: asyncio.Transport, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(address_change, "has_moved", lambda own, server: True)
    with pytest.raises(AddressChanged, match="no longer has the address"):
        await asyncio.wait_for(watch_address(transport, 10, time.monotonic), PATIENCE_S)
    assert transport.is_closing()


async def test_silence_ends_the_connection_if_a_new_one_works(
    transport: asyncio.Transport, monkeypatch: pytest.MonkeyPatch
) -> None:
    retries, seconds = count(), count()
    monkeypatch.setattr(address_change, "tcp_state", lambda _: TcpState(next(retries), 1e6, 0.1, 0))
    with pytest.raises(AddressChanged, match="NAT"):
        await asyncio.wait_for(watch_address(transport, 10, lambda: next(seconds)), PATIENCE_S)
    assert transport.is_closing()


async def test_a_server_that_has_closed_without_reading_ends_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """A proxy does that when its relay dies during a transfer. asyncio would wait for the write buffer to drain."""
    monkeypatch.setattr(address_change, "LOOK_S", 0.001)
    with socket.create_server(("127.0.0.1", 0)) as server:
        transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, *server.getsockname())
        with server.accept()[0] as accepted:
            transport.write(bytes(2**24))
            accepted.shutdown(socket.SHUT_WR)
            with pytest.raises(ConnectionError, match="has closed"):
                await asyncio.wait_for(watch_address(transport, 10, time.monotonic), PATIENCE_S)
    assert not transport.get_write_buffer_size()
