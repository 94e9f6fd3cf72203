"""An endpoint and a partner's site, on a relay that passes everything."""

from contextlib import asynccontextmanager

import pytest

from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.gate import NOT_SHARED
from rmb_peer.protocol.large_envelope import LARGE_BYTES
from rmb_peer.registry.memory import MemoryRegistry
from tests.endpoint.test_endpoint import answer_of, request, says
from tests.support.endpoints import Collector, running_endpoint
from tests.support.guests import ACME, PartnerView, export, guest
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import until

OWN, GUEST = 1, 2

pytestmark = pytest.mark.slow


class Directory(MemoryRegistry):
    """Like a named network, it tells the first endpoint of the guest only when that looks it up."""

    def __init__(self):
        super().__init__()
        self.view, self.is_shown = PartnerView(OWN), True

    def network(self):
        return self.view if self.is_shown else None

    async def get(self, twin_id):
        if twin_id == GUEST and GUEST not in self.view.directory.partners.guests:
            self.view.tell(guest(GUEST, "warehouse"))
        return await super().get(twin_id)


@asynccontextmanager
async def pair(**handlers):
    registry = Directory()
    async with scripted_relay() as relay, running_endpoint(registry, relay.url, **handlers) as own:
        registry.is_shown = False
        async with running_endpoint(registry, relay.url, say=says(b"guest")) as other:
            yield registry.view, own, other


@pytest.mark.parametrize("command", ["work", "rmb.version", "rmb.durable", "rmb.cancel"])
async def test_without_rules_a_new_guest_may_call_nothing_but_may_respond(command):
    async with pair(work=(handler := Collector())) as (_, own, other):
        for payload in (bytes(LARGE_BYTES + 1), b""):
            with pytest.raises(ErrorAnswer, match="ask the operator of the partner's site purchasing"):
                await other.ask(OWN, command, payload, timeout_s=20)
        assert (handler.got, GUEST in own.gate.outsiders) == ([], True)
        assert await answer_of(own, other, "say") == b"guest?"


@pytest.mark.parametrize("fact", [export(OWN, is_shared=False), ACME._replace(is_active=False)])
@pytest.mark.parametrize("size", [1, LARGE_BYTES + 1])
async def test_a_message_that_may_not_cross_is_dropped_despite_a_rule(fact, size):
    async with pair(work=(handler := Collector())) as (view, own, other):
        own.gate.guests.permits = lambda twin, command: True
        view.tell(fact)
        for count in (1, 2):  # unknown before its lookup, then known
            other.send(request(own, "work", payload=bytes(size)))
            await until(lambda count=count: own.counts[NOT_SHARED] == count and own.idle)
        assert handler.got == []
