"""Who a twin was is known after a restart: a host cannot give its id to another key then either.

The host is a real HTTP server whose answers the test writes; each `run` is a new client on the same Valkey.
"""

import asyncio
import logging
import shlex
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import pytest
from redis.asyncio import Redis

from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.transports.transport import open_carrier
from rmb_peer.cli import main
from rmb_peer.protocol.fingerprint import fingerprint
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry import known_twins
from rmb_peer.registry.discovered import DiscoveredRegistry
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.registry.known_twins import KNOWN_TWINS, KnownTwins
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.chain import keys as chain_keys
from tests.support.chain import needs_chain_data, stand_in_node
from tests.support.chain_client import chain_registry, new_identity
from tests.support.hosted_registry import ScriptedHost, record, scripted_host, signer


class Host:
    """A host, and what it says of twin 7.

    Attributes:
        url: of its registry.
    """

    def __init__(self, answers: ScriptedHost, url: str) -> None:
        self.url = url
        self._answers = answers

    def says(self, name: str, version: int = 1, twin_id: int = 7) -> None:
        self._answers.answers[f"GET /twins/{twin_id}"] = (200, record(name, twin_id, version).to_json())


@pytest.fixture
async def host() -> AsyncIterator[Host]:
    async with scripted_host() as (answers, url):
        yield Host(answers, url)


@asynccontextmanager
async def run(host: Host, redis: Redis, names: Sequence[str] = ()) -> AsyncIterator[RelayHostedRegistry]:
    """A program from its start to its end."""
    registry = RelayHostedRegistry(host.url)
    registry.remember(KnownTwins.in_redis(redis.execute_command), names)
    try:
        yield registry
    finally:
        await registry.close()


async def look_up(host: Host, redis: Redis, names: Sequence[str] = ()) -> Twin | None:
    async with run(host, redis, names) as registry:
        return await registry.get(7)


async def test_a_host_cannot_give_an_id_to_its_own_key_after_a_restart(host: Host, redis: Redis) -> None:
    """Neither to another account, nor with an older record, whose key may have leaked."""
    host.says("a", 5)
    honest = await look_up(host, redis)
    host.says("host", 99)
    for _ in range(2):
        with pytest.raises(
            TwinChanged, match=r"twin 7 was another account before .*`rmb-peer twin accept 7`"
        ) as caught:
            await look_up(host, redis)
        assert all(fingerprint(signer(name).account) in str(caught.value) for name in ("a", "host"))
    host.says("a", 4)
    with pytest.raises(TwinChanged, match="older"):
        await look_up(host, redis)
    host.says("a", 5)
    assert await look_up(host, redis) == honest
    host.says("a", 6)
    assert await look_up(host, redis) is not None


async def test_a_change_that_the_operator_accepts(host: Host, redis: Redis) -> None:
    """A program that runs believes it, too, without a restart."""
    known = KnownTwins.in_redis(redis.execute_command)
    async with run(host, redis) as registry:
        host.says("a", 5)
        await registry.get(7)
        assert await known.accept(7) == []
        host.says("b", 1)
        with pytest.raises(TwinChanged):
            await registry.get(7)
        assert await known.accept(77) == []
        (change,) = await known.accept(7)
        assert change.before is not None
        assert (change.before.account, change.now.account) == (signer("a").account, signer("b").account)
        assert await registry.get(7) is not None
    assert await look_up(host, redis) is not None
    host.says("a", 6)
    with pytest.raises(TwinChanged):
        await look_up(host, redis)


async def test_a_change_that_was_none_is_not_offered_any_more(host: Host, redis: Redis) -> None:
    """A host that lied for a while, or returned to a backup, says again what it said before."""
    async with run(host, redis) as registry:
        host.says("a", 5)
        await registry.get(7)
        host.says("host", 9)
        with pytest.raises(TwinChanged):
            await registry.get(7)
        host.says("a", 5)
        await registry.get(7)
    assert await KnownTwins.in_redis(redis.execute_command).accept(7) == []


async def test_another_registry_has_other_twins(host: Host, redis: Redis) -> None:
    """Ids of two registries have nothing to do with each other; one that is reached by several relays is one."""
    host.says("a")
    await look_up(host, redis, ["one.test"])
    host.says("b")
    assert await look_up(host, redis, ["other.test"]) is not None
    with pytest.raises(TwinChanged):
        await look_up(host, redis, ["new.test", "one.test"])


async def test_a_relay_cannot_begin_anew_with_another_registry(host: Host, redis: Redis) -> None:
    """What it offers may change; what is known goes by the name of the relay that the operator chose."""

    async def offered(url: str) -> Twin | None:
        registry = DiscoveredRegistry(["ws://relay.test"])
        registry.remember(KnownTwins.in_redis(redis.execute_command))
        found = RelayHostedRegistry(url)
        for tell in registry._deferred_calls:  # as when the relay has offered it
            tell(found)
        try:
            return await found.get(7)
        finally:
            await found.close()

    host.says("a")
    assert await offered(host.url) is not None
    async with scripted_host() as (answers, url):
        Host(answers, url).says("host")
        with pytest.raises(TwinChanged):
            await offered(url)


async def test_new_twins_push_out_none(host: Host, redis: Redis, monkeypatch: pytest.MonkeyPatch) -> None:
    """Anybody can make twins. When there are too many, those that are known stay so."""
    monkeypatch.setattr(known_twins, "KNOWN_MAX", 1)
    async with run(host, redis) as registry:
        for twin_id in (7, 8):
            host.says("a", 1, twin_id)
            assert await registry.get(twin_id) is not None
    assert await redis.hlen(KNOWN_TWINS) == 1
    host.says("a", 9)
    await look_up(host, redis)
    assert (await redis.hvals(KNOWN_TWINS))[0].endswith(b" 9")


async def test_a_store_that_does_not_say(host: Host, redis: Redis) -> None:
    """Its silence is no reason to believe a registry."""
    host.says("a")
    await redis.set(KNOWN_TWINS, "not a hash")
    with pytest.raises(RegistryUnavailable, match="cannot read the pinned keys"):
        await look_up(host, redis)


async def test_a_store_that_may_not_remember(
    host: Host, redis: Redis, redis_url: str, caplog: pytest.LogCaptureFixture
) -> None:
    """A missing right is the operator's choice: everything works as without a memory, and is told."""
    host.says("a")
    await redis.execute_command("ACL", "SETUSER", "few", "on", "nopass", "~*", "+@all", "-hmget", "-hset")
    few = Redis.from_url(redis_url.replace("://", "://few:x@"))
    try:
        with caplog.at_level(logging.WARNING, "rmb.registry"):
            async with run(host, few) as registry:
                assert await registry.get(7) == await registry.get(7) is not None
        assert caplog.text.count("Redis denied access to the pinned keys") == 1
    finally:
        await few.aclose()
        await redis.execute_command("ACL", "DELUSER", "few")


@pytest.mark.parametrize("has_redis", [False, True])
async def test_a_bridge_knows_twins_after_a_restart(has_redis, redis, redis_url, tmp_path, monkeypatch):
    """In the gateway's Redis or in its own folder; the command that the error names accepts the change."""
    monkeypatch.setenv("RMB_REDIS", redis_url)
    async with scripted_host() as (answers, url):
        settings = BridgeSettings(
            nats=NatsLogin(()),
            relays=("ws://relay.test",),
            registry=url,
            data=tmp_path / "my data",
            redis=redis_url if has_redis else None,
        )

        async def twin_of(name):
            account = signer(name).account
            answers.answers[f"GET /accounts/{account.hex()}"] = (200, record(name, 7).to_json())
            async with open_carrier(settings, new_identity(), None, bool) as carrier:
                return await carrier.peers_of(account)

        assert await twin_of("a") == (7,)
        with pytest.raises(TwinChanged) as caught:
            await twin_of("host")
        words = shlex.split(str(caught.value).split("`")[1])[1:]
        assert await asyncio.to_thread(main, words) == 0
        assert await asyncio.to_thread(main, words) == 1
        assert await twin_of("host") == (7,)
        assert await asyncio.to_thread(main, ["--all" if word == "7" else word for word in words]) == 0
        assert await twin_of("a") == (7,)
    assert [file.stat().st_mode & 0o777 for file in tmp_path.glob("*/*.db")] == ([] if has_redis else [0o600])


async def test_a_folder_that_is_wrong_or_damaged(tmp_path, capsys):
    """Both are named, and a damaged file is no reason to believe a registry."""
    words = ["twin", "accept", "7", "--data", str(tmp_path)]
    assert await asyncio.to_thread(main, words) == 5
    assert "there is no known-twins.db" in capsys.readouterr().err
    (tmp_path / known_twins.FILE).write_text("something else")
    assert await asyncio.to_thread(main, words) == 5
    with pytest.raises(RegistryUnavailable, match=r"known-twins\.db: file is not a database"):
        await KnownTwins.in_folder(tmp_path).under(["a"]).read([7])


@pytest.mark.slow
@needs_chain_data
async def test_a_node_of_tfchain_cannot_give_a_known_id_to_another_account(redis):
    """The twin itself may change its record."""
    known = KnownTwins.in_redis(redis.execute_command)
    owner, other = new_identity(), new_identity()
    async with stand_in_node() as node:
        node.write_state(chain_keys.TWIN_COUNT, (6).to_bytes(4, "little"))
        node.put_twin(owner.account, relay="a.test", pk=None)
        async with chain_registry(node.url) as registry:
            registry.remember(known)
            await registry.get(7)
            node.put_twin(owner.account, relay="b.test", pk=owner.public_key)
            assert (await registry.get(7)).relays == {"b.test"}
        node.write_state(chain_keys.twin_of_account(other.account), (7).to_bytes(4, "little"))
        node.put_twin(other.account, relay="b.test", pk=other.public_key)
        async with chain_registry(node.url) as registry:
            registry.remember(known)
            with pytest.raises(TwinChanged, match=r"twin 7 was another account .*twin accept 7`"):
                await registry.get(7)
            with pytest.raises(TwinChanged):
                await registry.get_by_account(other.account)
            assert len(await known.accept(7)) == 1
            assert (await registry.get(7)).account == other.account
