"""A named network whose three relays share a px log. Each relay runs in this process, with a Valkey of its own."""

import asyncio
import json
import shutil
from contextlib import AsyncExitStack

import pytest
import pytest_asyncio

from relay.network.replicated.replica import NetworkReplica
from relay.registry.replicated import follower, log, registry
from relay.registry.replicated.log import RegistryLog
from relay.registry.replicated.member import member_settings
from relay.start_failed import StartFailed
from relay.store import keys
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.px.api.socket_client import connected
from rmb_peer.px.node import Node
from rmb_peer.px.storage.reader import JournalError
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.network.registry import NetworkRegistry
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.relay.network.test_fleets import rush
from tests.relay.network.test_returned_entries import give_back, lost, site
from tests.support.hosted_registry import signer
from tests.support.named_network import Member, relay_on
from tests.support.ports import server_port
from tests.support.px_members import cluster_files
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

NETWORK = ("--network", "acme")


class Cluster:
    """Each relay runs in a task of its own, because none of them starts before a majority has."""

    def __init__(self, folder, configs, stores):
        self.folder, self.configs, self.stores = folder, configs, stores
        self.ports, self.running = [server_port() for _ in configs], {}

    async def start(self, numbers, *flags):
        return await asyncio.gather(*(self._start(number, flags) for number in numbers))

    async def _start(self, number, flags):
        started, stop = asyncio.get_running_loop().create_future(), asyncio.Event()

        async def run():
            (server, redis), place = self.stores[number], self.folder / str(number)
            px = "--registry", f"px:{self.configs[number]}", "--tls", "off"
            async with relay_on(redis, server.url, place, *px, *flags, port=self.ports[number]) as relay:
                started.set_result(relay)
                await stop.wait()

        task = asyncio.create_task(run())
        await asyncio.wait([task, started], timeout=PATIENCE_S, return_when=asyncio.FIRST_COMPLETED)
        if task.done():
            task.result()
        if not started.done():
            await end_tasks([task])
            pytest.fail(f"relay {number} has not started within {PATIENCE_S} s")
        self.running[number] = task, stop
        return started.result()

    async def stop(self, *numbers):
        for task, stop in map(self.running.pop, numbers):
            stop.set()
            await task

    async def data(self, number):
        """The replicated data at a relay."""
        redis, found = self.stores[number][1], {}
        for key in NetworkReplica.data_keys:
            read = {b"hash": redis.hgetall, b"zset": lambda key: redis.zrange(key, 0, -1, withscores=True)}
            found[key] = await read.get(await redis.type(key), redis.get)(key)
        return found


@pytest_asyncio.fixture
async def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(registry, "AGREE_S_MAX", PATIENCE_S)
    monkeypatch.setattr(follower, "LOOK_S", 0.05)
    async with AsyncExitStack() as stack:
        configs = stack.enter_context(cluster_files(("alpha", "beta", "gamma"), beat_ms=50))
        for number in range(3):
            (tmp_path / str(number)).mkdir()
        stores = [await stack.enter_async_context(valkey(tmp_path / str(number))) for number in range(3)]
        made = Cluster(tmp_path, configs, stores)
        yield made
        await made.stop(*made.running)


async def run(relay, *words):
    code, out, errors = await relay.command(*words)
    assert code == 0, errors
    return out


async def agree(cluster, *relays):
    for relay in relays:
        await relay.app.network.shared.catch_up()
        await relay.live.sync()
    first, *others = [await cluster.data(number) for number in cluster.running]
    assert others == [first] * len(others)


async def sign_name(relay, member, name):
    body = SignedName.make(member.signer, member.id, name, 1).to_json()
    return (await relay.request("PUT", f"/twins/{member.id}/name", body, key=member.signer))[0]


@pytest.mark.release
async def test_sites_that_join_at_all_members_do_not_exceed_the_uses(cluster):
    await rush(await cluster.start(range(3), *NETWORK), 2)


@pytest.mark.release
async def test_every_member_changes_the_network_while_there_is_a_majority(cluster, monkeypatch):
    monkeypatch.setattr(log, "TAIL_BYTES_MIN", 0)  # so that a new member gets a checkpoint
    alpha, beta, gamma = await cluster.start(range(3), *NETWORK)
    assert alpha.live.network == beta.live.network == gamma.live.network
    lisbon, porto = await alpha.join("lisbon"), await beta.join("porto", "shops")
    faro = await gamma.join("faro", "shops")
    async with alpha.client(faro):
        pass
    assert [await sign_name(gamma, porto, name) for name in ("other", "porto")] == [409, 200]
    assert (await alpha.request("GET", "/names/porto", key=lisbon.signer))[1]["twin"]["id"] == porto.id
    assert {one["role"] for one in json.loads(await run(beta, "relays", "--json"))["relays"]} == {"primary"}
    for words in (["promote"], ["recovery-key", "missing/key"], ["invite", "--relay"], ["twins", "detach"]):
        code, _, errors = await alpha.command(*words)
        assert (code, " px " in errors) == (1, True), errors

    await cluster.stop(0)
    await run(beta, "rename", "porto", "oporto")
    with monkeypatch.context() as patch:
        patch.setattr("relay.network.replicated.registry.MERGED_MAX", 1)  # no room for the record
        await run(gamma, "remove", "faro")
    await agree(cluster, beta, gamma)
    assert [one["relay"] for one in json.loads(await run(beta, "history", "--json"))[-2:]] == [beta.name, gamma.name]
    status, body = await beta.request("GET", f"/twins/{faro.id}", key=lisbon.signer)
    assert (status, body["deleted"], (await beta.publish(faro, 2))[0]) == (404, True, 403)
    assert (await beta.request("GET", "/names/porto", key=lisbon.signer))[0] == 404
    changes = (await beta.request("GET", "/changes?after=0&excluded=1", key=lisbon.signer))[1]
    assert [one["id"] for one in changes["excluded"]] == [faro.id]

    await cluster.stop(1, 2)
    monkeypatch.setattr(registry, "AGREE_S_MAX", 0.5)
    (gamma,) = await cluster.start([2], *NETWORK)
    for words in (["remove", "lisbon"], ["invite", "--for", "braga"]):
        code, _, errors = await gamma.command(*words)
        assert (code, "reaches no majority" in errors, "Redis" in errors) == (1, True, False), errors
    async with gamma.client(lisbon):
        pass

    monkeypatch.setattr(registry, "AGREE_S_MAX", PATIENCE_S)
    await cluster.stores[0][1].flushall()
    (beta,) = await cluster.start([1], *NETWORK)
    with pytest.raises(StartFailed, match="rmb-relay relays remove"):  # it has lost its own key
        await cluster.start([0], *NETWORK)
    await run(beta, "relays", "remove", alpha.name)
    await cluster.stores[0][1].flushall()
    (alpha,) = await cluster.start([0])  # its journal says that it is in a network
    assert alpha.live.network == gamma.live.network
    await alpha.join("braga")
    await agree(cluster, alpha, beta, gamma)
    assert (len(beta.live.directory.relays), faro.id in alpha.live.directory.removed) == (3, True)


@pytest.mark.release
async def test_a_relay_without_a_majority_does_not_claim_that_nothing_has_changed(cluster):
    alpha, _, _ = await cluster.start(range(3), *NETWORK)
    lisbon = await alpha.join("lisbon")

    async def get(path):
        return await alpha.request("GET", path, key=lisbon.signer)

    _, digests = await get("/network/digests?channels=all")
    assert "stale" not in digests
    path = f"/changes?after={digests['next']}&directory=@shops"
    poll = asyncio.create_task(get(f"{path}&wait=50"))
    await cluster.stop(1)
    await until(lambda: b'code="registry_member_warns"' in alpha.app.metrics.text())
    assert not poll.done()
    await cluster.stop(2)
    await until(poll.done)
    assert poll.result()[0] == 503
    assert b'code="registry_cut_off"' in alpha.app.metrics.text()
    assert (await get("/network/digests?channels=all"))[1]["stale"]
    client = NetworkRegistry(alpha.live.network.key, [alpha.url], credentials=Credentials(lisbon.signer, [alpha.url]))
    client.network().confirmed_at_s = 1
    try:
        await client.excluded()
    finally:
        await client.close()
    assert (set(client.network().loaded), client.network().confirmed_at_s) == ({"all"}, 1)
    await cluster.start([1, 2], *NETWORK)
    await until(lambda: b'code="registry_' not in alpha.app.metrics.text())
    assert (await get(path))[0] == 200


@pytest.mark.release
async def test_a_recorded_command_holds_at_every_member(cluster):
    alpha, beta, gamma = await cluster.start(range(3), *NETWORK)
    resubmitted, *returned = await lost(alpha, site(1), site(2), site(3))
    assert "is recorded" in (await beta.command("remove", "site-1", "site-2", "3"))[2]
    await cluster.stop(1)
    await run(gamma, "twins", "resume", "3")
    await give_back(alpha, returned)
    assert (set(alpha.live.directory.removed), alpha.live.directory.suspended) == (set(), {2})
    await alpha.live.store.merge([resubmitted])  # as a member does that starts with a later backup
    await cluster.start([1], *NETWORK)
    await until(lambda: alpha.live.directory.suspended, equals={1, 2})


@pytest.mark.release
async def test_a_registry_in_use_is_adopted(cluster):
    alpha, beta, gamma = await cluster.start(range(3))
    members = []
    for name in ("lisbon", "porto"):
        members.append(Member((await beta.claim(signer(name), None))[1]["id"], signer(name)))
        assert (await beta.publish(members[-1]))[0] == 201
    lisbon, porto = members
    await run(gamma, "twins", "suspend", str(porto.id))
    await cluster.stop(0, 1)
    alpha, beta = await cluster.start([0, 1], *NETWORK)
    await run(alpha, "rename", str(lisbon.id), "lisbon")
    assert not await gamma.redis.exists(keys.DIRECTORY_STATE)
    await cluster.stop(2)
    with pytest.raises(StartFailed, match="belongs to the network acme"):
        await cluster.start([2], "--network", "other")
    (gamma,) = await cluster.start([2], *NETWORK)
    await agree(cluster, alpha, beta, gamma)
    assert (await gamma.live.store.holder("lisbon"), alpha.live.directory.suspended) == (lisbon.id, {porto.id})
    assert (await gamma.publish(lisbon, 2))[0] == 200
    await cluster.stop(0)
    with pytest.raises(JournalError, match="written by registry/2"):  # as in an earlier release
        Node(member_settings(f"px:{cluster.configs[0]}"), RegistryLog())


async def test_readers_of_the_log_do_not_get_the_key(cluster):
    with cluster_files() as cluster.configs:
        for _ in ("from memory", "after a restart"):
            (alpha,) = await cluster.start([0], *NETWORK)
            async with connected(member_settings(f"px:{cluster.configs[0]}").socket) as line:
                line.follow(1)
                shown = b""
                while b"merge" not in shown:
                    shown += b"".join(message.data for message in await line.followed())
            await cluster.stop(0)
            assert alpha.live.network.seed.hex().encode() not in shown
            assert b"not shown" in shown


@pytest.mark.release
async def test_a_log_that_goes_back_gets_the_directory_again(cluster, monkeypatch):
    monkeypatch.setattr(log, "TAIL_BYTES_MIN", 0)
    with cluster_files() as cluster.configs:
        data = member_settings(f"px:{cluster.configs[0]}").data
        (alpha,) = await cluster.start([0], *NETWORK)
        faro = await alpha.join("faro")
        await cluster.stop(0)
        shutil.copytree(data, older := cluster.folder / "older")
        (alpha,) = await cluster.start([0], *NETWORK)
        porto = await alpha.join("porto")
        assert await sign_name(alpha, porto, "porto") == 200
        await run(alpha, "remove", "faro")
        await cluster.stop(0)
        shutil.rmtree(data)
        shutil.copytree(older, data)
        (alpha,) = await cluster.start([0], *NETWORK)
        await agree(cluster, alpha)
        assert (await alpha.request("GET", "/names/porto", key=porto.signer))[0] == 200
        assert (await alpha.request("GET", f"/twins/{faro.id}", key=porto.signer))[1]["deleted"]
        await cluster.stop(0)


@pytest.mark.ci_rows("flags0-registry of its own")
@pytest.mark.parametrize(("flags", "reason"), [((), "registry of its own"), (NETWORK, "cannot move to a px cluster")])
async def test_a_standalone_relays_data_is_left_alone(cluster, flags, reason):
    server, redis = cluster.stores[0]
    async with relay_on(redis, server.url, cluster.folder / "0", "--tls", "off", *flags) as relay:
        await relay.claim(signer("lisbon"), None)
    before = await cluster.data(0)
    with pytest.raises(StartFailed, match=reason):
        await cluster.start([0], *NETWORK)
    assert await cluster.data(0) == before
