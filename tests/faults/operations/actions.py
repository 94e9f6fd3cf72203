"""What operators do, and what runs out. An action returns when it has put everything back.

One that waits in vain for its own effect raises `TimeoutError`, so that it cannot pass without having happened.
"""

import asyncio
import os
import resource
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from random import Random

from redis.exceptions import ResponseError

from tests.faults.network import SITES
from tests.faults.operations.checker import DURABLE_REQUEST, ONE_WAY, REQUEST, STUCK_S
from tests.faults.operations.programs import AUDIT
from tests.faults.operations.world import DOWN_AFTER_MS, GAP_S, MESSAGE_BYTES_MAX, World
from tests.faults.programs_side import LEASED, until_done
from tests.support.replicated import NAME, Node, Replicated
from tests.support.waiting import PATIENCE_S

ALL_KINDS = (REQUEST, DURABLE_REQUEST, ONE_WAY)
FREE_BYTES, FILLER_BYTES = 4 * 2**20, 20_000
FILLERS = 2 * FREE_BYTES // FILLER_BYTES
LIST_ENTRIES = 2000
"""A service's list takes this many durable messages from one sender."""


async def _until(what: str, condition: Callable[[], object], timeout_s: float = 2 * PATIENCE_S) -> None:
    """Poll slowly: the campaign shares the machine."""
    end_s = asyncio.get_running_loop().time() + timeout_s
    while not (await value if isinstance(value := condition(), Awaitable) else value):
        if asyncio.get_running_loop().time() > end_s:
            raise TimeoutError(f"waited {timeout_s:.0f} s until {what}")
        await asyncio.sleep(0.25)


def _two_sites(chance: Random) -> list[str]:
    return chance.sample(list(SITES), 2)


async def _until_status_was_checked(world: World) -> None:
    """Keep an obstacle in place until the checker can judge `status`."""
    statuses, since_s = world.record.history.statuses, world.now() + STUCK_S
    await _until("a message is stuck", lambda: len(statuses) > 1 and statuses[-2].began_s > since_s)


async def _until_sentinels_know(group: Replicated, backup: Node | None = None) -> None:
    """Wait until each Sentinel sees two connected replicas, of which only `backup` has priority 0."""

    async def know() -> bool:
        primary = group.primary.proxy.port
        wanted = {(node.proxy.port, "slave", "ok", primary, node is not backup) for node in group.replicas}
        for sentinel in group.sentinels:
            seen = {
                (one["port"], one["flags"], one["master-link-status"], one["master-port"], one["slave-priority"] > 0)
                for one in await sentinel.client.sentinel_slaves(NAME)
            }
            if seen != wanted or (await sentinel.client.sentinel_master(NAME))["flags"] != "master":
                return False
        return True

    await _until("the Sentinels know both replicas", know)


@asynccontextmanager
async def _busy(world: World) -> AsyncIterator[None]:
    """Send more, so that a window of a fraction of a second holds some messages."""
    world.gap_s = 0.15
    try:
        await asyncio.sleep(1)
        yield
    finally:
        world.gap_s = GAP_S


@asynccontextmanager
async def _lagging(replica: Node, primary: Node) -> AsyncIterator[None]:
    """Pause a replica and fill its connection, so that further writes stay in the primary's memory."""
    process = (await replica.client.info("server"))["process_id"]
    os.kill(process, signal.SIGSTOP)
    try:
        while max((int(one["omem"]) for one in await primary.client.client_list("replica")), default=0) < 2**21:
            await primary.client.pipeline(transaction=False).publish("faults", bytes(2**19)).wait(1, 0).execute()
        yield
    finally:
        os.kill(process, signal.SIGCONT)


async def _planned_failover(world: World, group: Replicated) -> None:
    await _until_sentinels_know(group)
    old = group.primary

    async def has_begun() -> bool:
        with suppress(ResponseError):  # no replica has reported recently enough
            return bool(await group.sentinels[0].client.execute_command("SENTINEL", "FAILOVER", NAME))
        return False

    async with _busy(world):
        while group.primary is old:
            await _until("the failover begins", has_begun)
            with suppress(TimeoutError):  # on a busy host, the Sentinel may abort it
                await _until("a replica is promoted", lambda: group.primary is not old, 30)
        await asyncio.sleep(2)
    await _until_sentinels_know(group)


async def failover(places: str, world: World, chance: Random) -> None:
    """`SENTINEL FAILOVER`, as before a reboot. No server fails."""
    world.note(f"at Redis {(name := chance.choice(places))}")
    await _planned_failover(world, world.groups[name])


async def priority_0(places: str, world: World, chance: Random) -> None:
    """One replica cannot be promoted. The other one lags, and then the primary dies."""
    world.note(f"at Redis {(name := chance.choice(places))}")
    group = world.groups[name]
    old, (backup, heir) = group.primary, chance.sample(group.replicas, 2)
    await backup.client.config_set("replica-priority", 0)
    await _until_sentinels_know(group, backup)
    await asyncio.sleep(3)  # the programs ask the Sentinels once a second
    await world.expect_traffic()
    async with _busy(world), _lagging(heir, old):
        await asyncio.sleep(chance.uniform(1.5, 3))
        await old.kill()
    await _until("the heir is promoted", lambda: group.primary is heir)
    await group.rejoin(old)
    await backup.client.config_set("replica-priority", 100)
    await backup.client.config_rewrite()
    await _until_sentinels_know(group)


async def restart_gateways(world: World, chance: Random) -> None:
    for site in _two_sites(chance):
        await world.pairs[site].restart_each()


async def restart_relays(world: World, chance: Random) -> None:
    for relay in chance.sample(world.relays, 2):
        await world.balancer.restart(relay)
        await world.expect_traffic()


async def restart_redis(world: World, chance: Random) -> None:
    """The replicas one by one, and the primary after a planned failover. Each comes back empty."""
    world.note(f"at Redis {(name := chance.choice('ABR'))}")
    group = world.groups[name]
    for node in (*group.replicas, group.primary):
        if node is group.primary:
            await _planned_failover(world, group)
        await node.kill()
        await world.expect_traffic()
        await group.rejoin(node)
        await _until_sentinels_know(group)


@asynccontextmanager
async def _setting(group: Replicated, name: str, value: object) -> AsyncIterator[None]:
    before = (await group.primary.client.config_get(name))[name]
    for node in group.nodes:
        await node.client.config_set(name, value)
    yield
    for node in group.nodes:
        await node.client.config_set(name, before)


@asynccontextmanager
async def _little_memory(world: World, name: str) -> AsyncIterator[Callable[[], Awaitable[None]]]:
    """Yield a function that waits until Redis is full. The limit stays until every message has its outcome."""
    group = world.groups[name]
    client = group.primary.client

    async def rejections() -> int:
        return (await client.info("errorstats")).get("errorstat_OOM", {}).get("count", 0)

    async def is_full() -> bool:
        return await rejections() > before

    before = await rejections()
    async with _setting(group, "maxmemory", (await client.info("memory"))["used_memory"] + FREE_BYTES):
        yield partial(_until, f"Redis {name} is full", is_full)
        world.note("it has to drain")
        await world.expect_all()
        if not world.gave_up:
            await world.expect_traffic()


async def full_sender(world: World, chance: Random) -> None:
    """Programs push until Redis rejects it, while their gateways are down."""
    site, _ = _two_sites(chance)
    programs = world.programs[site]
    world.allow_failures(*ALL_KINDS)
    async with _little_memory(world, site), world.down(world.gateways[site]):
        for _ in range(FILLERS):
            if not programs.is_full:
                programs.send(chance.choice(ALL_KINDS), size_bytes=FILLER_BYTES)
                await _until("Redis responds", lambda: programs.unsent < 20 or programs.is_full)
        await _until(f"Redis {site} is full", lambda: programs.is_full)
    await world.pairs[site].restart_each()  # their default quotas followed the limit


async def full_receiver(world: World, chance: Random) -> None:
    """Messages for a stopped worker with leases fill its Redis. Then the worker starts."""
    sender, receiver = _two_sites(chance)
    world.allow_failures(REQUEST)
    async with _little_memory(world, receiver) as until_full, world.sdk_programs[receiver].down():
        for _ in range(FILLERS):
            world.programs[sender].send(chance.choice((DURABLE_REQUEST, ONE_WAY)), LEASED, size_bytes=FILLER_BYTES)
        await until_full()
        await asyncio.sleep(chance.uniform(1, 8))


async def full_relay(world: World, chance: Random) -> None:
    """Requests for a site that is offline fill the relay's Redis. Then the site returns."""
    sender, receiver = _two_sites(chance)
    world.allow_failures(REQUEST)
    async with _little_memory(world, "R") as until_full, world.down(world.gateways[receiver]):
        for _ in range(FILLERS):
            world.programs[sender].send(REQUEST, size_bytes=FILLER_BYTES)
        await until_full()
        await asyncio.sleep(chance.uniform(1, 8))


async def full_disk(world: World, chance: Random) -> None:
    """A primary cannot extend its append-only file. Its Sentinels do not replace it."""
    world.note(f"at Redis {(name := chance.choice('ABR'))}")
    group = world.groups[name]
    client = group.primary.client

    async def persistence_has(**wanted: object) -> bool:
        return wanted.items() <= (await client.info("persistence")).items()

    async def down_after(time_ms: int) -> None:
        for sentinel in group.sentinels:
            await sentinel.client.sentinel_set(NAME, "down-after-milliseconds", time_ms)

    world.allow_failures(REQUEST)
    await down_after(3_600_000)
    await client.config_set("appendonly", "yes")
    await _until("the file is written", partial(persistence_has, aof_rewrite_in_progress=0, aof_rewrite_scheduled=0))
    process = (await client.info("server"))["process_id"]
    limits = resource.prlimit(process, resource.RLIMIT_FSIZE)
    resource.prlimit(process, resource.RLIMIT_FSIZE, (0, limits[1]))
    await _until("a write fails", partial(persistence_has, aof_last_write_status="err"))
    await (asyncio.sleep(STUCK_S / 2) if name == "R" else _until_status_was_checked(world))
    resource.prlimit(process, resource.RLIMIT_FSIZE, limits)
    await until_done(client.ping)
    await world.expect_all()
    await client.config_set("appendonly", "no")
    await down_after(DOWN_AFTER_MS)


async def stopped_service(world: World, chance: Random) -> None:
    """Its list fills up. Other ordering keys, plain requests and responses must pass."""
    sender, receiver = _two_sites(chance)
    here, there = world.programs[sender], world.programs[receiver]
    blocked = chance.choice(("", "audit"))
    world.note(f"at {receiver}, with the ordering key {blocked!r}")
    there.commands.remove(AUDIT)
    for _ in range(LIST_ENTRIES + 100):
        here.send(ONE_WAY, AUDIT, ordering_key=blocked)

    async def is_full() -> bool:
        return await world.groups[receiver].primary.client.llen(f"msgbus.{AUDIT}") >= LIST_ENTRIES

    await _until("the list is full", is_full)
    others = [here.send(kind, ordering_key=key) for kind in ALL_KINDS[1:] for key in {"", "other"} - {blocked}]
    await asyncio.gather(
        world.expect([*others, here.send(REQUEST), *there.send_each_kind()]), _until_status_was_checked(world)
    )
    there.commands.add(AUDIT)


async def _send_oversized(world: World, chance: Random, size_bytes: int) -> None:
    kinds = chance.sample(ALL_KINDS, len(ALL_KINDS))
    large = [world.programs["A"].send(kind, size_bytes=size_bytes, may_fail=True) for kind in kinds]
    await world.expect([*large, *world.programs["A"].send_each_kind()])


async def oversized_for_gateway(world: World, chance: Random) -> None:
    """Messages above the receiver's `--message-bytes-max` must fail, and let later ones pass."""
    await _send_oversized(world, chance, MESSAGE_BYTES_MAX + chance.randrange(1, 2**20))


async def oversized_for_redis(world: World, chance: Random) -> None:
    """The same above the `proto-max-bulk-len` of the receiver's Redis."""
    async with _setting(world.groups["B"], "proto-max-bulk-len", 2**20):
        await _send_oversized(world, chance, 2**20 + chance.randrange(1, 2**19))


async def backlog_expires(world: World, chance: Random) -> None:
    """A site stays offline for longer than the `keep` of a large backlog."""
    sender, receiver = _two_sites(chance)
    world.allow_failures(REQUEST)
    async with world.down(world.gateways[receiver]):
        backlog = []
        for number in range(world.plan.backlog):
            backlog.append(world.programs[sender].send(ONE_WAY, keep_s=10, may_fail=True))
            if number % 500 == 0:
                await asyncio.sleep(0)  # the uplinks and the programs run in this loop
        await world.expect(backlog)


async def lost_uplink(is_silent: bool, world: World, chance: Random) -> None:
    """The active gateway's host reaches Redis, but no relay. The standby has to take over."""
    site, _ = _two_sites(chance)
    await world.pairs[site].ready()
    uplink = world.uplinks[world.pairs[site].active]
    world.note(f"at {uplink.name}")
    uplink.silent, uplink.down = is_silent, not is_silent
    if uplink.down:
        uplink.cut()
    await world.expect_traffic()
    uplink.down = uplink.silent = False
    uplink.cut()


ACTIONS: dict[str, Callable[[World, Random], Awaitable[None]]] = {
    "failover-site": partial(failover, "AB"),
    "failover-relay": partial(failover, "R"),
    "priority-0-site": partial(priority_0, "AB"),
    "priority-0-relay": partial(priority_0, "R"),
    "restart-gateways": restart_gateways,
    "restart-relays": restart_relays,
    "restart-redis": restart_redis,
    "full-sender": full_sender,
    "full-receiver": full_receiver,
    "full-relay": full_relay,
    "full-disk": full_disk,
    "stopped-service": stopped_service,
    "oversized-for-gateway": oversized_for_gateway,
    "oversized-for-redis": oversized_for_redis,
    "backlog-expires": backlog_expires,
    "lost-uplink": partial(lost_uplink, False),
    "silent-uplink": partial(lost_uplink, True),
}
