"""The gate's decisions on costly payloads, without an endpoint whose later checks could hide a wrong one."""

import pytest

from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import Envelope
from rmb_peer.protocol.errors import NotAllowed, SourceExcluded
from rmb_peer.protocol.names import DURABLE_COMMAND
from rmb_peer.protocol.pb.sealed_pb2 import Box
from rmb_peer.registry.exclusions import Exclusion
from tests.gateway.test_partner_rules import OWN, SHOP, WAREHOUSE, Site
from tests.support.guests import guest


def costly(twin, command, session=None, size=1000):
    envelope = Envelope(request={"command": command})
    return Arrival(envelope, Address(twin, session), "request", 60, (), 100, box=Box(decompressed_bytes=size))


def closed_gate():
    """A gate at which `SHOP` is an outsider, with no further rules."""
    gate = Site(allow=["900:*"]).gate
    gate.rules = None
    return gate


async def test_a_guest_that_was_unshared_while_its_message_waited():
    site, request = Site(allow=["*@acme:*"]), costly(WAREHOUSE, "work")
    assert await site.gate.permits(request)
    site.view.tell(guest(WAREHOUSE, "warehouse")._replace(stated=(9, 9), is_shared=False))
    assert not await site.gate.permits(request)


def test_of_outsiders_only_a_gateway_that_owes_a_report_may_send_a_costly_batch():
    gate = closed_gate()
    with pytest.raises(NotAllowed):
        gate.check_request(costly(SHOP, DURABLE_COMMAND))
    gate.owes_report = lambda twin: twin == SHOP
    assert gate.permits_at_once(costly(SHOP, DURABLE_COMMAND))
    with pytest.raises(NotAllowed):
        gate.check_request(costly(SHOP, DURABLE_COMMAND, "program"))
    with pytest.raises(NotAllowed):  # its budget ends
        for _ in range(100):
            gate.permits_at_once(costly(SHOP, DURABLE_COMMAND, size=2**30))


def test_a_batch_is_deferred_while_the_groups_may_be_outdated():
    gate = closed_gate()
    gate.is_undecided = lambda twin, command: True
    with pytest.raises(ErrorAnswer, match="waiting for the network's directory"):
        gate.check_request(costly(SHOP, DURABLE_COMMAND))


async def test_a_suspended_site_sends_no_requests_but_keeps_its_responses():
    gate = Site().gate
    gate.in_network = True
    await gate.exclusions.apply([Exclusion(OWN, b"", "suspended")])
    assert isinstance(gate.exclusion_error(OWN, Envelope(destination={"twin": SHOP}, request={})), SourceExcluded)
    assert gate.exclusion_error(OWN, Envelope(destination={"twin": SHOP}, response={})) is None
