"""`--network` on a relay that already has sites."""

import asyncio
import logging
from contextlib import AsyncExitStack
from functools import partial

import pytest

from relay.app import RelayApp
from relay.directory.store import DirectoryStore
from relay.directory.writer import DirectoryWriter
from relay.network import founding
from relay.registry.store import RegistryStore
from relay.settings import flags
from relay.start_failed import StartFailed
from relay.store import keys
from rmb_peer.protocol.directory.facts import Suspension
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.errors import RegistryUnavailable
from tests.relay.directory.test_projection import sign_name
from tests.support.cluster import cluster
from tests.support.hosted_registry import signer
from tests.support.named_network import Member, named_relay, relay_on
from tests.support.ports import server_port
from tests.support.services import valkey
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ACME = ("--network", "acme")


@pytest.fixture
async def start(tmp_path):
    async with valkey(tmp_path) as (server, redis):
        yield partial(relay_on, redis, server.url, tmp_path)


async def old_site(relay, name):
    ticket = (await relay.invite("--for", name)).ticket
    member = Member((await relay.claim(signer(name), ticket))[1]["id"], signer(name))
    assert (await relay.publish(member))[0] == 201
    assert (await sign_name(relay, member, name))[0] == 200
    await until(partial(relay.redis.hexists, keys.TICKET_HOLDERS, member.id))
    return member


async def whole(redis):
    await DirectoryStore(redis).catch_up(directory := Directory(), "*")
    return directory


@pytest.mark.release
async def test_ids_names_invitations_and_exclusions_stay(start, caplog):
    async with start("--admission", "ticket") as old:
        lisbon, deleted, suspended, revoked = [await old_site(old, name) for name in ("lisbon", "aa", "bb", "cc")]
        unused = await old.invite("--for", "São Paulo", "--once")
        for words in (("twins", "delete", "2"), ("twins", "suspend", "3"), ("invite", "--revoke", "cc")):
            assert (await old.command(*words))[0] == 0
    with caplog.at_level(logging.WARNING):
        async with start(*ACME) as new:
            assert new.url.startswith("ws://")
            directory = await whole(new.redis)
            assert [directory.name_of(twin) for twin in (1, 2, 3, 4)] == ["lisbon", None, "bb", "cc"]
            assert (directory.removed[2].keys, directory.suspended) == ((deleted.signer.account,), {3, 4})
            assert (await new.request("GET", "/names/lisbon", key=lisbon.signer))[0] == 200
            assert (await new.claim(signer("new"), unused.ticket))[1]["id"] == await new.live.store.holder("sao-paulo")

            await new.live.writer.add(Suspension(3, False), Suspension(4, False))
            await new.live.sync()
            for member in (lisbon, suspended, revoked):
                async with new.client(member) as client:
                    await (await client.ping())
    told = [record.fields for record in caplog.records if "adopted as suspended" in record.message]
    assert sorted(fields["twins"] for fields in told) == [[3], [4]]


async def test_only_listed_twins_stay_active(start):
    async with start("--admission", "list", "--admit", "1") as old:
        for name in "ab":
            await RegistryStore(old.redis).put(signer(name), frozenset(), None)
    with pytest.raises(StartFailed, match="keep its --admit"):
        async with start(*ACME):
            pass
    async with start(*ACME, "--admit", "1") as new:
        assert new.live.directory.suspended == {2}


@pytest.mark.release
async def test_own_tls_is_the_default_of_a_new_network_and_its_pin_stays(start):
    async with start(*ACME) as first:
        assert (await first.invite()).tls_pin == first.app.tls_pin is not None
    async with start() as without_flag:
        assert without_flag.app.tls_pin == first.app.tls_pin
    async with start(*ACME, "--trusted-proxy", "127.0.0.1") as behind_proxy:
        assert behind_proxy.app.tls_pin is None


@pytest.mark.release
async def test_an_interrupted_adoption_is_finished_once_by_several_processes(start, monkeypatch):
    async with start() as old:
        await old.redis.hset(keys.REGISTRY_ACCOUNTS, mapping={f"{twin:064x}": twin for twin in range(1, 601)})
    change, batches = DirectoryWriter.change, []

    async def fail_at_second_batch(writer, plan):
        batches.append(plan)
        if len(batches) == 2:
            raise RegistryUnavailable("gone")
        return await change(writer, plan)

    monkeypatch.setattr(founding, "PAGE", 100)
    monkeypatch.setattr(DirectoryWriter, "change", fail_at_second_batch)
    with pytest.raises(StartFailed, match="gone"):
        async with start(*ACME):
            pass
    part = set((await whole(old.redis)).entries("sites"))
    assert 0 < len(part) < 600
    async with AsyncExitStack() as stack:
        stacks = [await stack.enter_async_context(AsyncExitStack()) for _ in range(2)]
        relays = await asyncio.gather(*(one.enter_async_context(start()) for one in stacks))
        sites = set((await whole(old.redis)).entries("sites"))
        assert (len(sites), part < sites) == (600, True)
        assert [relay.live.directory.latest.epoch for relay in relays] == [1, 1]


async def test_a_relay_that_used_another_registry_creates_no_network(start, tmp_path):
    async with named_relay(tmp_path / "other") as other, start("--registry", other.registry_url) as second:
        pass
    with pytest.raises(StartFailed, match="--join"):
        async with start(*ACME):
            pass
    assert not await second.redis.exists(keys.NETWORK)


async def test_an_existing_relay_keeps_its_default_port(start, monkeypatch):
    """With `--tls own`, it would listen on the port of its domain."""
    async with start("--admission", "ticket") as old:
        await old.invite()
    monkeypatch.setattr(flags, "LISTEN_HOST", "127.0.0.1")
    monkeypatch.setattr(flags, "LISTEN_PORT", port := server_port())
    words = [*ACME, "--domain", f"127.0.0.1:{server_port()}", "--redis", old.redis_url]
    async with RelayApp(flags.parse_arguments(words)) as app:
        assert app.url == f"ws://127.0.0.1:{port}"


@pytest.mark.release
async def test_a_cluster_is_adopted_and_a_removal_applies(tmp_path):
    async with cluster(tmp_path) as (nodes, redis):
        start = partial(relay_on, redis, f"redis://127.0.0.1:{nodes[0].port}", tmp_path)
        async with start("--admission", "ticket") as old:
            lisbon = await old_site(old, "lisbon")
        async with start(*ACME) as new:
            porto = await new.join("porto", "shops")
            assert (await new.command("remove", "lisbon"))[0] == 0
            assert (await new.request("GET", f"/twins/{lisbon.id}", key=porto.signer))[1]["deleted"] is True
