"""The relay's scheduler decides the order also if a proxy accepts all that the relay writes."""

import asyncio

import pytest

from tests.support.link_client import link_client
from tests.support.relay import request

pytestmark = pytest.mark.asyncio(loop_scope="module")


class ProxyBuffer(asyncio.Protocol):
    """Reads a client's socket in its place, and passes nothing on until `release`."""

    def __init__(self, socket):
        self._socket = socket
        self._data = bytearray()
        socket.transport.set_protocol(self)

    def data_received(self, data):
        self._data += data

    def release(self):
        self._socket.transport.set_protocol(self._socket)
        self._socket.data_received(bytes(self._data))


async def hand_to_relay(client, envelope):
    await client.send(envelope)
    await (await client.socket.ping())


@pytest.mark.slow
async def test_a_call_overtakes_bulk_data_that_a_proxy_would_have_buffered(bed):
    photos = [f"photo-{number}" for number in range(30)]
    async with link_client(bed, 7) as bulk, link_client(bed, 7, "desk") as caller, link_client(bed, 9) as shop:
        await shop.warm()
        proxy = ProxyBuffer(shop.socket)
        for uid in photos:
            await hand_to_relay(bulk, request(7, 9, uid, payload=bytes(20_000)))
        await hand_to_relay(caller, request("7:desk", "9", "call"))
        proxy.release()
        arrived = await shop.receive_uids(len(photos) + 1)
    assert arrived.index("call") <= 4
    assert [uid for uid in arrived if uid != "call"] == photos
