"""Relays with `--registry px:CONFIG.json` as processes, and the gateways and commands that use them."""

import asyncio
import os
import random
import signal
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import aiohttp
import pytest

from relay.commands import twins
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from tests.px.campaigns.cluster import THREE, Member, havoc, wired
from tests.support.hosted_registry import signer
from tests.support.processes import run_here
from tests.support.programs import RelayProgram, payload, running, site
from tests.support.px_members import cluster_files
from tests.support.waiting import until


def relay_of(config: Path, *flags: str) -> RelayProgram:
    return RelayProgram(config.with_suffix(".relay"), "--registry", f"px:{config}", *flags)


async def get(relay: RelayProgram, path: str) -> str:
    """The body, as soon as there is one."""

    async def once() -> str | None:
        with suppress(aiohttp.ClientError):
            async with aiohttp.request("GET", f"http://127.0.0.1:{relay.port}{path}") as answer:
                return await answer.text() if answer.status == 200 else None

    return await until(once)


async def command(relay: RelayProgram, *words: str):
    return await run_here(twins.main, *words, "--data", str(relay.folder))


async def is_echoed(asker, service) -> bool:
    """Not while the relays look for a leader, which takes long on a busy machine."""
    await asker.push(service.twin, cmd="echo", dat="aGk=", exp=20)
    return payload(await asker.pop()) == b"hi"


@pytest.mark.release
async def test_the_registry_outlives_the_relay_that_gave_the_id(tmp_path) -> None:
    """A gateway whose first relay is killed answers a twin that registers afterwards, at a third one."""
    async with AsyncExitStack() as stack:
        configs = stack.enter_context(cluster_files(THREE, carrier="quic"))
        first, second, third = [await stack.enter_async_context(running(relay_of(config))) for config in configs]
        await get(first, "/registry/v1/twins?fresh=1")
        old = await stack.enter_async_context(site(tmp_path / "old", [first.url, second.url]))
        old.serve("echo")
        await until(lambda: is_echoed(old, old))
        await first.kill()
        new = await stack.enter_async_context(site(tmp_path / "new", [third.url]))
        await until(lambda: is_echoed(new, old))
        assert (old.twin, new.twin) == (1, 2)
        await first.start()
        assert '"id":2' in await get(first, "/registry/v1/twins?fresh=1")
        assert "relay_registry_majority " in await get(first, "/metrics")


@pytest.mark.long_simulation
async def test_an_operator_adds_twins_and_leaves() -> None:
    """With two processes, of which each is killed once; a start without the flag is refused until `detach`."""
    with cluster_files() as [config]:
        async with running(relay_of(config, "--processes", "2")) as relay:
            await relay.event("all processes serve")
            children = Path(f"/proc/{relay.pid}/task/{relay.pid}/children").read_text().split()
            workers = [pid for pid in children if "python" in Path(f"/proc/{pid}/exe").resolve().name]
            assert len(workers) == 2
            for number, pid in enumerate(workers, 1):
                os.kill(int(pid), signal.SIGKILL)
                await get(relay, "/registry/v1/twins?fresh=1")
                assert b"is twin %d" % number in (await command(relay, "add", signer(pid).account.hex())).out
            refused = await command(relay, "delete", "1")
            assert (refused.code, "twins suspend" in refused.err) == (1, True)
        alone = RelayProgram(relay.folder)
        with pytest.raises(AssertionError, match="start with --registry px:"):
            await alone.start()
        assert await alone.ended() != 0
        async with running(RelayProgram(relay.folder, "--registry", "none")):
            assert (await command(relay, "detach")).code == 0
        async with running(alone):
            assert b"is twin 3" in (await command(relay, "add", signer("third").account.hex())).out


@pytest.mark.long_simulation
@pytest.mark.timeout(0)
async def test_no_id_is_given_twice_whatever_is_killed() -> None:
    """Twins register and move at any relay. In the end each relay has what each twin was told last."""
    told = {}

    async def twin_of(name: str) -> None:
        while not faults.done() or name not in told:
            wish, twin = frozenset({f"r{random.randrange(10**9)}.test"}), None
            while twin is None:
                await asyncio.sleep(random.uniform(0, 5))
                with suppress(RegistryUnavailable):
                    twin = await random.choice(clients).put(signer(name), wish, None)
            assert told.get(name, twin).id == twin.id
            told[name] = twin

    async with AsyncExitStack() as stack:
        members = list(map(Member, stack.enter_context(cluster_files(THREE, carrier="quic"))))
        wires = await stack.enter_async_context(wired(members))
        relays = {member: await stack.enter_async_context(running(relay_of(member.config))) for member in members}
        clients = [RelayHostedRegistry(f"http://localhost:{relay.port}") for relay in relays.values()]
        for client in clients:
            stack.push_async_callback(client.close)
        between = {(relays[one], relays[other]): wire for (one, other), wire in wires.items()}
        faults = asyncio.create_task(havoc(120, list(relays.values()), between))
        await asyncio.gather(faults, *(twin_of(str(number)) for number in range(50)))
        assert len({await get(relay, "/registry/v1/changes?after=0&fresh=1") for relay in relays.values()}) == 1
        assert [await clients[0].get(n + 1) for n in range(50)] == sorted(told.values(), key=lambda twin: twin.id)
        print(f"{sum(twin.version for twin in told.values())} records")
