"""A confirmed write is on the replica that gets promoted: real servers, Sentinels and a cluster."""

import asyncio
import itertools
from contextlib import AsyncExitStack, suppress

import pytest
from redis import exceptions

from rmb_peer.commands.diagnostics.store import examine_store
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.store import replicas
from rmb_peer.store.library import open_redis, open_synchronous_redis
from rmb_peer.store.promotion import LAG_S, RETRY_S, RETRY_WAIT_S, Pace, Replicas
from rmb_peer.store.replicas import TooFewReplicas, replica_problem
from rmb_peer.store.server import ask_server
from tests.store.test_client import client_of
from tests.support.cluster import cluster
from tests.support.replicated import NAME, replicated
from tests.support.waiting import until

NEVER_MS = 600_000


async def writers(stack, url):
    """Return a function for each kind of client, which returns once a new member of the set `all` is confirmed."""
    own, library = await stack.enter_async_context(client_of(url)), await stack.enter_async_context(open_redis(url))
    blocking = stack.enter_context(open_synchronous_redis(url, answer_s_max=60))

    def write_blocking(member):
        blocking.sadd("all", member)
        if problem := replica_problem(blocking, 1):
            raise TooFewReplicas(problem)

    return [
        lambda member: own.call(("SADD", "all", member)),
        lambda member: library.sadd("all", member),
        lambda member: asyncio.to_thread(write_blocking, member),
    ]


async def warnings_of(url):
    found = await asyncio.to_thread(lambda: list(examine_store(GatewayConfig(redis=url))))
    return [str(finding) for finding in found if finding.what == "replicas" and finding.result != "ok"]


async def has_seen(sentinel, *priorities):
    listed = await sentinel.client.sentinel_slaves(NAME)
    return sorted(one["slave-priority"] for one in listed if one["runid"]) == list(priorities)


@pytest.mark.release
async def test_a_planned_failover_loses_nothing_and_one_replica_is_enough(tmp_path):
    async with replicated(tmp_path, 2, 3, down_after_ms=NEVER_MS) as group, AsyncExitStack() as stack:
        url, numbers = f"{group.sentinel_url}?replicas=1", itertools.count()
        confirmed = {write: [] for write in await writers(stack, url)}

        async def keep_writing(write):
            for number in numbers:
                with suppress(exceptions.RedisError):
                    await write(number)
                    confirmed[write].append(b"%d" % number)
                await asyncio.sleep(0.01)

        async def all_go_on():
            before = {write: len(done) for write, done in confirmed.items()}
            await until(lambda: all(len(done) > before[write] + 5 for write, done in confirmed.items()))

        assert not await warnings_of(url)
        stack.push_async_callback(end_tasks, [asyncio.create_task(keep_writing(write)) for write in confirmed])
        await all_go_on()
        group.sentinels.reverse()  # the last one in the URL starts the failover
        old = await group.force_failover()
        await until(lambda: has_left(old))
        await old.kill()  # now one of the two replicas is down
        await all_go_on()
        accepted = set(itertools.chain(*confirmed.values()))
        assert not accepted - await group.primary.client.smembers("all")


@pytest.mark.ci_rows("1--False")
@pytest.mark.slow
@pytest.mark.parametrize(("count", "query", "waits"), [(2, "", True), (2, "?replicas=0", False), (1, "", False)])
async def test_by_default_a_write_waits_if_the_sentinels_know_two_replicas(tmp_path, monkeypatch, count, query, waits):
    async with replicated(tmp_path, count, 1, down_after_ms=NEVER_MS) as group, AsyncExitStack() as stack:
        url = group.sentinel_url + query
        clients = (await writers(stack, url))[:2]
        await asyncio.gather(*(write(1) for write in clients))
        assert bool(await warnings_of(url)) is not waits
        group.hold()
        monkeypatch.setattr(replicas, "CONFIRM_S", 0.3)
        results = await asyncio.gather(*(write(2) for write in clients), return_exceptions=True)
        assert [type(one) for one in results] == [TooFewReplicas if waits else int] * 2


async def has_left(old):
    return not (await old.client.info("replication"))["connected_slaves"]


@pytest.mark.release
async def test_a_replica_with_priority_0_does_not_confirm_alone(tmp_path, monkeypatch, caplog):
    async with replicated(tmp_path, 2, 1, down_after_ms=NEVER_MS) as group, AsyncExitStack() as stack:
        (heir, backup), (sentinel,) = group.replicas, group.sentinels
        await backup.client.config_set("replica-priority", 0)
        await sentinel.client.execute_command("SENTINEL", "DEBUG", "info-period", 100)
        await until(lambda: has_seen(sentinel, 0, 100))
        await sentinel.client.execute_command(
            "ACL SETUSER few on >secret +sentinel|master +sentinel|get-master-addr-by-name"
        )
        url = f"{group.sentinel_url}?replicas=1"
        limited = f"{url}&sentinel_username=few&sentinel_password=secret"
        async with open_redis(limited) as redis:
            await ask_server(redis)
        assert "allow +sentinel|replicas" in caplog.text
        assert "allow +sentinel|replicas" in (await warnings_of(limited))[0]

        clients = await writers(stack, url)
        await asyncio.gather(*(write(1) for write in clients))
        heir.freeze()
        monkeypatch.setattr(replicas, "CONFIRM_S", 0.3)
        for error in await asyncio.gather(*(write(2) for write in clients), return_exceptions=True):
            assert isinstance(error, TooFewReplicas) and "1 cannot be promoted" in str(error)


@pytest.mark.release
async def test_nor_does_a_replica_of_a_shard_that_never_fails_over(tmp_path, monkeypatch):
    async with cluster(tmp_path, shards=1, replicas=2) as ((primary, heir, backup), _):
        await backup.client.config_set("cluster-replica-no-failover", "yes")
        async with client_of(primary.url) as plain:

            async def is_known():
                shard = Replicas.of_shard(await plain.call(("CLUSTER", "NODES")))
                _, confirmed = await plain.call_many([("SET", "key", 1), ("WAIT", 2, 200)])
                return (shard.known, shard.backups, confirmed) == (2, 1, 2)

            await until(is_known)
        monkeypatch.setattr(replicas, "CONFIRM_S", 0.3)
        async with AsyncExitStack() as stack:
            own, library, _ = await writers(stack, f"{primary.url}?replicas=1")
            with heir.frozen(), open_synchronous_redis(primary.url, answer_s_max=60) as blocking:
                check = asyncio.to_thread(replica_problem, blocking, 1)
                for error in await asyncio.gather(own(1), library(1), check, return_exceptions=True):
                    assert "1 cannot be promoted" in str(error)


def listed(priority=100, flags=b"slave", runid=b"id"):
    return {b"flags": flags, b"slave-priority": b"%d" % priority, b"runid": runid}


@pytest.mark.parametrize(
    ("members", "required", "needed"),
    [
        ([listed(), listed(0)], 2, 2),
        ([listed(), listed(0), listed(0)], 1, 3),
        ([listed(), listed(0, b"s_down,slave")], 1, 1),
        ([listed(flags=b"s_down,slave"), listed(0)], 1, 2),
        ([listed(flags=b"s_down,slave", runid=b""), listed(0)], 1, 1),  # a former primary that has not returned
    ],
)
def test_how_many_must_confirm(members, required, needed):
    assert Replicas.of_sentinel(len(members), members).needed(required) == needed


@pytest.mark.parametrize(
    ("priorities", "connected", "unlisted", "risk"),
    [
        ([0], 1, 0, "no replica that can be promoted"),
        ([100, 100], 2, 1, "the URL omits 1"),
        ([100], 2, 0, "reach only 1"),
        ([100, 10], 2, 0, "priorities differ"),
        ([100] * 3, 3, 0, "less than half"),
    ],
)
def test_each_risk_has_a_warning(priorities, connected, unlisted, risk):
    seen = Replicas.of_sentinel(len(priorities), list(map(listed, priorities)))
    (warning,) = seen.warnings(connected, 1, unlisted)
    assert risk in warning


def test_a_slow_replica_delays_few_writes_and_is_waited_for_again():
    pace = Pace()
    assert pace.plan(2, 100) == (2, LAG_S) and pace.note(2, 2, 1, 100)
    assert pace.plan(2, 100) == (1, LAG_S)
    later_s = 100 + RETRY_S
    assert pace.plan(2, later_s) == (2, RETRY_WAIT_S) and pace.plan(2, later_s) == (1, LAG_S)
    assert not pace.note(2, 2, 2, later_s) and not pace.note(2, 1, 1, later_s)
    assert pace.plan(2, later_s) == (2, LAG_S)
