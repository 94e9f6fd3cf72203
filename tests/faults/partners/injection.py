"""The faults of the campaign with two networks. Kills and cuts also strike during the others."""

import asyncio
import signal
from contextlib import AsyncExitStack, aclosing
from math import inf
from random import Random

from tests.faults.partners.checker import UNSHARE_S
from tests.faults.partners.world import GROUP, RELAYS, SITES, World
from tests.faults.programs_side import connect, until_done

ALL_RELAYS = [relay for relays in RELAYS.values() for relay in relays]


async def kill(world: World, chance: Random) -> None:
    world.strike("kill", name := chance.choice(sorted(world.parts)))
    world.parts[name].signal(signal.SIGKILL)


async def cut(world: World, chance: Random) -> None:
    """Nothing can connect to one relay for a while; its own connections to others stay."""
    world.strike("cut", name := chance.choice(ALL_RELAYS))
    world.lines[name].down = True
    world.lines[name].cut()
    await asyncio.sleep(chance.uniform(0, 3))
    world.lines[name].down = False


async def offline(world: World, chance: Random) -> None:
    """All relays and gateways of one network are down."""
    world.strike("network offline", network := chance.choice(list(RELAYS)))
    async with AsyncExitStack() as stack:
        for name in (*RELAYS[network], *(site for site in SITES if SITES[site] == network)):
            await stack.enter_async_context(world.parts[name].down())
        await asyncio.sleep(chance.uniform(3, 15))


async def back_up(world: World, relay: str) -> None:
    await world.at_relay(relay, "backup", world.directory / f"{relay}.backup")


async def restore(world: World, chance: Random) -> None:
    """A relay goes back to its last backup, over its data or into an empty Redis."""
    relay, is_empty = chance.choice(ALL_RELAYS), chance.random() < 0.5
    world.strike("restore into an empty Redis" if is_empty else "restore --replace", relay)
    async with world.parts[relay].down():
        if is_empty:
            async with aclosing(connect(world.ports[relay])) as redis:
                await until_done(redis.flushall)
        await world.at_relay(relay, "restore", world.directory / f"{relay}.backup", "--replace")
    await back_up(world, chance.choice([other for other in ALL_RELAYS if other != relay]))


async def promote(world: World, chance: Random) -> None:
    """A primary is lost, and returns after the other relay was promoted."""
    network = chance.choice(list(RELAYS))
    (other,) = set(RELAYS[network]) - {world.primaries[network]}
    world.strike("promotion", other)
    async with world.parts[world.primaries[network]].down():
        await world.at_relay(other, "promote", "--force")
        world.primaries[network] = other
        await asyncio.sleep(chance.uniform(1, 8))


async def rotate(world: World, chance: Random) -> None:
    """A shared site restarts with a new working key."""
    world.strike("key rotation", site := chance.choice(("warehouse", "purchasing")))
    new, root = world.directory / site / "new.key", world.directory / site / "me.mnemonic"
    async with world.short_faults:  # an interrupted command leaves its file, and so cannot be repeated as it is
        await _all_serve(world)
        await world.at_site(site, "keys", "rotate", "--mnemonic-file", root, "--out", new)
    async with world.parts[site].down():
        new.replace(world.working_key(site))


async def unshare(world: World, chance: Random) -> None:
    """`branch` is no longer shared. Nothing else fails meanwhile: a primary that dies at once can tell nobody."""
    async with world.short_faults:
        await _all_serve(world)
        words = ("partner", "unshare", "acme") if world.shares_branch_itself else ("group", "remove", GROUP)
        await world.at_primary("globex", *words, "branch")
        world.history.unshared.append((world.now(), inf))
        world.strike("unshare", "branch")
        await asyncio.sleep(UNSHARE_S)
    await asyncio.sleep(chance.uniform(1, 3))


async def share(world: World, chance: Random) -> None:
    """`branch` is shared again, by its name or through the group."""
    world.history.unshared[-1] = (world.history.unshared[-1][0], world.now())
    world.strike("share", "branch")
    world.shares_branch_itself = chance.random() < 0.5
    words = ("partner", "share", "acme") if world.shares_branch_itself else ("group", "add", GROUP)
    await world.at_primary("globex", *words, "branch")


async def _all_serve(world: World) -> None:
    await world.until(lambda: all(map(world.serves, (*ALL_RELAYS, *SITES))))


SHORT = (kill, kill, cut)


def one_round(chance: Random) -> list:
    """Each long fault once. At least one strikes while `branch` is not shared."""
    faults = chance.sample([offline, restore, promote, rotate], 4)
    first, last = sorted(chance.sample(range(len(faults) + 1), 2))
    return [*faults[:first], unshare, *faults[first:last], share, *faults[last:]]
