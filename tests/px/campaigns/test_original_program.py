"""Members beside the original px itself. `README.md` in this directory says how it is built."""

import asyncio
import os
import re
from asyncio.subprocess import PIPE
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.px.campaigns.cluster import THREE, cluster, outputs_of, short_and_long, start
from tests.px.campaigns.test_original import PING_S
from tests.px.campaigns.verdict import findings
from tests.px.campaigns.writers import writing
from tests.support.waiting import PATIENCE_S, until


def program(variable: str) -> Path:
    return Path(os.environ.get(variable) or pytest.skip(f"{variable} names no build of the original px")).resolve()


@asynccontextmanager
async def running(path: Path, files):
    """Its input stays open: at the end of that it would take a whole core."""
    with files.config.with_suffix(".log").open("wb") as log:
        files.process = await asyncio.create_subprocess_exec(
            path, files.config, stdin=PIPE, stdout=log, stderr=log, cwd=files.config.parent
        )
    try:
        yield
    finally:
        await files.kill()


def pongs(original, name: str) -> int:
    """The last one that it has logged; it asks for the next only when it has this one."""
    return max(map(int, re.findall(rf"from: {name}, to: old <> Pong \{{ seqnum: (\d+)", original.log)), default=0)


@short_and_long
async def test_it_gets_its_pongs_and_the_order_does_not_notice(seconds: int) -> None:
    path = program("RMB_PX_PINGPONG")
    async with cluster([*THREE, "old"]) as (*members, original), running(path, original):
        await start(members)
        async with writing(members) as writers:
            await until(lambda: min(pongs(original, name) for name in THREE) > seconds // PING_S, seconds + PATIENCE_S)
        print(f"{[pongs(original, name) for name in THREE]} pongs, {len(writers.confirmed)} messages")
        for member in members:
            assert (await member.until(lambda status: "old" in status["guests_ms"]))["voters"] == list(THREE)
        assert findings(await outputs_of(members), set(writers.confirmed), writers.confirmed) == []


@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_pongs_come_again_after_a_kill_of_either() -> None:
    path = program("RMB_PX_PINGPONG")
    async with cluster(["new", "old"]) as (member, original):
        async with running(path, original):
            await start([member])
            await until(lambda: pongs(original, "new"))
        async with running(path, original):
            await until(lambda: pongs(original, "new"))
            await member.kill()
            before = pongs(original, "new")
            await member.start()
            await until(lambda: pongs(original, "new") > before + 1)


@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_its_paxos_gets_no_vote() -> None:
    path = program("RMB_PX_PAXOS")
    async with cluster([*THREE, "old"]) as (*members, original), running(path, original):
        await start(members)
        async with writing(members) as writers:
            await until(lambda: all("ignoring the Paxos messages" in one.log for one in members))
        assert findings(await outputs_of(members), set(writers.confirmed), writers.confirmed) == []
        assert original.process.returncode is None
        assert not re.search(r"ElectionReply|elected!", original.log)
