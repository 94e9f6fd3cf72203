"""A deleted or suspended twin stays out: of the registry, and of every relay that uses it."""

import asyncio
import time
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import aiohttp
import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus

from relay.app import RelayApp
from relay.cli import main
from relay.connections.relays.link_policy import RelayPolicy
from relay.connections.relays.post import accept_post
from relay.limits.settings import LimitSettings
from relay.registry import changes, feed
from relay.registry.store import RegistryStore
from relay.routing.exchange import Exchange
from relay.settings.config import RelayConfig
from relay.signin import suspensions
from relay.signin.invitations import InvitationRecord, Invitations
from relay.signin.suspensions import Suspensions
from relay.store import keys
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.protocol.working_keys import with_new_key, with_new_root
from rmb_peer.registry.claim import Claim
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.hosted_registry import record, signer
from tests.support.processes import run_here
from tests.support.relay import ALONE, TestBed, receive_error, request, send
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

NAME = "relay.test"


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(suspensions, "LOOK_EVERY_S", 0.02)


class Relay(TestBed):
    async def ask(self, method, path, body=None, ticket=None):
        headers = {"RMB-Ticket": ticket} if ticket else {}
        async with (
            aiohttp.ClientSession(self.http) as web,
            web.request(method, "/registry/v1" + path, json=body and body.to_json(), headers=headers) as response,
        ):
            return response.status, await response.json()

    async def claim(self, name, ticket=None):
        return await self.ask("POST", "/twins", Claim.make(signer(name), NAME), ticket)

    async def states(self, path="/excluded"):
        return {one["id"]: one["state"] for one in (await self.ask("GET", path))[1]["excluded"]}

    async def lists(self, states):
        return await self.states() == states

    async def run(self, *words):
        return await run_here(main, *words, "--redis", self.app._config.redis_url)

    async def rejection(self, twin):
        try:
            async with self.client(twin):
                return None
        except InvalidStatus as error:
            return error.response.body.decode()

    async def admits(self, twin):
        return await self.rejection(twin) is None


@asynccontextmanager
async def running(url, limits=None, **options):
    options = {"domains": (NAME,), "federation": ALONE, "limits": LimitSettings(**limits or {}), **options}
    async with RelayApp(RelayConfig(redis_url=url, listen_host="127.0.0.1", listen_port=0, **options)) as app:
        yield Relay(app, None, None, None)


async def register(redis, *twins):
    store = RegistryStore(redis)
    for twin in twins:
        await store.claim(signer(str(twin)).account)
        await store.store(record(str(twin), twin, relays=(NAME, "second.test")))
    return store


async def test_no_key_of_a_deleted_twin_returns_until_the_operator_says_so(redis, redis_url):
    store, root, now = await register(redis, 1, 2), signer("1"), int(time.time())
    twin = with_new_key(await store.get(1), signer("worker"), now, now + 86400)
    await store.store(sign_twin(twin, root))
    await store.store_name(SignedName.make(root, 1, "porto", 1), twin)
    heir = with_new_root(twin, root, signer("heir").account, b"", now)
    async with running(redis_url, {"id_recovery": "all"}) as relay:
        assert "anyone can still join" in (await relay.run("twins", "delete", "porto")).err
        assert await relay.claim("new") == (201, {"id": 3})
        with_its_key = with_new_key(record("new", 3).twin, signer("worker"), now, now + 86400)
        for status, body in (
            await relay.claim("1"),
            await relay.claim("worker"),
            await relay.ask("PUT", "/twins/1", sign_twin(replace(twin, version=9), root)),
            await relay.ask("PUT", "/twins/7", record("1", 7, 9)),
            await relay.ask("PUT", "/twins/1", sign_twin(heir, signer("heir"))),
            await relay.ask("PUT", "/twins/1", record("stranger", 1, 9)),
            await relay.ask("PUT", "/twins/3", sign_twin(with_its_key, signer("new"))),
            await relay.ask("PUT", "/twins/1/name", SignedName.make(root, 1, "porto", 2)),
        ):
            assert status == 403 and "`rmb-relay twins resume 1`" in body["error"]
        for path in ("/twins/1", f"/accounts/{root.account.hex()}", f"/accounts/{signer('worker').account.hex()}"):
            status, body = await relay.ask("GET", path)
            assert (status, body["absent"], body["deleted"]) == (404, True, True)
        assert (await relay.ask("PUT", "/twins/2/name", SignedName.make(signer("2"), 2, "porto", 1)))[0] == 200
        assert (await relay.run("twins", "add", signer("worker").account.hex())).code == 1
        for words in (("resume", "1"), ("add", encode_account(root.account))):
            assert (await relay.run("twins", *words)).code == 0
            await until(lambda: relay.lists({}))
            assert await relay.claim("1") == (200, {"id": 1})
            await until(lambda: stores(relay, record("1", 1)))
            await until(lambda: relay.admits(1))
            await relay.run("twins", "delete", "1")


async def stores(relay, signed):
    return (await relay.ask("PUT", f"/twins/{signed.twin.id}", signed))[0] == 201


async def test_a_deletion_spares_other_twins_whose_keys_the_record_lists(redis):
    store, now = await register(redis, 1, 2), int(time.time())
    victim = with_new_key(await store.get(2), signer("worker"), now, now + 86400)
    await store.store(sign_twin(victim, signer("2")))
    liar = await store.get(1)
    for name in ("2", "worker"):
        liar = with_new_key(liar, signer(name), now, now + 86400, None)
    await store.store(sign_twin(liar, signer("1")))
    await store.delete(1)
    assert await store.get(1) is None
    await store.exclusions.check(signer("2").account)
    await store.store(sign_twin(replace(victim, version=victim.version + 1), signer("2")))


async def test_a_deleted_id_that_was_recovered_is_not_allocated(redis):
    store = RegistryStore(redis)
    for twin in (1, 3):
        await store.store(record(str(twin), twin, 2), returning=True)
        await store.delete(twin)
    assert ((await store.claim(signer("new").account)).id, await store.reserve()) == (2, 4)


async def test_invitations_do_not_bring_a_deleted_twin_back(redis, redis_url):
    """It cannot use up the invitation of its replacement, and the operator is told of one that admits new keys."""
    for name, once in (("used", True), ("next", True), ("shops", False)):
        await Invitations(redis, time.time).add(name, InvitationRecord(name, 0, None, once))
    async with running(redis_url, {"admission": "ticket"}) as relay:
        for twin, ticket in ((1, "used"), (2, "shops")):
            await relay.claim(str(twin), ticket)
            await relay.ask("PUT", f"/twins/{twin}", record(str(twin), twin), ticket)
        await until(lambda: redis.hexists(keys.TICKET_HOLDERS, "2"))
        assert (await relay.run("twins", "delete", "1")).err == ""
        assert [(await relay.claim("1", ticket))[0] for ticket in ("used", "next", "shops", None)] == [403] * 4
        assert (await relay.claim("heir", "used"))[0] == 401
        assert await relay.claim("new", "next") == (201, {"id": 3})
        assert "`rmb-relay invite --revoke shops`" in (await relay.run("twins", "delete", "2")).err
        told = (await relay.run("invite", "--revoke", "next")).err
        assert "this relay only" in told and "`rmb-relay twins suspend 3` here" in told


@pytest.mark.parametrize("recent_max", [2, 100], ids=["redis", "memory"])
async def test_the_feed_carries_exclusions_only_on_request(redis, redis_url, monkeypatch, recent_max):
    monkeypatch.setattr(changes, "EXCLUDED_MAX", 2)
    monkeypatch.setattr(feed, "RECENT_MAX", recent_max)
    store = await register(redis, 1, 2)
    async with running(redis_url) as relay:
        start = after = (await relay.ask("GET", "/changes"))[1]["next"]
        held = asyncio.create_task(relay.ask("GET", f"/changes?after={after}&wait=50&routine=0&excluded=1"))
        await store.delete(2)
        deleted = {"id": 2, "account": signer("2").account.hex(), "state": "deleted"}
        assert (await asyncio.wait_for(held, PATIENCE_S))[1]["excluded"] == [deleted]
        await Suspensions(redis).suspend([1, 2, 7, 8, 9])
        await until(lambda: relay.lists({2: "deleted"} | dict.fromkeys((1, 7, 8, 9), "suspended")))
        await store.store(record("1", 1, 2))
        await Suspensions(redis).resume([7])
        await until(lambda: relay.lists({2: "deleted"} | dict.fromkeys((1, 8, 9), "suspended")))
        seen, versions = {}, set()
        while (page := (await relay.ask("GET", f"/changes?after={after}&excluded=1"))[1])["next"] != after:
            assert len(page["excluded"]) <= 2
            seen |= {one["id"]: one["state"] for one in page["excluded"]}
            versions |= {one["version"] for one in page["twins"]}
            after = page["next"]
        assert (seen, versions) == (await relay.states() | {7: "active"}, {2})
        _, plain = await relay.ask("GET", f"/changes?after={start}")
        assert set(plain) == {"feed", "next", "twins"} and [one["id"] for one in plain["twins"]] == [1]
        assert (await relay.ask("GET", "/excluded?after=1&limit=1"))[1] == {"excluded": [deleted], "next": 2}


async def test_suspensions_by_an_earlier_release_are_published(redis, redis_url):
    await redis.sadd(keys.SUSPENDED, 4, 5)
    async with running(redis_url) as relay:
        assert await relay.states() == {4: "suspended", 5: "suspended"}
        await redis.srem(keys.SUSPENDED, 4)
        await redis.incr(keys.SUSPENSIONS)
        await until(lambda: relay.lists({5: "suspended"}))
    await Suspensions(redis).resume([5])
    async with running(redis_url) as relay:
        assert await relay.states() == {}


async def test_a_change_is_read_without_the_whole_set(redis):
    follower = Suspensions(redis)
    await follower.suspend(range(1, 1000))
    await follower.look()
    await Suspensions(redis).resume([5])
    await Suspensions(redis).suspend([2000])
    await redis.config_resetstat()
    assert await follower.look() == ({5, 2000}, False)
    assert "cmdstat_smembers" not in await redis.info("commandstats")
    assert follower.current == await follower.twins()


@pytest.mark.release
async def test_every_relay_of_the_registry_shuts_the_twin_out(redis, redis_url, tmp_path):
    """The second relay has two processes, and one starts while the registry is down."""
    await register(redis, 1, 2, 3, 4)
    async with valkey(tmp_path) as (server, _), AsyncExitStack() as hosting:
        first = await hosting.enter_async_context(running(redis_url))
        options = {"registry": first.http, "domains": ("second.test",)}
        async with running(server.url, **options) as one, running(server.url, **options) as other:
            async with one.client(1) as suspended, other.client(2) as deleted, one.client(3) as stays:
                assert (await first.run("twins", "suspend", "1")).err == ""
                await first.run("twins", "delete", "2")
                for client in (suspended, deleted):
                    with pytest.raises(ConnectionClosed, match="1008"):
                        await asyncio.wait_for(client.recv(), PATIENCE_S)
                await send(stays, request(3, 1))
                assert "twin 1 is not admitted" in await receive_error(stays)
            assert "suspended or deleted in this relay's registry" in await one.rejection(1)
            told = (await one.run("twins", "suspend", "4")).err
            assert (
                "this relay only" in told and f"suspend 4` at the relay that hosts the registry, {first.http}" in told
            )
            await until(lambda: one.rejection(4))
            assert await first.admits(4) and await other.admits(3)
            await first.run("twins", "resume", "1")
            await until(lambda: one.admits(1))
            await first.run("twins", "suspend", "1")
            await until(lambda: one.rejection(1))
        await hosting.aclose()
        async with running(server.url, **options) as restarted:
            assert [await restarted.admits(twin) for twin in (1, 2, 3)] == [False, False, True]


async def test_nothing_from_an_excluded_twin_is_accepted_from_other_relays(redis, redis_url, monkeypatch):
    await register(redis, 1, 2, 3)
    await Suspensions(redis).suspend([1])
    exchanges = []
    monkeypatch.setattr("relay.app.Exchange", lambda **parts: exchanges.append(Exchange(**parts)) or exchanges[0])
    async with running(redis_url):
        for source, is_accepted in ((1, False), (2, True)):
            envelope, link = request(source, 3), RelayPolicy(exchanges[0], lambda size: None)
            assert ((await accept_post(envelope.SerializeToString(), exchanges[0])).status == 202) == is_accepted
            refusal = link.refuse(envelope, Address(3), 1, int(time.time()))
            assert refusal is None if is_accepted else refusal.retry_after_ms == 0


async def test_a_shared_registry_keeps_suspensions_per_relay(redis, redis_url):
    await redis.hset(keys.AGREED_POSITION, "socket", "unused")
    ended = await run_here(main, "twins", "suspend", "3", "--redis", redis_url)
    assert ended.code == 0 and "the registry is shared" in ended.err and "suspend 3` at every relay" in ended.err


async def test_restore_names_a_twin_that_joined_and_was_deleted_after_the_backup(redis, redis_url, tmp_path):
    backup, account, where = str(tmp_path / "x"), encode_account(signer("2").account), ("--redis", redis_url)
    await register(redis, 1)
    await run_here(main, "backup", backup, *where)
    await register(redis, 2)
    await run_here(main, "twins", "delete", "2", *where)
    report = (await run_here(main, "restore", backup, "--replace", *where)).out.decode()
    assert f"twin 2: {account}" in report and "twins delete ACCOUNT" in report
    assert (await run_here(main, "twins", "delete", account, *where)).code == 0
    async with running(redis_url) as relay:
        assert (await relay.claim("2"))[0] == 403
