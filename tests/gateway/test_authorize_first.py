"""A message causes no decompression and no stored pin before it is authorized, and a denied twin's flood is cut off."""

import asyncio
import os
import time
from functools import partial

import pytest

from rmb_peer.endpoint import outsiders, receiver
from rmb_peer.endpoint.drafts import Draft
from rmb_peer.endpoint.large import DecodedPayload
from rmb_peer.protocol.large_envelope import LARGE_BYTES
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.sealed import messages
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.gateways import running_node
from tests.support.programs import payload
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import PATIENCE_S

pytestmark = [pytest.mark.slow, pytest.mark.only("rmb.2")]
ECHO = "msgbus.test.echo"
ONLY_ANOTHER = ("900:*",)
SIZES = [10_000, 4 * LARGE_BYTES]


@pytest.fixture
async def relay():
    async with scripted_relay() as relay:
        yield relay


@pytest.fixture
def node(relay):
    return partial(running_node, MemoryRegistry(), [relay.url], least_format=2)


@pytest.fixture
def decompressed(monkeypatch):
    """The sizes of the payloads that any gateway of the test has decompressed."""
    sizes, decompress = [], messages.decompress
    monkeypatch.setattr(messages, "decompress", lambda data, size: sizes.append(size) or decompress(data, size))
    return sizes


def send_compressed(sender, to, size, uid=None, **kind):
    envelope = Envelope(uid=uid or os.urandom(16).hex(), expiration=60, destination={"twin": to.twin.id}, **kind)
    sender.endpoint.send(Draft(envelope, large=DecodedPayload(bytes(size)), compress=True))
    return envelope.uid


async def error_code(sender, to, size, command):
    errors = asyncio.Queue()
    sender.endpoint.expect(send_compressed(sender, to, size, request={"command": command}), errors.put_nowait)
    return (await asyncio.wait_for(errors.get(), PATIENCE_S)).envelope.error.code


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("command", ["vm.list", "rmb.version", "rmb.prekey"])
@pytest.mark.parametrize("allow", [ONLY_ANOTHER, ("*:status",)], ids=["all", "some"])
async def test_a_denied_request_is_not_decompressed(node, decompressed, size, command, allow):
    async with node(allow=allow) as home, node() as stranger:
        assert await error_code(stranger, home, size, command) == 403
    assert decompressed == []


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("prefix", ["", "rmb-stream:"])
async def test_only_the_called_twins_response_is_decompressed(node, decompressed, size, prefix):
    async with node(allow=ONLY_ANOTHER) as home, node() as service, node() as stranger:
        home.request(service.twin.id)
        uid = (await service.popped(ECHO))["ref"]
        send_compressed(stranger, home, size, prefix + uid, response={})
        send_compressed(service, home, size, prefix + "other", response={})
        await home.until(lambda: sum(n for name, n in home.endpoint.counts.items() if "answer" in name) == 2)
        assert decompressed == []
        send_compressed(service, home, size, uid, response={})
        assert payload(await home.popped("my-ret")) == bytes(size)


async def test_a_sender_has_a_share_of_the_compressed_requests_that_wait(node, monkeypatch):
    size, proceed = SIZES[1], asyncio.Event()
    monkeypatch.setattr(receiver, "COMPRESSED_BYTES_MAX", 3 * size)
    async with node() as home, node() as heavy, node() as light:
        open_large = home.endpoint._receiver._open_large

        async def held(arrival):
            await proceed.wait()
            await open_large(arrival)

        home.endpoint._receiver._open_large = held
        for _ in range(3):
            send_compressed(heavy, home, size, request={"command": "test.echo"})
        assert await error_code(heavy, home, size, "test.echo") == 429
        send_compressed(light, home, size, request={"command": "test.echo"})
        await home.until(lambda: home.endpoint._receiver._queue.holds(light.twin.id))
        proceed.set()
        sources = [int((await home.popped(ECHO))["src"]) for _ in range(4)]
        assert sources == [heavy.twin.id, light.twin.id, heavy.twin.id, heavy.twin.id]


async def test_a_denied_twin_gets_a_format_pin_only_when_it_is_called(node):
    async with node(allow=ONLY_ANOTHER) as home, node() as stranger:
        pins = home.endpoint._keyring.pins
        stranger.request(home.twin.id)
        assert (await stranger.popped("my-ret"))["err"]["code"] == 403
        assert pins.stored() == {}
        home.request(stranger.twin.id)
        await stranger.popped(ECHO)
        assert list(pins.stored()) == [b"%d" % stranger.twin.id]


async def test_a_flood_is_dropped_and_counted_but_awaited_responses_are_not(node, monkeypatch):
    monkeypatch.setattr(outsiders, "BURST", 50)
    monkeypatch.setattr(outsiders, "PER_S", 1e-9)
    async with node(allow=ONLY_ANOTHER) as home, node() as stranger:
        for _ in range(20):
            home.request(stranger.twin.id)
        requests = [await stranger.popped(ECHO) for _ in range(20)]
        await home.until_idle()
        home.endpoint.gate.outsiders.pardon(stranger.twin.id)  # the exchange of keys has used its budget
        for _ in range(65):
            stranger.request(home.twin.id)
        counts = home.endpoint.counts
        await home.until(lambda: counts["NotAllowed"] + counts["flood dropped"] == 65)
        assert (counts["NotAllowed"], counts["flood dropped"]) == (50, 15)
        for request in requests:
            stranger.respond(request)
        assert [payload(await home.popped("my-ret")) for _ in requests] == [b'"ok"'] * 20


async def test_a_format_1_error_does_not_end_a_request_if_format_1_is_disabled(node, relay):
    async with node() as home, node() as service:
        home.request(service.twin.id)
        request = await service.popped(ECHO)
        error = Envelope(uid=request["ref"], timestamp=int(time.time()), expiration=60, error={"code": 403})
        await relay.deliver(home.twin.id, service.signed(error, home.twin))
        service.respond(request)
        assert payload(await home.popped("my-ret")) == b'"ok"'
        assert home.endpoint.counts["OldFormat"] == 1


async def test_a_twin_that_owes_a_report_has_a_budget_for_decompression(node, decompressed):
    size = outsiders.BURST * outsiders.MESSAGE_BYTES // 2
    async with node(allow=ONLY_ANOTHER) as home, node() as debtor:
        home.endpoint.gate.owes_report = lambda twin: True
        for _ in range(5):
            send_compressed(debtor, home, size, request={"command": "rmb.durable"})
        await home.until(lambda: home.endpoint.counts["flood blocked"] and home.endpoint.idle)
    assert 1 <= len(decompressed) <= 3


async def test_a_flood_of_responses_to_nothing_is_dropped_unverified(node, relay, monkeypatch):
    monkeypatch.setattr(outsiders, "BURST", 5)
    monkeypatch.setattr(outsiders, "PER_S", 1e-9)
    async with node(allow=ONLY_ANOTHER) as home, node() as stranger:
        for _ in range(20):
            stray = Envelope(uid="u", timestamp=int(time.time()), expiration=60, response={})
            stray.source.twin, stray.destination.twin = stranger.twin.id, home.twin.id
            await relay.deliver(home.twin.id, stray)
        counts = home.endpoint.counts
        await home.until(lambda: counts["InvalidSignature"] + counts["flood dropped"] == 20)
        assert counts["flood dropped"] == 15
