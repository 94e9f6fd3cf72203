"""Open connections lose all packets while new ones work, as when a firewall forgets them."""

import asyncio
import ctypes
import socket
import struct
import sys

import pytest

from rmb_peer.sdk import Client, Service
from rmb_peer.store.connection import StoreConnection
from tests.sdk.test_client import echo
from tests.sdk.test_service import ask, serving
from tests.support.gateway_script import scripted_gateway
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs socket filters")]

SO_ATTACH_FILTER = 26
DROP_ALL = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))


async def test_silent_connections_end_before_their_reply_timeout(redis_url, redis, monkeypatch):
    sockets = {}
    made = StoreConnection.connection_made

    def record(connection, transport):
        sockets[connection] = transport.get_extra_info("socket")
        made(connection, transport)

    monkeypatch.setattr(StoreConnection, "connection_made", record)
    monkeypatch.setattr(StoreConnection, "_check_timeout", lambda _: None)
    service = Service(redis_url)
    service.command("x")(lambda request: 1)
    async with serving(service), scripted_gateway(redis, echo), Client(redis_url) as client:
        await asyncio.gather(ask(redis), client.call(7, "x"))
        silent = list(sockets)
        assert len(silent) == 4
        for one in sockets.values():
            one.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(DROP_ALL)))
        await until(lambda: all(connection.lost for connection in silent))
        await client.call(7, "x")
