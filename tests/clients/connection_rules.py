"""The rules of docs/reference/redis-connections.md, in its order."""

import asyncio
import os
import shlex
import sys
import time
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from rmb_peer.queues import keys
from rmb_peer.queues.keys import OWED_PREFIX
from tests.clients.calling import failure
from tests.clients.own_redis import HostName, dead_host, give_job, own_redis, succeeded
from tests.support.ports import CLOSED, server_port
from tests.support.replicated import HOST, NAME, Sentinel
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import until
from tests.workers.site import kill


@asynccontextmanager
async def _worker_whose_replica_is_cut_off(bench):
    async with own_redis(bench, replicas=1) as servers:
        redis = servers.primary.client
        worker = await bench.start_worker(f"{servers.url}?replicas=1")
        await give_job(redis, "ready")
        await until(lambda: succeeded(redis))
        await servers.synced()
        servers.hold()
        yield servers, worker
        await kill(worker)


async def worker_starts_no_job_whose_lease_the_replicas_lack(bench):
    async with _worker_whose_replica_is_cut_off(bench) as (servers, worker):
        redis = servers.primary.client
        await give_job(redis, "unconfirmed")
        await worker.until("only 0 of 1")
        assert not bench.runs("unconfirmed")
        servers.release()
        await until(lambda: succeeded(redis), equals=["ready", "unconfirmed"])


async def message_that_expires_while_the_replicas_lack_its_lease_counts_as_not_started(bench):
    life_s = 3
    async with _worker_whose_replica_is_cut_off(bench) as (servers, worker):
        redis = servers.primary.client
        await redis.set(keys.EXPIRY_CLOCK, 0)
        await redis.hset(f"{OWED_PREFIX}7 expiring", "request", "")
        await give_job(redis, "expiring", life_s, one_way=True)
        expired_s = time.time() + life_s + 1
        await worker.until("only 0 of 1")
        await until(lambda: time.time() > expired_s)
        await redis.client_kill_filter(_type="normal")  # or the replica could confirm a take from before the expiry
        servers.release()
        await until(lambda: redis.llen(keys.OVERDUE), equals=1)
        assert not bench.runs("expiring")
        assert not await redis.keys(keys.TRIES_PREFIX + "*")


async def stop_gives_back_a_request_whose_lease_the_replicas_lack(bench):
    if bench.language.name == "python":
        pytest.skip("a known limit: the SDK sends no command while replicas are missing")
    async with _worker_whose_replica_is_cut_off(bench) as (servers, worker):
        redis = servers.primary.client
        await give_job(redis, "returned")
        await worker.until("only 0 of 1")
        worker.process.terminate()
        await worker.end()
        assert await redis.llen("msgbus.work") == 1
        assert not bench.runs("returned")


async def responses_survive_the_failover_of_a_primary_that_is_cut_off(bench):
    names = [f"cut{number}" for number in range(3)]
    release = bench.new_path()
    async with own_redis(bench, replicas=2) as servers:
        for name in names:
            await give_job(servers.primary.client, name, until=release)
        worker = await bench.start_worker(f"{servers.url}?replicas=1", CONCURRENCY="1")
        await until(lambda: bench.runs("cut"))
        await servers.synced()
        servers.hold()
        release.touch()
        await worker.until("only 0 of 1")
        await servers.promote()
        await until(lambda: succeeded(servers.primary.client), equals=names)
        await until(lambda: bench.runs("cut"), equals=names)
        await kill(worker)


async def worker_without_the_parameter_waits_for_no_replica(bench):
    bench.porto.line.repair()
    await bench.replace_worker(bench.porto.url)
    assert await bench.work("retry", 0) == {"result": 2}
    sent = b"".join(bench.porto.line.sent.values())
    assert b"\r\nevalsha\r\n" in sent
    assert b"\r\nwait\r\n" not in sent
    await bench.stop_worker()


async def call_waits_while_a_new_primary_has_no_replica(bench):
    async with own_redis(bench) as servers:
        redis = servers.primary.client
        trigger = bench.new_path()

        async def has_rejected():
            return (await redis.info("commandstats")).get("cmdstat_lpush")

        await redis.config_set("min-replicas-to-write", 1)
        await bench.open(servers.url)
        bench.begin("call", json=1, cancel_when=str(trigger))
        await until(has_rejected)
        await redis.config_set("min-replicas-to-write", 0)
        await until(lambda: redis.llen(keys.LOCAL_REQUESTS), equals=1)
        trigger.touch()
        assert failure(await bench.outcome())[0] == 499
        await bench.close()


@asynccontextmanager
async def _sentinel(bench, port, epoch, *more):
    """A Sentinel that knows no other one, and names this port."""
    settings = [f"monitor {NAME} {HOST} {port} 2", f"config-epoch {NAME} {epoch}"]
    sentinel = Sentinel(bench.new_path(), [*(f"sentinel {line}" for line in settings), *more])
    await sentinel.start()
    try:
        yield sentinel.port
    finally:
        await sentinel.client.aclose()
        await sentinel.kill()


def _sentinel_url(site, *ports):
    login = site.url.removeprefix("redis").rpartition("@")[0]
    return f"redis+sentinel{login}@{','.join(f'{HOST}:{port}' for port in ports)}/{NAME}"


async def outdated_or_dead_sentinel_neither_decides_nor_delays(bench):
    """A wait for the dead one would take 2 s, so no attempt could succeed."""

    async def sends_within_a_second():
        await bench.open(_sentinel_url(bench.lisbon, dead, outdated, current))
        return "uid" in await bench.ask("send", site="faro", json=1, keep=5, timeout=1)

    async with _sentinel(bench, CLOSED, 1) as outdated, _sentinel(bench, bench.lisbon.line.port, 2) as current:
        with dead_host(HOST) as dead:
            await until(sends_within_a_second)


async def majority_decides_among_equal_epochs_and_its_choice_outlasts_the_sentinels(bench):
    line = bench.lisbon.line
    narrow = ["user default on nopass +@all -sentinel|master"] * (bench.language.name != "python")
    async with (
        _sentinel(bench, CLOSED, 0) as wrong,
        _sentinel(bench, line.port, 0) as second,
        _sentinel(bench, line.port, 0, *narrow) as third,
    ):
        await bench.open(_sentinel_url(bench.lisbon, wrong, second, third))
        await bench.round_trip()
    line.cut()
    await _let_idle()
    await bench.round_trip()


async def _let_idle():
    """Within a second of its last use, a client pushes without checking its connection."""
    idle_s = time.monotonic() + 1.1
    await until(lambda: time.monotonic() > idle_s)


async def every_address_of_a_name_is_tried(bench):
    """The first address is silent, and the second refuses connections. This Redis also lacks INFO."""
    name = HostName(bench, "127.0.0.4", "127.0.0.5", "127.0.0.6")
    async with (
        own_redis(bench, settings=['rename-command INFO ""']) as servers,
        TcpProxy(servers.primary.port, server_port(), host="127.0.0.6") as front,
    ):
        with dead_host("127.0.0.4", front.port):
            await give_job(servers.primary.client, "third")
            worker = await bench.start_worker(f"redis://redis.test:{front.port}", prefix=name.prefix)
            await until(lambda: bench.runs("third"))
            await kill(worker)


async def long_job_survives_a_failover_that_moves_the_name(bench):
    """The lease is shorter than the 30 s for which a JVM keeps the old address."""
    name = HostName(bench, "127.0.0.4")
    port, release = server_port(), bench.new_path()
    async with (
        own_redis(bench, replicas=1, settings=["user shop on >word ~* +@all"]) as servers,
        TcpProxy(servers.nodes[0].port, port, host="127.0.0.4"),
        TcpProxy(servers.nodes[1].port, port, host="127.0.0.5"),
    ):
        old, new = (node.client for node in servers.nodes)
        words = (sys.executable, "-m", "rmb_peer", "--redis", f"redis://redis.test:{port}")
        gateway = await bench.start(f"cd {bench.faro.home} && exec {name.prefix} {shlex.join(words)}")
        await gateway.until("now connected")
        await give_job(old, "moved", until=release)
        worker = await bench.start_worker(f"redis://shop:word@redis.test:{port}", 15, name.prefix)
        await until(lambda: bench.runs("moved"))
        [lease] = await old.keys("rmb:lease:*")
        await servers.synced()
        name.lead_to("127.0.0.5")
        await servers.promote()

        async def has_followed():
            assert await new.exists(lease), "the lease has ended"
            return any(client["user"] == "shop" for client in await new.client_list())

        await until(has_followed)
        release.touch()
        await until(lambda: new.exists(lease, "msgbus.work"), equals=0)
        assert bench.runs("moved") == ["moved"]
        await asyncio.gather(kill(worker), kill(gateway))


async def renewal_survives_a_connection_that_was_closed(bench):
    trigger = bench.new_path()
    async with own_redis(bench) as servers:
        redis = servers.primary.client
        await give_job(redis, "renewed", until=bench.new_path(), renew_when=trigger)
        worker = await bench.start_worker(servers.url, 9)
        await until(lambda: bench.runs("renewed"))
        [heartbeat] = await redis.keys("rmb:alive:*")
        await _let_idle()
        await redis.client_kill_filter(_type="normal", skipme=True)
        await redis.delete(heartbeat)
        trigger.touch()
        await until(lambda: redis.exists(heartbeat))
        await kill(worker)


async def idle_connections_send_keepalive_probes(bench):
    table = Path("/proc/net/tcp")
    if bench.language.name == "php" or not table.exists():
        pytest.skip("phpredis cannot set the times of keepalive, and only Linux shows them")
    await bench.round_trip()

    def are_probes_due_soon():
        rows = [line.split() for file in table.parent.glob("tcp*") for line in file.read_text().splitlines()]
        timers = [row[5] for row in rows if row[2].endswith(f":{bench.lisbon.line.port:04X}") and row[3] == "01"]
        return timers and all(one[:2] == "02" and int(one[3:], 16) <= 4 * os.sysconf("SC_CLK_TCK") for one in timers)

    await until(are_probes_due_soon)


async def call_survives_connections_that_fell_silent_while_idle(bench):
    line = bench.lisbon.line
    await bench.open(bench.lisbon.url)
    await bench.round_trip()
    await _let_idle()
    line.silent.update(line.sent)
    bench.begin("call", json="ping", timeout=30)
    await bench.expect_ping()
