"""Voters lose their disks and are replaced, while programs write."""

import shutil
import time

import pytest

from tests.px.campaigns.cluster import Member, cluster, px, start
from tests.px.campaigns.writers import writing
from tests.support.ports import server_port
from tests.support.waiting import FACTOR, until


@pytest.mark.long_simulation
@pytest.mark.parametrize("while_it_runs", [False, True])
async def test_a_folder_is_deleted(while_it_runs: bool) -> None:
    """The leader's: it votes again within ten seconds and without a command, and then makes a majority with another."""
    async with cluster() as members:
        await start(members)
        async with writing(members) as writers:
            leader = (await members[0].until(lambda status: status["leader"]))["leader"]
            victim, other, last = sorted(members, key=lambda member: member.name != leader)
            if not while_it_runs:
                await victim.kill()
            shutil.rmtree(victim.data)
            began_s = time.monotonic()
            if not while_it_runs:
                await victim.start()
            await victim.until(lambda status: status["votes"])
            took_s = time.monotonic() - began_s
            await other.kill()
        await writers.judge([victim, last])
    print(f"a voter again after {took_s:.1f} s")
    assert took_s < 10 * FACTOR


@pytest.mark.long_simulation
async def test_five_voters_are_replaced_by_five_others() -> None:
    """In one step and without a restart; the numbers go on, and the old ones end by themselves."""
    async with cluster([f"old{number}" for number in range(5)]) as members:
        old, folder = list(members), members[0].config.parent
        await start(old)
        async with writing(members) as writers:
            names = [f"new{number}" for number in range(5)]
            await px("certs", "add", folder, *(f"{name}=127.0.0.1:{server_port()}" for name in names))
            new = [Member(folder / f"{name}.json") for name in names]
            members += new
            await start(new)
            await px("members", new[0].config, "set", *names)
            await until(lambda: all(member.process.returncode == 0 for member in old))
            writers.members = new
        await writers.judge(new)
        whole = new[0].output()
        for output in map(Member.output, old):
            assert output == whole[: max(1, len(output))]
