"""An endpoint and a partner's site, on a relay that passes everything."""

from dataclasses import replace

import pytest

from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.gate import NOT_SHARED
from rmb_peer.protocol.large_envelope import LARGE_BYTES
from tests.endpoint.test_endpoint import answer_of, request, says
from tests.support.endpoints import Collector
from tests.support.guests import ACME, GUEST, OWN, export, pair
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("command", ["work", "rmb.version", "rmb.durable", "rmb.cancel"])
async def test_without_rules_a_new_guest_may_call_nothing_but_may_respond(command):
    async with pair(work=(handler := Collector())) as (_, own, other):
        other.on_request("say", says(b"guest"))
        for payload in (bytes(LARGE_BYTES + 1), b""):
            with pytest.raises(ErrorAnswer, match="ask the operator of the partner's site purchasing"):
                await other.ask(OWN, command, payload, timeout_s=20)
        assert (handler.got, GUEST in own.gate.outsiders) == ([], True)
        assert await answer_of(own, other, "say") == b"guest?"


@pytest.mark.parametrize("fact", [export(OWN, is_shared=False), ACME._replace(is_active=False)])
@pytest.mark.parametrize("size", [1, LARGE_BYTES + 1])
async def test_a_message_that_may_not_cross_is_dropped_despite_a_rule(fact, size):
    async with pair(work=(handler := Collector())) as (view, own, other):
        own.gate.enforce(replace(own.gate.policy, admits_guest=lambda twin, command: True))
        view.tell(fact)
        for count in (1, 2):  # unknown before its lookup, then known
            other.send(request(own, "work", payload=bytes(size)))
            await until(lambda count=count: own.counts[NOT_SHARED] == count and own.idle)
        assert handler.got == []
