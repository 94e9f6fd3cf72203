"""The faults of the mixed campaign. Each gets its own seeded generator, and returns when it is over."""

import asyncio
import shutil
import signal
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from functools import partial
from random import Random

from tests.faults.campaign import PAUSE_S_MAX
from tests.faults.checker import CLUSTER, ORDER, TOPIC, Rollback
from tests.faults.network import RELAYS, SITES
from tests.faults.programs_side import connect, until_done
from tests.faults.world import LISTENER_SITE, MEMBERS, World

HOUR_S, YEAR_S = 3600, 365 * 86400
LASTS_S = (3.0, 8.0)
"""How long a clock is wrong, and how old a copy is."""

RECOVERY_S = 30.0
"""Longest wait for a process to work again, before the next fault."""

NOTICE_S = 6.0
"""A gateway keeps running for this long after a flush: only its memory still has the subscriptions."""


def _record(world: World, fault: str, target: str) -> None:
    world.faults[fault] += 1
    world.note(f"{fault}: {target}")


async def _kill(world: World, chance: Random) -> None:
    if (name := chance.choice(list(world.parts))) not in world.protected:
        _record(world, "kill", name)
        world.parts[name].signal(signal.SIGKILL)


async def _pause(world: World, chance: Random) -> None:
    if (name := chance.choice(list(world.parts))) not in world.protected:
        _record(world, "pause", name)
        world.parts[name].signal(signal.SIGSTOP)
        await asyncio.sleep(chance.uniform(0.1, PAUSE_S_MAX))
        world.parts[name].signal(signal.SIGCONT)


async def _cut(world: World, chance: Random) -> None:
    line = chance.choice(world.lines)
    _record(world, "cut", line.name)
    line.cut()


async def works_again(world: World, kind: str, sites: Sequence[str]) -> bool:
    """Wait until a new message of each of these sites is confirmed."""
    since_s = world.now()
    return await world.until(lambda: all(world.confirmed_since(kind, site, since_s) for site in sites), RECOVERY_S)


async def _jump_clock(fault: str, world: World, chance: Random) -> None:
    """The clock goes wrong and is corrected, each either at a start or while the process runs."""
    name = chance.choice([*world.clocks, *(f"gateway {site}" for site in (*SITES, *SITES))])
    offset_s = {
        "clock-1970": 1000 - time.time(),
        "clock-hours-behind": -chance.randint(2, 12) * HOUR_S,
        "clock-hours-ahead": chance.randint(2, 12) * HOUR_S,
        "clock-year-behind": -YEAR_S,
        "clock-year-ahead": YEAR_S,
    }[fault]
    at_start, corrected_at_start, lasts_s = chance.random() < 0.5, chance.random() < 0.3, chance.uniform(*LASTS_S)
    async with world.parts[name].down() if at_start else nullcontext():
        _record(world, fault, f"{name}, {'at a start' if at_start else 'while running'}")
        world.clocks[name].set(offset_s)
    if at_start:
        await world.until(lambda: world.parts[name].has_logged, RECOVERY_S)
    await asyncio.sleep(lasts_s)
    async with world.parts[name].down() if corrected_at_start else nullcontext():
        world.note(f"clock corrected: {name}, {'at a start' if corrected_at_start else 'while running'}")
        world.clocks[name].set(0)


@asynccontextmanager
async def _frozen(world: World, name: str) -> AsyncIterator[None]:
    with world.protecting(f"valkey {name}"):
        async with (
            world.sites[name].between_steps("CLIENT PAUSE", "60000", "WRITE") if name in SITES else nullcontext()
        ):
            yield


async def _call(world: World, name: str, *words: str) -> None:
    async with connect(world.ports[name]) as redis:
        await until_done(lambda: redis.execute_command(*words))


def _choose_redis(chance: Random) -> str:
    return chance.choice((*SITES, *SITES, *RELAYS))


async def _restore_redis(fault: str, world: World, chance: Random) -> None:
    """A Redis restarts from an earlier dump; with `restore-machine` its gateway or relay restarts too."""
    name = _choose_redis(chance)
    directory = world.directory / f"valkey-{name}"
    async with _frozen(world, name):
        await _call(world, name, "SAVE")
        dump, copied_s = (directory / "dump.rdb").read_bytes(), world.now()
        world.note(f"copied: valkey {name}")
        await _call(world, name, "CLIENT UNPAUSE")
    await asyncio.sleep(chance.uniform(*LASTS_S))
    owner = world.parts[f"gateway {name}" if name in SITES else f"relay {name}"]
    async with (
        _frozen(world, name),
        world.parts[f"valkey {name}"].down(),
        owner.down() if fault == "restore-machine" else nullcontext(),
    ):
        shutil.rmtree(directory / "appendonlydir")
        (directory / "appendonly.aof").write_bytes(dump)  # a dump is a valid append-only file
        world.rollbacks.append(Rollback(name, world.now(), copied_s))
        _record(world, fault, f"valkey {name}")


async def _flush_redis(world: World, chance: Random) -> None:
    """FLUSHALL under a running gateway or relay."""
    name = _choose_redis(chance)
    if name in RELAYS:
        await _call(world, name, "FLUSHALL")
        _record(world, "flush-redis", f"valkey {name}")
        return
    with world.protecting(f"gateway {name}", f"valkey {name}"):
        if not await works_again(world, TOPIC, [name]):
            return
        async with world.sites[name].between_steps("FLUSHALL"):
            world.rollbacks.append(Rollback(name, world.now()))
            _record(world, "flush-redis", f"valkey {name}")
        await works_again(world, TOPIC, [name])
        await asyncio.sleep(NOTICE_S)


@asynccontextmanager
async def _members_down(world: World, members: Sequence[str]) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for member in members:
            await stack.enter_async_context(world.parts[f"px {member}"].down())
        yield


async def _all_vote(world: World) -> bool:
    """Wait until every member votes and a new message is ordered."""
    end_s = world.now() + RECOVERY_S
    while world.now() < end_s:
        states = [await world.member_status(member) for member in MEMBERS]
        if all(state.get("votes") and state.get("majority") and state.get("leader") for state in states):
            return await works_again(world, ORDER, list(SITES))
        await asyncio.sleep(0.5)
    return False


async def _restore_journals(fault: str, world: World, chance: Random) -> None:
    """One member, or all, restart from an earlier copy of the data directory.

    The other members keep running meanwhile: if they fail too, a majority can forget a confirmed message.
    """
    members = MEMBERS if fault == "restore-cluster" else [chance.choice(MEMBERS)]
    copies = world.directory / "px-copies"
    async with _members_down(world, members):
        for member in members:
            shutil.copytree(world.journal(member), copies / member, ignore=shutil.ignore_patterns("*.sock"))
        copied_s = world.now()
        world.note(f"copied: px {' '.join(members)}")
    with world.protecting(*(f"px {member}" for member in MEMBERS)):
        await _all_vote(world)
        await asyncio.sleep(chance.uniform(*LASTS_S))
        async with _members_down(world, members):
            for member in members:
                shutil.rmtree(world.journal(member))
                (copies / member).rename(world.journal(member))
            if fault == "restore-cluster":
                world.rollbacks.append(Rollback(CLUSTER, world.now(), copied_s))
            _record(world, fault, f"px {' '.join(members)}")
        if not await _all_vote(world):
            world.note("the px cluster has not recovered")


async def pause_subscriber(world: World, pause_s: float) -> None:
    """Stop the listener. Its subscription expires if the pause is longer than a minute."""
    _record(world, "pause-subscriber", f"listener at {LISTENER_SITE}, {pause_s:.0f} s")
    world.listener.signal(signal.SIGSTOP)
    await asyncio.sleep(pause_s)
    world.listener.signal(signal.SIGCONT)
    world.note("listener continues")


SHORT = {"kill": _kill, "pause": _pause, "cut": _cut}
"""These strike at random instants, also during the others."""

_CLOCKS = ("clock-1970", "clock-hours-behind", "clock-hours-ahead", "clock-year-behind", "clock-year-ahead")
LONG = {
    **{name: partial(_jump_clock, name) for name in _CLOCKS},
    **{name: partial(_restore_redis, name) for name in ("restore-redis", "restore-machine")},
    "flush-redis": _flush_redis,
    **{name: partial(_restore_journals, name) for name in ("restore-journal", "restore-cluster")},
}
"""These take turns."""

PAUSE_SUBSCRIBER = "pause-subscriber"
NAMES = (*SHORT, *LONG, PAUSE_SUBSCRIBER)
