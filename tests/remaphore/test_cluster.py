"""Locks in a NATS cluster of three, and what `remaphore check` says about buckets and the node's name."""

import asyncio
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from types import SimpleNamespace

import nats as nats_library
import pytest

from rmb_peer.remaphore import checking, durable, links, listening, locking
from rmb_peer.remaphore.core.settings import Peer
from tests.support.ports import CLOSED, server_port
from tests.support.remaphore import Nodes, Running, nats
from tests.support.waiting import NEVER_S, PATIENCE_S, until

LOCKS = "KV_remaphore-remaphore-locks"
KEPT = "KV_remaphore-remaphore-kept"


@pytest.fixture
def check(capsys, monkeypatch):
    async def run(settings, timeout_s=PATIENCE_S):
        code = await checking.check("conf", settings, (), b"", int(timeout_s * 1e9))
        return code, capsys.readouterr().out

    monkeypatch.setattr(checking, "ANSWER_S", 0)
    return run


async def retried(call):
    """Repeat a JetStream call while the cluster forms."""
    async with asyncio.timeout(PATIENCE_S):
        while True:
            with suppress(nats_library.errors.Error):
                return await call()
            await asyncio.sleep(0.05)


@pytest.mark.release
async def test_locks_outlast_a_server_and_check_names_a_bucket_that_does_not(tmp_path, check):
    routes = [f"127.0.0.1:{server_port()}" for _ in range(3)]
    urls = ", ".join(f'"nats://{route}"' for route in routes)
    async with AsyncExitStack() as stack:
        servers = {}
        for name, route in zip("xyz", routes, strict=True):
            settings = f'cluster {{ name: c, listen: "{route}", routes: [{urls}] }}'
            server = await stack.enter_async_context(nats(tmp_path / name, settings))
            servers[server._name] = server
        async with await nats_library.connect(server.url) as client:
            streams = client.jetstream(timeout=0.5)
            await retried(lambda: streams.add_stream(name="formed", num_replicas=3))
            stopped = (await retried(lambda: streams.add_stream(name=KEPT))).cluster.leader
            nodes = Nodes(tmp_path, servers[min(servers.keys() - {stopped})].url, ["a"])

            async def lock():
                return await (await Running.start("lock", "job", "-c", str(nodes.path("a")), "--", "true")).end()

            assert (await lock()).code == 0
            assert (await retried(lambda: streams.stream_info(LOCKS))).config.num_replicas == 3
            connection = await links.Dialer([server.url], "").dial()
            await durable.DurableMessages.open(connection, replace(nodes.settings("a"), subject="new"), 0)
            await connection.close()
            assert (await retried(lambda: streams.stream_info("KV_remaphore-new-kept"))).config.num_replicas == 3
        code, out = await check(nodes.settings("a"))
        assert code == 0 and f"nats stream edit {KEPT} --replicas 3" in out and LOCKS not in out

        await servers[stopped].stop()
        async with asyncio.timeout(PATIENCE_S):  # an election may come first
            while (await lock()).code:
                pass
            while "no JetStream" in (result := await check(nodes.settings("a")))[1]:
                pass
        code, out = result
        assert code == 3 and "FAIL the bucket remaphore-remaphore-kept" in out and "are available" not in out


@pytest.mark.slow
async def test_a_login_that_may_use_no_bucket_passes_with_a_warning(tmp_path, check):
    settings = 'authorization: {users: [{user: u, password: p, permissions: {publish: {deny: ["$JS.API.STREAM.>"]}}}]}'
    async with nats(tmp_path, settings) as server:
        code, out = await check(Nodes(tmp_path, server.url.replace("//", "//u:p@"), ["a"]).settings("a"))
    assert (code, out.count("may not be opened")) == (0, 2)


@pytest.mark.parametrize("has_own_line", [False, True])
@pytest.mark.parametrize("destination", [b"all", b"left"])
async def test_check_notices_a_destination_that_was_not_set(tmp_path, check, destination, has_own_line):
    settings = Nodes(tmp_path, f"127.0.0.1:{CLOSED}", ["left"]).settings("left")
    peers = (Peer(b"left", settings.default_identity, (b"*",)),) if has_own_line else ()
    _, out = await check(replace(settings, destination=destination, peers=peers), 0.001)
    assert ("set `destination: left`" in out) == (has_own_line and destination == b"all")
    assert ("set `destination" in out) == (destination == b"all")


WITHOUT_JETSTREAM = 'authorization: {users: [{user: u, password: p, permissions: {publish: {deny: ["$JS.>"]}}}]}'


@pytest.mark.slow
async def test_a_login_without_jetstream_may_still_publish(tmp_path, check):
    async with nats(tmp_path, WITHOUT_JETSTREAM) as server:
        code, out = await check(Nodes(tmp_path, server.url.replace("//", "//u:p@"), ["a"]).settings("a"))
    assert code == 0 and "no JetStream" in out and "ok   may publish messages" in out


async def retries_of_lock(folder, urls, error):
    """Return the log of a lock that fails with `error`."""
    settings = replace(Nodes(folder, urls[0], ["a"]).settings("a"), servers=tuple(urls))
    lines = []
    options = locking.LockOptions(settings, "job", 30, 0, ["true"])
    with pytest.raises(links.LinkError, match=error):
        await locking.lock(options, links.Dialer(urls, ""), SimpleNamespace(log=lines.append))
    return lines


@pytest.mark.slow
@pytest.mark.parametrize(("password", "error"), [("typo", "refused the login"), ("p", "permissions violation")])
async def test_a_lock_does_not_retry_what_the_login_may_not_do(tmp_path, monkeypatch, password, error):
    monkeypatch.setattr(links, "RETRY_S", 0)
    monkeypatch.setattr(durable, "JETSTREAM_S", 2)
    monkeypatch.setattr(locking, "ELECTION_S", 1)
    async with nats(tmp_path, WITHOUT_JETSTREAM) as server:
        urls = [server.url.replace("nats://", f"nats://{user}:{password}@") for user in ("u", "other")]
        assert await retries_of_lock(tmp_path, urls, error) == []


@pytest.mark.slow
async def test_a_lock_waits_for_a_leader_behind_a_single_address(tmp_path, monkeypatch):
    monkeypatch.setattr(durable, "JETSTREAM_S", 0.1)
    monkeypatch.setattr(locking, "ELECTION_S", 1)
    alone = f'cluster {{ name: c, listen: "127.0.0.1:{server_port()}", routes: ["nats://127.0.0.1:{CLOSED}"] }}'
    async with nats(tmp_path, alone) as server:
        assert await retries_of_lock(tmp_path, [server.url.replace("//", "//u:p@")], "JetStream|timeout")


def start_waiter(kind, folder, url, lines, listeners=None):
    """Start a lock or a durable receiver that has a timeout, and logs to `lines`."""
    settings = Nodes(folder, url, ["a"]).settings("a")
    dialer = links.Dialer([url], "")
    notes = SimpleNamespace(log=lines.append)
    if kind == "lock":
        options = locking.LockOptions(settings, "job", 30, int(NEVER_S * 1e9), ["true"])
        return asyncio.ensure_future(locking.lock(options, dialer, notes))
    intake = SimpleNamespace(subscribing=list, arrived=print)
    listener = listening.Listener(settings, dialer, "s", None, intake, notes, 0, has_timeout=True)
    if listeners is not None:
        listeners.append(listener)
    return asyncio.ensure_future(listener.run())


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lock", "receiver"])
async def test_a_waiter_with_a_timeout_outlasts_a_missing_quorum(tmp_path, monkeypatch, kind):
    for constant in ("durable.ELECTION_S", "locking.ELECTION_S", "locking.ASK_AGAIN_S", "listening.AGAIN_S"):
        monkeypatch.setattr(f"rmb_peer.remaphore.{constant}", 0)
    monkeypatch.setattr(durable, "JETSTREAM_S", 0.1)
    alone = f'cluster {{ name: c, listen: "127.0.0.1:{server_port()}", routes: ["nats://127.0.0.1:{CLOSED}"] }}'
    async with nats(tmp_path, alone) as server:
        waiter = start_waiter(kind, tmp_path, server.url.replace("//", "//u:p@"), lines := [], listeners := [])
        await until(lambda: len(lines) >= 3 or waiter.done())
        for listener in listeners:  # its timeout is an error of NATS, and not a missing signal
            with pytest.raises(links.LinkError):
                await listening.until_ready(listener, waiter, 0)
        assert waiter.cancel()
        await asyncio.wait({waiter})


@pytest.mark.slow
async def test_a_waiter_with_a_timeout_fails_at_once_without_jetstream(tmp_path):
    async with nats(tmp_path, "accounts { A { users: [{user: u, password: p}] } }") as server:
        for kind in ("lock", "receiver"):
            with pytest.raises(links.LinkError, match="JetStream is not available"):
                await start_waiter(kind, tmp_path, server.url.replace("//", "//u:p@"), lines := [])
            assert not lines
