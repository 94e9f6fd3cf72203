"""Sentinel URLs and frozen primaries, with real servers and real Sentinels."""

import asyncio
import socket
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from redis import exceptions

from relay.redis_setup import RedisSetup
from relay.settings.config import RelayConfig
from relay.start_failed import StartFailed
from rmb_peer.commands.diagnostics.store import examine_store
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.protocol.errors import OtherError
from rmb_peer.queues.database.connection import connect
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import open_redis, open_synchronous_redis
from rmb_peer.store.server import server_when_ready
from rmb_peer.store.url import split_primary
from rmb_peer.store.watch import AddressWatch, note_replicas, watch_of
from tests.store.test_client import client_of
from tests.support.certificates import authority_pem, issue
from tests.support.ports import server_port
from tests.support.replicated import HOST, NAME, Sentinel, Server, replicated
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import PATIENCE_S, until


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """A Sentinel that stalls on a loaded machine has not failed, and whatever waits for a frozen one fails its test."""
    for name in ("watch.SILENT_S", "watch._RESOLVE_S_MAX", "library.SILENT_S"):
        monkeypatch.setattr(f"rmb_peer.store.{name}", 600.0)


def watch_at(url: str) -> Any:
    return watch_of(split_primary(url)[1])


@asynccontextmanager
async def running(*servers: Server) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for server in servers:
            await server.start()
            stack.push_async_callback(server.kill)
            stack.push_async_callback(server.client.aclose)
        yield


def sentinel_of(folder: Path, server: Server, *settings: str, epoch: int = 0) -> Sentinel:
    """Return a Sentinel that names `server` and, lacking a quorum, never starts a failover."""
    watch = [f"sentinel monitor {NAME} {HOST} {server.port} 9", f"sentinel config-epoch {NAME} {epoch}"]
    return Sentinel(folder, [*watch, *settings])


def url_of(*sentinels: Server, login: str = "", rest: str = "") -> str:
    return f"redis+sentinel://{login}{','.join(f'{HOST}:{one.port}' for one in sentinels)}/{NAME}{rest}"


async def by_each_client(url: str, *command: str) -> list[Any]:
    """Return the reply or error that our client, redis-py's asyncio client and its blocking client get."""

    def blocking() -> Any:
        with open_synchronous_redis(url, answer_s_max=2 * PATIENCE_S) as redis:
            return redis.execute_command(*command)

    async with client_of(url, answer_s_max=2 * PATIENCE_S) as own, open_redis(url) as library:
        calls = own.call(command), library.execute_command(*command), asyncio.to_thread(blocking)
        return await asyncio.gather(*calls, return_exceptions=True)


class HidingProxy(TcpProxy):
    """Replaces the word "cluster" in both directions."""

    async def to_server(self, data, connection):
        return data.replace(b"cluster", b"proxied")

    to_client = to_server


async def has_blocked(server: Server, count: int) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while (await server.client.info("clients"))["blocked_clients"] < count:
            await asyncio.sleep(0.02)


@pytest.mark.slow
async def test_logins_database_and_errors(tmp_path: Path) -> None:
    """The Sentinel and the primary have separate logins, and each mistake has its own short error."""
    server = Server(tmp_path / "server", ['user app on ">p@ss/1" ~* &* +@all -@dangerous'])
    rights = "user watcher on >s3cr&t +sentinel|master +sentinel|get-master-addr-by-name"
    sentinel = sentinel_of(tmp_path / "sentinel", server, rights)
    async with running(server, sentinel):
        await server.client.execute_command("EVAL", "redis.call('SELECT', 3) redis.call('SET', 'k', 'three')", 0)
        plain = await by_each_client(sentinel.url, "GET", "k")
        assert all("If it is a Sentinel, use redis+sentinel://" in reason_of(error) for error in plain)
        for rest in ("", "/1"):
            with pytest.raises(OtherError, match=r"is a Sentinel.* use redis\+sentinel://"):
                await connect(sentinel.url + rest, "name")
        for url, problem in [
            (url_of(sentinel, rest="x"), "no primary of this name"),
            (url_of(server), "not a Sentinel"),
        ]:
            for error in await by_each_client(url, "PING"):
                assert isinstance(error, exceptions.ConnectionError) and problem in str(error)

        config = GatewayConfig(redis=url_of(sentinel, server))
        findings = [one.text for one in await asyncio.to_thread(list, examine_store(config)) if one.what == "sentinel"]
        assert findings == [
            f"{HOST}:{sentinel.port} names the primary {HOST}:{server.port}",
            f"{HOST}:{server.port}: it is not a Sentinel",
        ]

        await sentinel.client.execute_command("ACL", "SETUSER", "default", "off")
        login = "?sentinel_username=watcher&sentinel_password="
        url = url_of(sentinel, login="app:p@ss/1@", rest=f"/3{login}s3cr%26t")
        assert await by_each_client(url, "GET", "k") == [b"three"] * 3
        for rest in ("", f"{login}s3cr"):
            for error in await by_each_client(url_of(sentinel, rest=rest), "PING"):
                assert "sentinel_password=" in str(error) and "s3cr" not in str(error)


@pytest.mark.release
async def test_bad_sentinels_neither_block_nor_mislead(tmp_path: Path) -> None:
    """A dead, a frozen and a stale Sentinel come first. The stale one names a server that still is a primary."""
    old, new = (Server(tmp_path / name, []) for name in ("old", "new"))
    dead, frozen, stale = (sentinel_of(tmp_path / name, old) for name in ("dead", "frozen", "stale"))
    current = sentinel_of(tmp_path / "current", new, epoch=1)
    url = url_of(dead, frozen, stale, current)
    async with running(old, new, frozen, stale, current):
        frozen.freeze()
        await new.client.set("k", "new")
        await until(lambda: all(watch_at(url)._choice.reports[2:]))  # without a majority, a late report is missed
        assert await by_each_client(url, "GET", "k") == [b"new"] * 3
        await current.kill()
        assert await by_each_client(url, "GET", "k") == [b"new"] * 3
        await stale.kill()
        assert await by_each_client(url, "GET", "k") == [b"new"] * 3

        await new.client.execute_command("REPLICAOF", HOST, old.port)
        for error in await by_each_client(url, "GET", "k"):
            assert isinstance(error, exceptions.ConnectionError) and "not a primary" in str(error)


@pytest.mark.slow
async def test_a_frozen_primary_is_left(tmp_path: Path) -> None:
    """Blocked commands and subscriptions end, idle connections move, and the thawed primary gets nothing."""
    async with replicated(tmp_path, sentinels=1, down_after_ms=600_000) as group:
        url = group.sentinel_url
        async with client_of(url) as own, open_redis(url) as library, library.pubsub() as listener:
            await listener.subscribe("news")
            await listener.get_message(timeout=None)
            await asyncio.gather(own.connect(), library.ping())
            blocked = asyncio.gather(
                by_each_client(url, "BLPOP", "empty", "0"), listener.get_message(timeout=None), return_exceptions=True
            )
            await has_blocked(group.primary, 3)
            watchers = [one for one in await group.sentinels[0].client.client_list() if "replicas" in one["cmd"]]
            assert len(watchers) == 1

            group.primary.freeze()
            old, promoted_s = await group.force_failover(), time.monotonic()
            errors, news = await asyncio.wait_for(blocked, PATIENCE_S)
            print(f"left {time.monotonic() - promoted_s:.2f} s after the promotion")
            assert all(isinstance(error, exceptions.ConnectionError) for error in [*errors, news])

            old.thaw()
            assert [await own.call(("INCR", "n")), await library.incr("n")] == [1, 2]
            assert await group.primary.client.get("n") == b"2"


@pytest.mark.slow
async def test_an_address_that_leads_to_the_new_primary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without Sentinels, connections to a frozen primary end once its address leads to another one."""
    monkeypatch.setattr("rmb_peer.store.watch.SILENT_S", 1.0)
    async with replicated(tmp_path) as group, client_of(group.url) as first:
        await server_when_ready(first)
        async with client_of(group.url, answer_s_max=2 * PATIENCE_S) as own, open_redis(group.url) as library:
            calls = own.call(("BLPOP", "empty", 0)), library.blpop("empty")
            blocked = asyncio.gather(*calls, return_exceptions=True)
            await has_blocked(group.primary, 2)
            await until(lambda: watch_at(group.url)._run_id)
            group.primary.freeze()
            await group.promote()
            promoted_s = time.monotonic()
            errors = await asyncio.wait_for(blocked, PATIENCE_S)
            print(f"left {time.monotonic() - promoted_s:.2f} s after the promotion")
            assert all(isinstance(error, exceptions.ConnectionError) for error in errors)
            assert [await own.call(("INCR", "n")), await library.incr("n")] == [1, 2]


@pytest.mark.slow
async def test_an_address_is_watched_although_the_first_poll_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    check, polled = AddressWatch._check, set()

    def closed_at_first(watch: AddressWatch, connection: Any) -> None:
        if watch not in polled:
            polled.add(watch)
            connection.send_command("QUIT")
            connection.read_response()
        check(watch, connection)

    monkeypatch.setattr(AddressWatch, "_check", closed_at_first)
    monkeypatch.setattr("rmb_peer.store.watch.POLL_S", 0.02)
    monkeypatch.setattr("rmb_peer.store.watch.ALONE_POLL_S", 600.0)
    async with replicated(tmp_path) as group:
        note_replicas(split_primary(group.url)[1])
        async with client_of(group.url) as client:
            await client.connect()
            run_id = await until(lambda: watch_at(group.url)._run_id)
            assert run_id == (await group.primary.client.info("server"))["run_id"]


@pytest.mark.slow
async def test_a_relay_that_starts_during_a_failover_waits(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It still exits for a plain URL, and for configuration errors, which a failover cannot fix."""

    async def check(url: str) -> None:
        await RedisSetup(RelayConfig(redis_url=url)).check(url)

    monkeypatch.setattr("relay.store.client.CONNECT_S_MAX", 60.0)
    server = Server(tmp_path / "server", [])
    sentinel = sentinel_of(tmp_path / "sentinel", server)
    async with running(sentinel), asyncio.timeout(PATIENCE_S):
        starting = asyncio.create_task(check(url_of(sentinel)))
        await until(lambda: starting.done() or "Redis has no primary, waiting for a failover" in caplog.text)
        assert not starting.done()
        with pytest.raises(StartFailed, match="connecting to"):
            await check(server.url)
        async with running(server):
            await starting
            with pytest.raises(StartFailed, match="no primary of this name"):
                await check(url_of(sentinel, rest="x"))
            with pytest.raises(StartFailed, match="rejects the user name or password"):
                await check(url_of(sentinel, login="app:wrong@"))


async def test_a_proxy_that_hides_cluster_mode(tmp_path: Path) -> None:
    """A gateway rejects a cluster even if HELLO and INFO do not reveal it."""
    server = Server(tmp_path / "server", ["cluster-enabled yes", f"cluster-port {server_port()}"])

    async with running(server), HidingProxy(server.port) as proxy:
        await server.client.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        with pytest.raises(OtherError, match="cluster mode"):
            await connect(f"redis://{HOST}:{proxy.port}")


@pytest.mark.release
async def test_tls(tmp_path: Path) -> None:
    """Certificates are verified, and TLS connections are cut too. Proxies provide TLS, which this Valkey lacks."""
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(*issue(1).write(tmp_path))
    (authority := tmp_path / "ca.pem").write_bytes(authority_pem())
    server = Server(tmp_path / "server", [])
    async with running(server), TcpProxy(server.port, tls=tls) as to_server:
        sentinel = Sentinel(tmp_path / "sentinel", [f"sentinel monitor {NAME} {HOST} {to_server.port} 9"])
        async with running(sentinel), TcpProxy(sentinel.port, tls=tls) as to_sentinel:
            url = f"rediss+sentinel://localhost:{to_sentinel.port}/{NAME}"
            assert all("certificate" in str(error) for error in await by_each_client(url, "PING"))
            blocked = asyncio.create_task(by_each_client(f"{url}?ssl_ca_certs={authority}", "BLPOP", "empty", "0"))
            await has_blocked(server, 3)
            await sentinel.kill()
            successor = sentinel_of(tmp_path / "successor", server, epoch=1)
            async with running(successor):
                to_sentinel.target = successor.port
                errors = await asyncio.wait_for(blocked, PATIENCE_S)
            assert all(isinstance(error, exceptions.ConnectionError) for error in errors)


@pytest.mark.slow
async def test_ipv6(tmp_path: Path) -> None:
    """A Sentinel and a primary with IPv6 addresses."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("no IPv6 loopback")
    bind = f"bind {HOST} ::1"
    server = Server(tmp_path / "server", [bind])
    sentinel = Sentinel(tmp_path / "sentinel", [bind, f"sentinel monitor {NAME} ::1 {server.port} 9"])
    async with running(server, sentinel):
        assert await by_each_client(f"redis+sentinel://[::1]:{sentinel.port}/{NAME}", "ECHO", "x") == [b"x"] * 3
