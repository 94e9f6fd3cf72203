"""Each step of the gate rejects by itself, although a message passes several."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from rmb_peer.endpoint.gate import DECISIONS_MAX
from rmb_peer.endpoint.guests import REJECTED_MAX
from rmb_peer.endpoint.outsiders import BURST, MESSAGE_BYTES
from rmb_peer.endpoint.policy import ALL_OWN_SITES
from rmb_peer.endpoint.sealing.negotiation import PREKEY_COMMAND
from rmb_peer.protocol.errors import CommandRefused, NotAllowed
from rmb_peer.protocol.names import COMMAND_CHARS_MAX
from rmb_peer.registry.exclusions import Exclusion
from tests.endpoint.test_gate import costly
from tests.gateway.test_partner_rules import DEPOT, OTHER, OWN, SHOP, WAREHOUSE, Site
from tests.support.guests import guest


def arrival(kind, uid=""):
    made = costly(SHOP, "work")
    made.kind = kind
    made.envelope.uid = uid
    return made


@pytest.mark.parametrize("rules", [{"allow": ["7:other"]}, {"deny": ["7:work"]}])
async def test_a_request_is_checked_before_and_after_it_waits(rules):
    gate = Site(**rules).gate
    with pytest.raises(NotAllowed):
        gate.permits_at_once(arrival("request"))
    with pytest.raises(NotAllowed):
        await gate.permits(arrival("request"))


async def test_a_response_needs_a_request():
    async def matches(response):
        return response.envelope.uid == "pending"

    gate = Site().gate
    gate.matches_response = matches
    assert await gate.permits(arrival("response", "pending"))
    assert not await gate.permits(arrival("response", "other"))
    assert not gate.permits_at_once(arrival("response", "other"))


def test_an_outsider_cannot_respond_in_the_place_of_another_twin():
    gate = Site(allow=["900:*"]).gate
    gate._is_expected = lambda uid: True
    assert not gate.permits_at_once(arrival("response"))
    gate.outsiders.await_from(SHOP, 60)
    assert gate.permits_at_once(arrival("response"))


@pytest.mark.parametrize(("uid", "size_bytes"), [("", BURST * MESSAGE_BYTES), ("u" * 2**20, 0)], ids=["size", "uid"])
def test_an_awaited_outsider_still_has_a_budget_for_requests(uid, size_bytes):
    gate = Site(allow=["900:*"]).gate
    gate.outsiders.await_from(SHOP, 60)
    assert gate.screen(arrival("request", uid), size_bytes)
    assert not gate.screen(arrival("request"), 0)
    assert gate.screen(arrival("response"), 0)


def test_a_gateway_without_rules_admits_no_guest():
    with pytest.raises(NotAllowed):
        Site().gate.check_request(costly(WAREHOUSE, "work"))


def test_a_request_for_a_prekey_must_be_cheap():
    with pytest.raises(NotAllowed):
        Site().gate.check_request(costly(SHOP, PREKEY_COMMAND))


def test_an_overlong_command_is_not_matched_against_rules():
    gate = Site(allow=["7,*@acme:*"]).gate
    command = "x" * (COMMAND_CHARS_MAX + 1)
    assert not gate.policy.admits_guest(WAREHOUSE, command)
    with pytest.raises(CommandRefused):
        gate.check_request(costly(SHOP, command))


async def test_unshared_and_suspended_twins_are_shut_out():
    site = Site(allow=["*@acme:*"])
    told = []
    site.gate.watch(told.append)
    site.view.tell(guest(WAREHOUSE, "warehouse")._replace(stated=(9, 9), is_shared=False))
    await site.gate.exclusions.apply([Exclusion(SHOP, b"", "suspended")])
    assert told == [WAREHOUSE, SHOP]
    assert [site.gate.shuts_out(twin) for twin in (WAREHOUSE, SHOP, DEPOT)] == [True, True, False]
    assert site.gate.exclusion_error(OWN, SHOP, is_request=True)


def test_the_sites_of_a_partner_have_one_share():
    guests = Site().gate.guests
    assert guests.share(WAREHOUSE) == guests.share(DEPOT) != guests.share(OTHER)
    assert guests.sharing(WAREHOUSE) == [WAREHOUSE, DEPOT]


def test_an_unstable_policy_is_asked_each_time():
    gate = Site().gate
    checked = []
    gate.enforce(replace(ALL_OWN_SITES, check=checked.append, is_outsider=lambda twin: bool(checked)))
    assert SHOP not in gate.outsiders
    gate.check_request(arrival("request"))
    gate.check_request(arrival("request"))
    assert len(checked) == 2 and SHOP in gate.outsiders


@pytest.mark.parametrize(
    "commands", [["x" * (COMMAND_CHARS_MAX + 1)], [str(number) for number in range(DECISIONS_MAX + 1)]]
)
def test_a_caller_cannot_fill_the_memory_with_decisions(commands):
    gate = Site().gate
    checked = []
    gate.enforce(replace(ALL_OWN_SITES, check=checked.append, is_stable=True))
    for command in (*commands, commands[0]):
        gate.check_request(costly(SHOP, command))
    assert len(checked) == len(commands) + 1


@pytest.mark.parametrize(("commands", "lines"), [(["work"] * 30, 1), ([f"work{number}" for number in range(30)], 10)])
def test_a_guest_cannot_flood_the_log(monkeypatch, caplog, commands, lines):
    monkeypatch.setattr("rmb_peer.endpoint.guests.time", SimpleNamespace(monotonic=lambda: 1000.0))
    guests = Site().gate.guests
    for command in commands:
        guests.rejection(WAREHOUSE, command)
    assert caplog.text.count("rejected a call from a partner") == lines
    assert len(guests.problems()) == min(lines, REJECTED_MAX)
