"""The request fields `compress` and `unordered`, between gateways that do and do not support them."""

import base64
import os
from functools import partial

import pytest

from rmb_peer.endpoint import receiver, sender
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.protocol.compression import compress
from rmb_peer.protocol.errors import CannotDecrypt
from rmb_peer.protocol.pb.sealed_pb2 import Box
from rmb_peer.protocol.sealed.messages import payload_of, seal_body
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.gateways import running_node
from tests.support.programs import payload
from tests.support.scripted_relay import scripted_relay

pytestmark = [pytest.mark.slow, pytest.mark.only("rmb.2")]
ECHO = "msgbus.test.echo"
TEXT = b'{"voltage": 230}' * 1000


@pytest.fixture
async def relay():
    async with scripted_relay() as relay:
        yield relay


@pytest.fixture
def node(relay):
    return partial(running_node, MemoryRegistry(), [relay.url], least_format=2)


def dat(data):
    return base64.b64encode(data).decode()


async def echo(a, b, relay, data, **fields):
    """Return the request and the response as the relay saw them."""
    a.request(b.twin.id, dat=dat(data), **fields)
    request = await b.popped(ECHO)
    b.respond(request, data)
    assert payload(request) == payload(await a.popped("my-ret")) == data
    return [envelope for envelope in relay.received if envelope.uid == request["ref"]]


@pytest.mark.parametrize("data", [TEXT[:1000], TEXT, TEXT * 40], ids=len)
async def test_request_and_response_are_compressed_only_on_request(node, relay, data):
    async with node() as a, node() as b:
        assert all(seen.ByteSize() < 900 for seen in await echo(a, b, relay, data, compress=True, sign=True))
        assert all(seen.ByteSize() > len(data) for seen in await echo(a, b, relay, data))


@pytest.mark.parametrize("data", [b"", os.urandom(300_000)], ids=len)
async def test_what_does_not_shrink_arrives_too(node, relay, data):
    async with node() as a, node() as b:
        await echo(a, b, relay, data, compress=True)


@pytest.mark.parametrize(
    ("caller", "called"),
    [({"compression": "off"}, {}), ({}, {"compression": "off"}), ({}, {"least_format": 1, "most_format": 1})],
)
async def test_nothing_is_compressed_unless_both_sides_allow_it(node, relay, caller, called):
    async with node(least_format=1, **caller) as a, node(**called) as b:
        await echo(b, a, relay, b"hello")
        assert all(seen.ByteSize() > len(TEXT) for seen in await echo(a, b, relay, TEXT, compress=True))


async def test_each_of_several_receivers_gets_what_it_can_read(node, relay):
    async with node() as a, node() as b, node(compression="off") as c, node() as d:
        a.request(b.twin.id, c.twin.id, d.twin.id, dat=dat(TEXT), compress=True)
        assert [payload(await other.popped(ECHO)) for other in (b, c, d)] == [TEXT] * 3
        sizes = {seen.destination.twin: len(seen.cipher) for seen in relay.received if seen.cipher}
        assert sizes[b.twin.id] == sizes[d.twin.id] < 200 < len(TEXT) < sizes[c.twin.id]


async def test_the_decompressed_size_is_limited_by_the_receiver(node):
    async with node() as a, node(message_bytes_max=len(TEXT) - 1) as b:
        a.request(b.twin.id, dat=dat(TEXT), compress=True)
        error = (await a.popped("my-ret"))["err"]
        assert (error["code"], b.endpoint.counts["BadCompression"]) == (101, 1)
        assert f"exceeds the limit of {len(TEXT) - 1} bytes" in error["message"]


@pytest.mark.parametrize("frame", [b"damaged", compress(TEXT * 2), compress(TEXT[1:])], ids=len)
async def test_a_wrong_frame_fails_only_its_own_request(node, relay, monkeypatch, frame):
    monkeypatch.setattr(sender, "compress", lambda data: frame if len(data) == len(TEXT) else None)
    async with node() as a, node() as b:
        a.request(b.twin.id, dat=dat(TEXT), compress=True)
        assert (await a.popped("my-ret"))["err"]["code"] == 101
        await echo(a, b, relay, b"next")


async def test_decompressed_bytes_count_for_backpressure(node, monkeypatch):
    data, held = TEXT * 40, list[Arrival]()
    monkeypatch.setattr(receiver, "UNSETTLED_BYTES_MAX", len(data))

    async def hold(arrival):
        held.append(arrival)
        await b.until(lambda: arrival not in held)

    async with node() as a, node() as b:
        b.endpoint.on_request("test.", hold)
        for _ in range(3):
            a.request(b.twin.id, dat=dat(data), compress=True)
        for _ in range(3):
            await b.until(lambda: held)
            assert [arrival.size_bytes > len(data) for arrival in held] == [True]
            held.clear()


def test_a_receiver_without_compression_rejects_a_compressed_payload():
    """It does not know the box's field `compressed_key`, so it cannot deliver the frame as the payload."""
    with pytest.raises(CannotDecrypt):
        payload_of(Box(), seal_body(TEXT, os.urandom(32), shared=False).sealed)


@pytest.mark.parametrize("formats", [{}, {"least_format": 1, "most_format": 1}])
async def test_the_response_to_an_unordered_request_is_unordered(node, relay, formats):
    async with node(**formats) as a, node(**formats) as b:
        assert [seen.unordered for seen in await echo(a, b, relay, TEXT * 20, unordered=True)] == [True, True]
        assert [seen.unordered for seen in await echo(a, b, relay, TEXT)] == [False, False]
