"""The gate's decisions on costly payloads, without an endpoint whose later checks could hide a wrong one."""

from dataclasses import replace

import pytest

from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.policy import NOBODY
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import NotAllowed, SourceExcluded
from rmb_peer.protocol.names import DURABLE_COMMAND
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.pb.sealed_pb2 import Box
from rmb_peer.registry.exclusions import Exclusion
from tests.gateway.test_partner_rules import OWN, SHOP, WAREHOUSE, Site
from tests.support.endpoints import lone_gate
from tests.support.guests import guest


def costly(twin, command, session=None, size=1000):
    envelope = Envelope(request={"command": command})
    return Arrival(envelope, Address(twin, session), "request", 60, (), 100, box=Box(decompressed_bytes=size))


def closed_gate():
    """A gate at which `SHOP` is an outsider, with no further rules."""
    gate = Site(allow=["900:*"]).gate
    gate.enforce(replace(gate.policy, check=None))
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
    gate.enforce(replace(gate.policy, is_undecided=lambda twin, command: True))
    with pytest.raises(ErrorAnswer, match="waiting for the network's directory"):
        gate.check_request(costly(SHOP, DURABLE_COMMAND))


async def test_a_suspended_site_sends_no_requests_but_keeps_its_responses():
    gate = Site().gate
    gate.in_network = True
    await gate.exclusions.apply([Exclusion(OWN, b"", "suspended")])
    assert isinstance(gate.exclusion_error(OWN, SHOP, is_request=True), SourceExcluded)
    assert gate.exclusion_error(OWN, SHOP, is_request=False) is None


async def test_one_subscription_covers_own_sites_guests_and_rules():
    site, told = Site(), []
    gate = site.gate
    gate.watch(lambda twin: told.append((twin, bool(gate.why_unreachable(twin)))), lambda: told.append("rules"))
    site.rules.restrict(gate)
    await gate.exclusions.apply([Exclusion(SHOP, b"", "suspended"), Exclusion(SHOP, b"", "active")])
    assert told == ["rules", (SHOP, True), (SHOP, False)]
    site.view.tell(guest(WAREHOUSE, "warehouse")._replace(stated=(9, 9), is_shared=False))
    assert (WAREHOUSE, True) in told


def test_a_reload_applies_to_what_is_open_only_after_its_names_are_resolved():
    site = Site()
    site.rules.restrict(site.gate)
    site.reloads.reload(lambda: replace(site.reloads.config, allow=("porto:*",)))
    site.gate.check_request(costly(SHOP, "work"))  # it was allowed, and may turn out to be porto
    assert site.gate.policy.may_continue(SHOP, "work")
    site.rules.restrict(site.gate)
    with pytest.raises(NotAllowed):
        site.gate.check_request(costly(SHOP, "work"))
    assert not site.gate.policy.may_continue(SHOP, "work")


def test_a_reload_applies_at_once_to_new_calls_that_no_name_could_allow():
    site = Site()
    site.rules.restrict(site.gate)
    site.reloads.reload(lambda: replace(site.reloads.config, allow=("porto:sale",)))
    with pytest.raises(NotAllowed):
        site.gate.check_request(costly(SHOP, "work"))
    assert site.gate.policy.may_continue(SHOP, "work")


def test_nothing_is_allowed_before_the_rules_are_loaded():
    with pytest.raises(NotAllowed):
        lone_gate(NOBODY).check_request(costly(SHOP, "work"))
    assert not NOBODY.may_continue(SHOP, "work")
