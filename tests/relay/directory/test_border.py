"""Envelopes between two networks with two relays each, one with a pinned key. The tests sign the facts."""

from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest

from rmb_peer.protocol.directory.partner_facts import Guest, Partner, PartnerRelay
from rmb_peer.protocol.link.outcomes import OutcomeCode
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from tests.support.named_network import named_relay
from tests.support.ports import server_port
from tests.support.relay import request, response
from tests.support.scripted_partner import INVITATION, session, sharing
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def _network(stack, folder, name):
    ends = [await stack.enter_async_context(AsyncExitStack()) for _ in range(2)]
    first = await ends[0].enter_async_context(named_relay(folder / name / "1"))
    invitation = await first.invite("--relay")
    second = await ends[1].enter_async_context(named_relay(folder / name / "2", join=invitation, tls="own"))
    site = await first.join(f"at-{name}")
    return SimpleNamespace(name=name, relays=[first, second], ends=ends, site=site, key=first.live.network.key)


def _entry(side, relay):
    return PartnerRelay(side.key, relay.live.relay_key, relay.url, relay.app.tls_pin, (0, 1))


async def _accept(own, other):
    await own.relays[0].live.writer.add(
        Partner(other.key, other.name, INVITATION, is_private=True),
        *(_entry(other, relay) for relay in other.relays),
        Guest(other.key, other.site.id, other.site.signer.account, f"at-{other.name}", (0, 1)),
        *sharing(other.key, own.site.id, own.site.signer.account, f"at-{own.name}"),
    )
    await until(lambda: all(one.live.directory.partners.may_cross(own.site.id, other.site.id) for one in own.relays))


@pytest.fixture
async def sides(tmp_path):
    async with AsyncExitStack() as stack:
        globex, initech = await _network(stack, tmp_path, "globex"), await _network(stack, tmp_path, "initech")
        await _accept(globex, initech)
        await _accept(initech, globex)
        yield globex, initech


def _prefer(relay, guest, other):
    """Make `relay` send a guest's envelopes to the partner's relay `other`, as long as that works."""
    border = relay.app.network.border
    twin = border.route(guest)
    [name] = [name for name in twin.relays if border.relay_of(name).key == other.live.relay_key]
    relay.app.federation._candidates._chosen.put(guest, (twin, name))


@pytest.mark.release
async def test_envelopes_arrive_in_order_by_either_relay_and_errors_find_the_caller(sides):
    here, there = sides
    caller, server = here.site.id, there.site.id
    async with session(here.relays[0], here.site) as calling:
        async with session(there.relays[0], there.site) as serving:
            for number, relay in enumerate(there.relays):  # the site uses only the first
                _prefer(here.relays[0], server, relay)
                uids = [f"u{number}-{count}" for count in range(50)]
                await calling.send(*(request(caller, server, uid) for uid in uids))
                assert await serving.receive_uids(50) == uids
                await serving.send(*(response(server, caller, uid) for uid in uids))
                assert await calling.receive_uids(50) == uids
            counted = there.relays[1].app.federation.relays  # when the acknowledgements arrive
            await until(lambda: counted.success, equals={there.relays[0].name: 50})

        async with session(there.relays[0], there.site, partners=False) as old:
            _prefer(there.relays[1], caller, here.relays[1])  # which has not sent the request
            await calling.send(request(caller, server, "to-old"))
            _, error = await calling.receive()
            assert error.uid == "to-old" and "takes no messages from partners" in error.error.message
            assert old.got == []
            assert here.relays[1].app.network.border.rejected == {(there.key, "not_sent"): 1}


@pytest.mark.release
async def test_a_relay_that_is_down_is_passed_over_and_unsharing_empties_the_outbox(sides):
    here, there = sides
    caller, server = here.site.id, there.site.id
    twin = Twin(server, there.site.signer.account, frozenset(relay.name for relay in there.relays), None, 2)
    record = sign_twin(twin, there.site.signer).to_json()
    assert (await there.relays[0].request("PUT", f"/twins/{server}", record))[0] in (200, 201)
    async with session(here.relays[0], here.site) as calling:
        async with session(there.relays[0], there.site) as serving:
            _prefer(here.relays[0], server, there.relays[1])
            await there.ends[1].aclose()
            uids = [f"u{count}" for count in range(50)]
            await calling.send(*(request(caller, server, uid) for uid in uids))
            assert sorted(await serving.receive_uids(50)) == sorted(uids)

        await there.ends[0].aclose()
        await calling.send(request(caller, server, "queued"))
        assert (await calling.outcome("queued")).ending is OutcomeCode.SAFE
        await here.relays[0].live.writer.add(*sharing(there.key, caller, here.site.signer.account, is_shared=False))
        while (error := (await calling.receive())[1]).uid != "queued":
            pass  # about a request whose acknowledgement was lost
        assert "is not shared with initech" in error.error.message
        await calling.send(request(caller, server, "late"))
        late = await calling.outcome("late")
        assert late.code == 403 and f"partner share initech {caller}" in late.reason


async def test_envelopes_wait_until_the_partner_knows_the_relay_and_follow_its_move(tmp_path):
    async with AsyncExitStack() as stack:
        here, there = await _network(stack, tmp_path, "globex"), await _network(stack, tmp_path, "initech")
        await there.ends[1].aclose()
        relay = there.relays.pop(0)
        there.relays = []
        await _accept(here, there)
        there.relays = [relay]
        entry = _entry(there, relay)
        await here.relays[0].live.writer.add(entry._replace(url=f"ws://127.0.0.1:{server_port()}"))
        await here.relays[0].live.sync()

        def has_failed(text):
            return any(text in one.health.error for one in here.relays[0].app.federation.relays.statuses())

        async with session(here.relays[0], here.site) as calling, session(relay, there.site) as serving:
            await calling.send(request(here.site.id, there.site.id, "waits"))
            await until(lambda: has_failed("cannot be reached"))
            await here.relays[0].live.writer.add(entry)
            await until(lambda: has_failed("answered 401"))
            await _accept(there, here)
            assert await serving.receive_uids(1) == ["waits"]
