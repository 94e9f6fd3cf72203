"""Invitations as entries of the directory: promotions, restores, their size, and those that 0.4.0 stored."""

import base64
import json
import time
from asyncio import to_thread
from dataclasses import replace
from pathlib import Path

import pytest

from relay.commands.network import open_network
from relay.directory.invitation_terms import SITE, Terms
from relay.network import invitations
from relay.network.peer_state import PeerStates
from relay.signin.invitations import InvitationRecord, ticket_digest
from relay.store import keys
from rmb_peer.commands import join
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE
from rmb_peer.protocol.invitation import Invitation
from tests.relay.network.test_relays import host as host
from tests.relay.network.test_relays import pair as pair
from tests.support.hosted_registry import signer
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def listed(relay):
    return {one["for"]: one["twins"] for one in json.loads((await relay.command("invite", "--list", "--json"))[1])}


async def must(relay, *words):
    code, out, errors = await relay.command(*words)
    assert code == 0, errors
    return out


async def in_step(a, b):
    async def are_equal():
        return await a.live.store.digests() == await b.live.store.digests()

    await until(are_equal)


async def take_over(relay):
    """Promote a relay once it follows the running primary."""

    async def is_current():
        return any(one.is_current(time.time()) for one in (await PeerStates(relay.redis).read()).peers.values())

    await until(is_current)
    await must(relay, "promote", "--force")


@pytest.mark.release
async def test_invitations_and_their_revocation_outlast_promotions(pair, host, tmp_path):
    first, second = pair
    a, b = first.relay, second.relay
    fleet, for_relay = await a.invite("--for", "fleet", "--reusable", "--group", "shops"), await a.invite("--relay")
    for_partner = await must(a, "partner", "invite", "globex")
    early = (await a.claim(signer("early"), fleet.ticket))[1]["id"]
    await in_step(a, b)
    await take_over(b)
    await first.stop()
    assert await listed(b) == {"fleet": [early], "relay": [], "globex": []}
    assert await to_thread(join.main, [fleet.text(), "--folder", str(tmp_path / "site"), "--json"]) == 0
    await (await host("c")).start("--join", for_relay.text(), "--tls", "off")
    await must(await (await host("d")).start("--network", "globex", "--tls", "off"), "partner", "join", for_partner)
    await must(b, "invite", "--revoke", "fleet")
    await in_step(a := await first.start(), b)
    await must(a, "promote", "--force")
    assert (await a.claim(signer("late"), fleet.ticket))[0] == 401 and not await listed(a)
    assert await to_thread(join.main, [fleet.text(), "--folder", str(tmp_path / "late"), "--json"]) == 1


async def test_a_restored_relay_waits_for_the_revocation(pair, tmp_path):
    first, second = pair
    a, backup = first.relay, str(tmp_path / "backup")
    leaked, good = [await a.invite("--for", name, "--reusable") for name in ("leaked", "good")]
    await must(a, "backup", backup)
    await must(a, "invite", "--revoke", "leaked")
    await in_step(a, second.relay)
    await second.stop()
    await first.stop()
    await first.redis.flushall()
    assert "admit nobody until" in await must(a, "restore", backup)
    a = await first.start()
    status, body = await a.claim(signer("stranger"), leaked.ticket)
    assert status == 503 and f":{second.port}" in body["error"]
    await a.join("newly-invited")
    await second.start()

    async def has_heard():
        return not (await a.app.network.members.invitations._awaited())[1]

    await until(has_heard)
    assert [(await a.claim(signer("stranger"), one.ticket))[0] for one in (leaked, good)] == [401, 201]


@pytest.mark.release
async def test_ended_invitations_give_up_their_slots_and_no_site_reads_one(host, monkeypatch):
    monkeypatch.setattr(invitations, "SLOTS_KEPT", 3)
    a = await (await host("a")).found()
    site, stored = await a.join("lisbon"), a.app.network.members.invitations
    await stored.add("revoked", InvitationRecord("secret-plan", 0, None))
    _, page = await a.request("GET", "/network/entries?channel=invitations", key=site.signer)
    sealed = [base64.b64decode(json.loads(one["value"])["sealed"]) for one in page["entries"]]
    assert len(sealed) == 2 and "secret-plan" not in f"{page}{sealed}"
    assert await stored.revoke("secret-plan") == 1
    for number in range(10):
        await stored.add(str(number), InvitationRecord("expired", 0, 1))
    assert len((await a.live.store.page("invitations", 0)).numbered) == 3 and "lisbon" in await listed(a)
    assert await a.request("POST", "/network/entries", {"entries": page["entries"]}) == (200, {"added": 0})
    await stored.put(Terms(ticket_digest("later", once=True).hex(), SITE, "later", 0, None, needs=("approval",)))
    assert [(await a.claim(signer("new"), ticket))[0] for ticket in ("revoked", "9", "later")] == [401, 401, 503]
    code, _, errors = await a.command("invite", *(f"--group={'g' * 30}{number}" for number in range(200)))
    assert code == 1 and "fewer groups" in errors


async def test_invitations_of_0_4_0_move_into_the_directory_once(host):
    """The vector has what `rmb-relay invite` and `partner invite` of 0.4.0 stored, and the tickets."""
    old = json.loads((Path(__file__).parents[2] / "vectors/invitations_0_4_0.json").read_text())
    first, second, tickets = await host("a"), await host("b"), old["tickets"]

    async def upgrade(machine):
        await machine.stop()
        await machine.redis.set(keys.REGISTRY_FEED, old["feed"])
        for key, fields in old["hashes"].items():
            await machine.redis.hset(key, mapping=fields)
        return await machine.start()

    await first.found()
    a = await upgrade(first)
    assert (await listed(a)).keys() == tickets.keys() and not await a.redis.exists(keys.INVITATIONS)
    assert [(await a.claim(signer(one), tickets[one]))[0] for one in ("fleet", "porto", "used")] == [201, 201, 401]
    sites = json.loads(await must(a, "sites", "--json"))
    assert {one["name"]: one["groups"] for one in sites} == {"fleet": ["shops"], "porto": []}
    address = Invitation(a.url, a.live.relay_key, network_key=a.live.network.key)
    await second.start("--join", replace(address, relay_ticket=tickets["relay"]).text(), "--tls", "off")
    other = await (await host("c")).start("--network", "globex", "--tls", "off")
    await must(other, "partner", "join", replace(address, name="acme", partner_ticket=tickets["globex"]).text())
    await must(a, "invite", "--revoke", "fleet")
    await in_step(a := await upgrade(first), second.relay)  # as after a restore
    assert [(await a.claim(signer("late"), tickets[one]))[0] for one in ("fleet", "porto")] == [401, 401]
    await second.redis.hset(keys.INVITATIONS, "00", '{"for":"of a former primary","made":1,"until":null}')
    assert (await listed(await upgrade(second))).keys() == {"porto", "used"}


async def store_as_0_4_0(redis, *names):
    """Store invitations whose tickets are their names."""
    for name in names:
        value = json.dumps({"for": name, "made": 1, "until": None})
        await redis.hset(keys.INVITATIONS, ticket_digest(name, once=False).hex(), value)


@pytest.mark.ci_rows("all revoked")
@pytest.mark.parametrize(
    ("stored", "has_revoked", "valid"),
    [(["kept"], True, {"kept"}), ([], True, set()), ([], False, {"kept", "leaked", "later"})],
    ids=["one revoked", "all revoked", "only an emptied Redis"],
)
async def test_what_0_4_0_revoked_after_a_rollback_stays_revoked(host, stored, has_revoked, valid):
    machine = await host("a")
    relay = await machine.found()
    await store_as_0_4_0(machine.redis, "kept", "leaked")
    assert (await relay.claim(signer("early"), "leaked"))[0] == 201
    await relay.invite("--for", "later")
    await machine.stop()
    await machine.redis.delete("relay.invitations-moved")
    await store_as_0_4_0(machine.redis, *stored)
    if has_revoked:
        await machine.redis.incr(keys.TICKET_CHANGES)
    for _ in range(2):
        assert (await listed(await machine.start())).keys() == valid
        await machine.stop()


@pytest.mark.parametrize(
    ("changed", "valid"),
    [([keys.REGISTRY_FEED], set()), ([], {"leaked"}), ([keys.REGISTRY_FEED, keys.NETWORK_LOGGED], {"leaked"})],
    ids=["rolled back", "only upgraded", "0.5.0 ran again"],
)
async def test_a_rollback_is_noticed_if_0_5_0_has_migrated(host, changed, valid):
    machine = await host("a")
    await machine.found()
    await machine.stop()
    await machine.redis.set(keys.REGISTRY_FEED, "before")
    moved = Terms("ab" * 32, SITE, "leaked", 1, None, False, salt="before", epoch=1)
    await invitations.NetworkInvitations(machine.redis, (await open_network(machine.redis)).writer).put(moved)
    await machine.redis.delete(keys.INVITATIONS_MOVED, keys.NETWORK_LOGGED)
    await machine.redis.incr(keys.TICKET_CHANGES)
    for key in changed:
        await machine.redis.set(key, "[]")
    assert (await listed(await machine.start())).keys() == valid


async def test_commands_leave_the_invitations_of_a_running_0_4_0_in_place(host):
    relay = await (await host("a")).found()
    await store_as_0_4_0(relay.redis, "kept", "leaked")
    await relay.invite("--for", "new")
    await must(relay, "invite", "--revoke", "leaked")
    assert await relay.redis.hkeys(keys.INVITATIONS) == [ticket_digest("kept", once=False).hex().encode()]
    await store_as_0_4_0(relay.redis, "leaked")  # as after a restore
    assert [(await relay.claim(signer(name), name))[0] for name in ("kept", "leaked")] == [201, 401]


@pytest.mark.release
async def test_what_a_promotion_by_0_4_0_has_ended_stays_ended(pair):
    a, b = (one.relay for one in pair)
    ended = await a.invite("--for", "ended")
    await in_step(a, b)
    assert await b.app.network.members.invitations.listed()
    value = json.dumps({"type": "primary", "network": "acme", "relay": b.live.relay_key.hex(), "after": 0})
    version = (await b.live.store.position()).latest.promoted(0)
    await b.live.store.merge([Entry.make(b.live.network.signer(), PRIMARY_PLACE, version, value)])
    assert (await b.claim(signer("stranger"), ended.ticket))[0] == 401
    await b.redis.hset(keys.INVITATIONS, ticket_digest("own", once=False).hex(), '{"for":"own","made":1,"until":null}')
    assert (await b.claim(signer("own"), "own"))[0] == 201
    await b.invite("--for", "new")
    await in_step(a, b)
    await take_over(a)
    assert (await listed(a)).keys() == {"own", "new"}


@pytest.mark.release
async def test_a_removed_relay_refers_the_holders_of_its_invitations(host, tmp_path):
    a, second = await (await host("a")).found(), await host("b")
    late, for_relay = await a.invite("--for", "late", "--once"), await a.invite("--relay")
    for_partner = await must(a, "partner", "invite", "globex")
    await second.join(a)
    await in_step(a, b := second.relay)
    await take_over(b)
    _, _, warning = await b.command("relays", "remove", a.name)
    await until(a.live.is_retired)
    assert await to_thread(join.main, [late.text(), "--folder", str(tmp_path / "site"), "--json"]) == 0
    assert a.name not in (tmp_path / "site/gateway.toml").read_text()
    assert await to_thread(join.main, [late.text(), "--folder", str(tmp_path / "again"), "--json"]) == 1
    await (await host("c")).start("--join", for_relay.text(), "--tls", "off")
    await must(await (await host("d")).start("--network", "globex", "--tls", "off"), "partner", "join", for_partner)
    assert "open invitations may name only" in warning
