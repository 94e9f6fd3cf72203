"""Real writers, programs and gateways: each file arrives once and whole, although all of them are killed."""

import asyncio
import json
from contextlib import AsyncExitStack
from random import Random

import pytest

from rmb_peer.durable.keys import AWAITED_DEADLINES, DEADLINES
from tests.benchmarks.helper import output_of
from tests.benchmarks.readme_network import CALLER, RECEIVER, ReadmeNetwork
from tests.support.programs import Program
from tests.support.waiting import until_slowly

SETTLE_S = 1.5


async def write(path, content, manner):
    """A slow writer pauses for longer than `SETTLE_S` with its file open, and so does one with a temporary name."""
    half = len(content) // 2
    target = path.with_name(f"{path.name}.part") if manner == "renaming" else path
    with target.open("wb", buffering=0) as file:
        file.write(content[:half])
        if manner == "slow":
            await asyncio.sleep(3 * SETTLE_S)
            file.write(content[half:])
            return
    await asyncio.sleep(3 * SETTLE_S if manner == "renaming" else 0)
    with target.open("ab") as file:
        file.write(content[half:])
    target.rename(path)


def names_in(root):
    """It opens no file, so it is safe while a program still moves them."""
    return sorted(str(one.relative_to(root)) for one in root.rglob("*") if one.is_file() and one.name != ".lock")


def files_in(root):
    return {name: (root / name).read_bytes() for name in names_in(root)}


@pytest.mark.slow
@pytest.mark.parametrize(("rounds", "seed"), [(1, 1), pytest.param(4, 2, marks=pytest.mark.release)])
async def test_each_file_arrives_once_through_kills(tmp_path, rounds, seed):
    chance, wanted = Random(seed), {}
    scans, sent, inbox = (tmp_path / name for name in ("scans", "scans/sent", "inbox"))
    for folder in (scans, sent, inbox, scans / "März"):
        folder.mkdir()
    async with AsyncExitStack() as stack:
        network = ReadmeNetwork(stack, tmp_path)
        await network.start()
        sender = "--config", tmp_path / CALLER
        watch = "watch", scans, RECEIVER, "bench.scan", "--move-to", sent, "--settle", SETTLE_S, *sender
        serve = "serve", "bench.scan", "--store", inbox, "--lease", 3, "--config", tmp_path / RECEIVER
        programs: list[Program] = [
            await network.run("watching", "rmb_peer", *watch),
            await network.run("serving", "rmb_peer", *serve),
            *(network.machines[name].program for name in (CALLER, RECEIVER)),
        ]
        for number in range(rounds * len(programs)):
            async with asyncio.TaskGroup() as writers:
                for at in range(30):
                    name = f"{chance.choice(('', 'März/'))}{chance.choice(('-', '報告 '))}{number}-{at}.pdf"
                    wanted[name] = chance.randbytes(chance.choice((2, 5000, 300_000)))
                    manner = chance.choice(("slow", "renaming", "reopening")) if at < 6 else "reopening"
                    writers.create_task(write(scans / name, wanted[name], manner))
                victim = programs[number % len(programs)]
                busy = scans / ".rmb/sending" if number % 2 == 0 else inbox / CALLER
                before = set(busy.rglob("*"))
                while set(busy.rglob("*")) == before:  # the kill must meet files on their way
                    await asyncio.sleep(0.01)
                await asyncio.sleep(chance.random() / 10)
                await victim.kill()
                await victim.start()

        await until_slowly(lambda: names_in(inbox), equals=sorted(f"{CALLER}/{name}" for name in wanted))
        await until_slowly(lambda: names_in(scans), equals=sorted(f"sent/{name}" for name in wanted))
        assert files_in(inbox / CALLER) == files_in(sent) == wanted
        words = network.python, "-m", "rmb_peer", "where", "--json", *map(str, sender), "--", name.rpartition("/")[2]
        await until_slowly(lambda: network.machines[CALLER].redis.exists(DEADLINES, AWAITED_DEADLINES), equals=0)
        assert json.loads((await output_of("where", *words, env=network.env)).splitlines()[0])["exact"]
