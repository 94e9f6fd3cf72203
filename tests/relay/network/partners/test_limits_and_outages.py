"""Partnerships at their limits, after a restore, without a primary, and on a cluster."""

import os
import time
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from relay.app import RelayApp
from relay.network.partners import changes, exports, imports
from relay.network.partners.invitations import PartnerInvitations
from relay.settings.flags import parse_arguments
from relay.store import keys
from rmb_peer.endpoint.sealing.own_prekeys import OwnPrekeys
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.directory.facts import Membership, Site
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.invitation import read_invitation
from rmb_peer.protocol.link.outcomes import OutcomeCode
from tests.support.cluster import cluster, tolerate_stalls
from tests.support.named_network import NamedRelay, named_relay, relay_on
from tests.support.partners import make_partners, partner_command, partner_networks, share, state_with
from tests.support.ports import server_port
from tests.support.relay import request
from tests.support.scripted_partner import session
from tests.support.services import valkey
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ACME = "--network", "acme", "--tls", "off"


@pytest.mark.release
async def test_sites_over_the_limit_are_reported_at_either_side(tmp_path, monkeypatch):
    for module, most in ((exports, 3), (changes, 3), (imports, 2)):
        monkeypatch.setattr(module, "SHARED_MAX", most)
    async with partner_networks(tmp_path) as (acme, globex):
        await acme.live.writer.add(*(Site(one, one.to_bytes(32)) for one in range(1, 5)))
        code, _, errors = await acme.command("partner", "share", "globex", "1", "2", "3", "4")
        assert code == 1 and "1 fewer" in errors
        await acme.live.writer.add(Membership(1, "shops"))
        await partner_command(acme, "share", "globex", "@shops")
        await acme.live.writer.add(*(Membership(one, "shops") for one in (2, 3, 4)))
        await state_with(acme, globex.live.network.key, lambda state: state.not_exported == 1)
        await state_with(globex, acme.live.network.key, lambda state: state.over_limit == [3])
        assert set(globex.live.directory.partners.guests) == {1, 2}


async def test_a_restore_brings_back_no_share_partnership_or_invitation(tmp_path):
    backup, port = str(tmp_path / "backup"), server_port()
    async with valkey(tmp_path) as (server, redis), named_relay(tmp_path / "globex", network="globex") as globex:
        key = globex.live.network.key

        async def restore():
            await redis.delete(keys.PROCESSES)
            assert (await acme.command("restore", backup, "--replace"))[0] == 0

        async def rejects(text, reason):
            code, _, errors = await globex.command("partner", "join", text)
            assert code == 1 and reason in errors, errors

        async with relay_on(redis, server.url, tmp_path, *ACME, port=port) as acme:
            late = (await partner_command(acme, "invite", "globex"))["invitation"]
            late = replace(read_invitation(late), partner_ticket="late").text()
            await PartnerInvitations(redis, acme.live.writer).add("late", "globex", 1, 2, is_private=True)
            await rejects(late, "has expired")
            revoked = (await partner_command(acme, "invite", "initech"))["invitation"]
            await make_partners(acme, globex)
            await share(acme, globex, warehouse := await acme.join("warehouse"))
            await acme.command("backup", backup)
            await share(acme, globex, warehouse, is_shared=False)
            await partner_command(acme, "end", "initech")
        await restore()
        async with relay_on(redis, server.url, tmp_path, *ACME, port=port) as acme:
            partners = acme.live.directory.partners
            assert partners.is_active(key) and not partners.is_exported(warehouse.id, key)
            await partner_command(acme, "end", "globex")
        await restore()
        async with relay_on(redis, server.url, tmp_path, *ACME, port=port) as acme:
            assert not acme.live.directory.partners.is_active(key)
            await rejects(revoked, "revoked")


@pytest.mark.release
async def test_a_repeated_command_overrides_changes_that_a_restore_has_lost(tmp_path):
    backup, port = str(tmp_path / "backup"), server_port()
    async with valkey(tmp_path) as (server, redis), named_relay(tmp_path / "globex", network="globex") as globex:
        key, there = globex.live.network.key, globex.live.directory.partners
        async with relay_on(redis, server.url, tmp_path, *ACME, port=port) as acme:
            await make_partners(acme, globex)
            await acme.live.writer.add(*(Site(one, one.to_bytes(32)) for one in range(1, 5)), Membership(2, "shops"))
            await partner_command(acme, "share", "globex", "1", "@shops", "3")
            await until(lambda: there.shared_by(acme.live.network.key) == {1, 2, 3})
            await acme.command("backup", backup)
            await partner_command(acme, "unshare", "globex", "1", "@shops", "3")
            await partner_command(acme, "share", "globex", "4")
            await until(lambda: there.shared_by(acme.live.network.key) == {4})
            lost = list(acme.live.directory.entries(COMMON))
        await redis.flushall()
        code, out, errors = await acme.command("restore", backup)
        async with relay_on(redis, server.url, tmp_path, *ACME, port=port) as acme:
            await partner_command(acme, "share", "globex", "1", "@shops")
            await partner_command(acme, "unshare", "globex", "4")
            await until(lambda: there.shared_by(acme.live.network.key) - {4} == {1, 2})
            await acme.live.store.merge(lost)  # as from a gateway that was offline
            await acme.live.sync()
            assert {one.what for one in acme.live.directory.partners.shares[key].values() if one.is_shared} == {
                1,
                "shops",
            }
            await until(lambda: there.shared_by(acme.live.network.key) == {1, 2})
        assert code == 0 and "rmb-relay partner list" in out + errors


@pytest.mark.release
async def test_without_the_primary_the_partners_relays_enforce_its_changes(tmp_path):
    async with named_relay(tmp_path / "acme") as acme, AsyncExitStack() as first:
        globex = await first.enter_async_context(named_relay(tmp_path / "globex", network="globex"))
        async with named_relay(tmp_path / "second", join=await globex.invite("--relay")) as second:
            warehouse, purchasing = await acme.join("warehouse"), await globex.join("purchasing")
            await make_partners(acme, globex)
            await share(acme, second, warehouse)
            await share(globex, acme, purchasing)
            await until(lambda: second.live.directory.partners.may_cross(purchasing.id, warehouse.id))
            await until(lambda: second.app.network.registry.records([purchasing.id]))
            assert (await second.publish(purchasing, version=2))[0] == 200
            await first.aclose()
            async with session(second, purchasing) as calling:

                async def error_for(uid, lifetime_s):
                    (envelope := request(purchasing.id, warehouse.id, uid)).expiration = lifetime_s
                    await calling.send(envelope)
                    assert (await calling.outcome(uid)).ending is OutcomeCode.SAFE
                    return (await calling.receive())[1].error.message

                await partner_command(acme, "unshare", "globex", "warehouse")
                assert "not shared between the two networks" in await error_for("unshared", 60)
                await partner_command(acme, "end", "globex")
                await state_with(second, acme.live.network.key, lambda state: "has ended" in str(state.problems))
                assert "expired" in await error_for("ended", 2)


@pytest.mark.release
async def test_records_prekeys_and_envelopes_cross_to_a_cluster(tmp_path, monkeypatch):
    tolerate_stalls(monkeypatch)
    (folder := tmp_path / "cluster").mkdir()
    async with cluster(folder) as (nodes, redis), named_relay(tmp_path / "globex", network="globex") as globex:
        address, store = f"127.0.0.1:{server_port()}", ("--redis-cluster", nodes[0].url)
        flags = [*ACME, *store, "--listen", address, "--domain", address, "--data", str(folder), "--drain-s", "0"]
        async with RelayApp(parse_arguments(flags, raises=True)) as app:
            acme = NamedRelay(app, redis, nodes[0].url)
            warehouse, purchasing = await acme.join("warehouse"), await globex.join("purchasing")
            await make_partners(acme, globex)
            await share(acme, globex, warehouse)
            await share(globex, acme, purchasing)

            (prekeys := OwnPrekeys(Address(purchasing.id), purchasing.signer, 1, os.urandom)).renew(int(time.time()))
            body = {"prekey": prekeys.signed.hex()}
            assert (await globex.request("PUT", f"/twins/{purchasing.id}/prekey", body, key=purchasing.signer))[
                0
            ] == 200

            async def prekey():
                return (await app.network.links.records.signed(purchasing.id)).twin.prekey

            await until(prekey, equals=prekeys.signed)
            async with session(acme, warehouse) as here, session(globex, purchasing) as there:
                await here.send(request(warehouse.id, purchasing.id, "out"))
                await there.send(request(purchasing.id, warehouse.id, "in"))
                assert (await there.receive_uids(1), await here.receive_uids(1)) == (["out"], ["in"])
            await until(lambda: redis.exists(keys.partner_requests_key(globex.live.network.key)))
