"""Payloads in clear: services see them, and an operator can forbid them."""

import base64

from rmb_peer.registry.memory import MemoryRegistry
from tests.support.direct_peer import direct_peer
from tests.support.gateways import running_node
from tests.support.scripted_relay import scripted_relay

LARGE = bytes(400_000)


async def test_services_see_whether_a_request_was_sealed() -> None:
    """By default both are taken, as before."""
    registry = MemoryRegistry()
    async with (
        scripted_relay() as relay,
        running_node(registry, [relay.url]) as node,
        running_node(registry, [relay.url]) as other,
        direct_peer(registry, relay.url) as peer,
    ):
        for payload in (b"1", LARGE):
            await peer.send(peer.request(node.twin.id, "test.echo", payload))
            assert (await node.popped("msgbus.test.echo"))["sealed"] is False
            other.request(node.twin.id, dat=base64.b64encode(payload).decode())
            assert (await node.popped("msgbus.test.echo"))["sealed"] is True


async def test_sealed_only_takes_nothing_in_clear() -> None:
    """A request is refused with the code that makes its sender look for our key; an answer becomes an error."""
    registry = MemoryRegistry()
    async with (
        scripted_relay() as relay,
        running_node(registry, [relay.url], sealed_only=True) as node,
        running_node(registry, [relay.url]) as other,
        direct_peer(registry, relay.url, encrypted=True) as peer,
    ):
        for payload in (b"1", LARGE):
            await peer.send(peer.request(node.twin.id, "test.echo", payload))
            assert (await peer.receive()).error.code == 106
            node.request(peer.twin.id)
            await peer.send(peer.response(await peer.receive(), payload))
            answer = await node.popped("my-ret")
            assert (answer["err"]["code"], answer["dat"], answer["src"]) == (106, "", str(peer.twin.id))
            assert "the payload is unencrypted" in answer["err"]["message"]
        assert node.endpoint.counts["NotSealed"] == 4
        other.request(node.twin.id)
        node.respond(await node.popped("msgbus.test.echo"))
        assert (await other.popped("my-ret"))["err"] is None


async def test_sealed_only_sends_nothing_in_clear() -> None:
    """The program hears why, and the relay has seen nothing of it. Errors have no payload and still leave."""
    registry = MemoryRegistry()
    async with (
        scripted_relay() as relay,
        running_node(registry, [relay.url], sealed_only=True) as node,
        direct_peer(registry, relay.url) as peer,
    ):
        node.request(peer.twin.id)
        answer = await node.popped("my-ret")
        assert answer["err"]["code"] == 106
        assert f"twin {peer.twin.id} publishes no key" in answer["err"]["message"]
        await node.until_idle()
        assert not relay.received
        await peer.send(peer.request(node.twin.id, "test.echo", b"1"))
        assert (await peer.receive()).error.code == 106
