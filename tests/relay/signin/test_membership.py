"""Relay processes learn of each other's ticket holders at a cost that does not depend on the number of holders."""

import time

import pytest

from relay.routing_rules import Refusal
from relay.signin import membership
from relay.signin.admission import Admission, AdmissionRule
from relay.signin.invitations import InvitationRecord, Invitations
from relay.signin.membership import AdmissionControl
from relay.store.keys import TICKET_CHANGES, TICKET_HOLDERS, TICKET_LOG
from rmb_peer.store.library import open_redis


@pytest.fixture
async def redis(store_of_worker):
    async with open_redis(store_of_worker) as client:
        await client.flushall()
        await Invitations(client, time.time).add("ticket", InvitationRecord("ann", 0, None))
        yield client


async def process(redis):
    control = AdmissionControl(AdmissionRule(Admission("ticket")), Invitations(redis, time.time), redis)
    await control.sync()
    return control


async def present(control, *twins):
    for twin in twins:
        await control.admit(twin, "ticket")
        await control.sync()


@pytest.mark.parametrize("holders", [100, 10_000])
async def test_a_new_ticket_costs_the_same_with_any_number_of_holders(redis, holders):
    await redis.hset(TICKET_HOLDERS, mapping=dict.fromkeys(range(10, 10 + holders), "ab" * 32))
    one, other = await process(redis), await process(redis)
    await present(one, 1)
    await redis.config_resetstat()
    await other.sync()
    stats = await redis.info("stats")
    assert stats["total_commands_processed"] == 1 + 4 and stats["total_net_output_bytes"] < 300
    assert other.rule.has_place(1) and len(other.rule.holders) == holders + 1
    assert other.rule.holders == one.rule.holders


async def test_changes_that_the_log_lacks_are_found(redis, monkeypatch):
    monkeypatch.setattr(membership, "LOGGED_MAX", 2)
    one, other = await process(redis), await process(redis)
    await present(one, 1, 2, 3)
    await other.sync()
    assert set(other.rule.holders) == {1, 2, 3} and await redis.zcard(TICKET_LOG) == 2

    await redis.hset(TICKET_HOLDERS, 4, "ab" * 32)  # as an older release does
    await redis.incr(TICKET_CHANGES)
    await present(one, 5)
    await other.sync()
    assert set(other.rule.holders) == {1, 2, 3, 4, 5} and other.rule.has_place(1)

    await Invitations(redis, time.time).revoke("ann")
    await other.sync()
    assert not other.rule.has_place(1)

    await redis.flushall()
    await other.sync()
    assert other.rule.holders == {}


async def test_an_invitation_admits_no_suspended_twin_and_a_rejected_ticket_is_not_recorded(redis):
    control = await process(redis)
    control.rule.suspended = {1}
    for twin, ticket in ((1, "ticket"), (2, "unknown"), (2, None)):
        assert isinstance(await control.admit(twin, ticket), Refusal)
    assert isinstance(await control.admit_newcomer("unknown"), Refusal)
    assert not control.rule.holders
