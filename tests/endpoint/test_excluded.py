"""An endpoint and a deleted or suspended twin, on a relay that knows nothing of it."""

import asyncio

import pytest

from rmb_peer.endpoint.gate import EXCLUDED
from rmb_peer.protocol.errors import DestinationDeleted, DestinationSuspended
from rmb_peer.protocol.large_envelope import LARGE_BYTES
from rmb_peer.registry.exclusions import Exclusion
from rmb_peer.registry.memory import MemoryRegistry
from tests.endpoint.test_endpoint import answer_of, request, says, two
from tests.support.endpoints import Collector, running_endpoint
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import until


async def mark(at, twin, state):
    await at.gate.exclusions.apply([Exclusion(twin.who.twin_id, b"", state)])


class HeldLookups(MemoryRegistry):
    def __init__(self):
        super().__init__()
        self.asked, self.held, self.released = [], None, asyncio.Event()

    async def get(self, twin_id):
        self.asked.append(twin_id)
        if twin_id == self.held:
            await self.released.wait()
        return await super().get(twin_id)


@pytest.mark.parametrize(("state", "error"), [("deleted", DestinationDeleted), ("suspended", DestinationSuspended)])
async def test_nothing_is_sent_until_it_is_resumed(state, error):
    async with two() as (relay, a, b):
        b.on_request("say", says(b"b"))
        await mark(a, b, state)
        with pytest.raises(error, match=state):
            await answer_of(a, b, "say")
        assert type(await a.request(request(b, "say"), lambda reply: reply)) is error
        assert not relay.received
        await mark(a, b, "active")
        assert await answer_of(a, b, "say") == b"b?"


@pytest.mark.parametrize("size", [1, LARGE_BYTES + 1])
@pytest.mark.parametrize("during_lookup", [False, True])
async def test_its_request_is_dropped_without_a_lookup_or_a_reply(size, during_lookup):
    registry, handler = HeldLookups(), Collector()
    async with (
        scripted_relay() as relay,
        running_endpoint(registry, relay.url) as a,
        running_endpoint(registry, relay.url, work=handler) as b,
    ):
        registry.held = a.who.twin_id
        if not during_lookup:
            await mark(b, a, "suspended")
        a.send(request(b, "work", payload=bytes(size)))
        if during_lookup:
            await until(lambda: a.who.twin_id in registry.asked)
            await mark(b, a, "suspended")
            registry.released.set()
        await until(lambda: b.counts[EXCLUDED] and b.idle)
        assert (handler.got, a.who.twin_id in registry.asked) == ([], during_lookup)
        assert {envelope.source.twin for envelope in relay.received} == {a.who.twin_id}


async def test_a_large_message_that_waited_is_not_read_after_the_exclusion(monkeypatch):
    async with two() as (_, a, b):
        b.on_request("work", handler := Collector())
        waiting, read, proceed = [], [], asyncio.Event()
        permits, open_large = b.gate.permits, b._receiver._open_large

        async def held(arrival):
            waiting.append(arrival)
            await proceed.wait()
            return await permits(arrival)

        monkeypatch.setattr(b.gate, "permits", held)
        monkeypatch.setattr(b._receiver, "_open_large", lambda arrival: read.append(1) or open_large(arrival))
        a.send(request(b, "work", payload=bytes(LARGE_BYTES + 1)))
        await until(lambda: waiting)
        await mark(b, a, "suspended")
        proceed.set()
        await until(lambda: b.idle)
        assert (read, handler.got) == ([], [])
        await mark(b, a, "active")
        a.send(request(b, "work", payload=bytes(LARGE_BYTES + 1)))
        await until(lambda: read and handler.got)
