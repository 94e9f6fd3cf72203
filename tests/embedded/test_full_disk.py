"""Valkey confirms the write that finds its disk full, and then has it only in memory."""

import asyncio
import shutil
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from rmb_peer.embedded import valkey as embedded
from tests.support.services import valkey
from tests.support.small_disk import run_on_small_disk
from tests.support.waiting import until

MIB = 2**20


async def fill_and_restart(folder: Path, filler: str) -> None:
    async def has_reserve():
        return shutil.disk_usage(folder).used > MIB

    async def is_compact():
        return (await client.info("persistence"))["aof_current_size"] < 8 * MIB

    embedded.TIGHT_EVERY_S = 0.05
    async with valkey(folder) as (server, client):
        await client.set("key", "old")
        keeper = asyncio.create_task(server.keep_running())
        await until(has_reserve)
        with suppress(OSError):
            (folder / "other").write_bytes(bytes((64 if filler == "another program" else 30) * MIB))
        script = "for i = 1, ARGV[1] do redis.call('SET', 'key', string.rep('x', 2 ^ 20)) end"
        await client.eval(script, 0, 1 if filler == "another program" else 19)
        await until(is_compact)
    await keeper
    (folder / "other").unlink()
    async with valkey(folder) as (_, client):
        assert await client.strlen("key") == MIB


@pytest.mark.ci_rows("its own file")
@pytest.mark.slow
@pytest.mark.parametrize("filler", ["another program", "its own file"])
def test_a_stop_on_a_full_disk_loses_no_confirmed_write(tmp_path, filler):
    run_on_small_disk(tmp_path, 64, "tests.embedded.test_full_disk", filler)


if __name__ == "__main__":
    asyncio.run(fill_and_restart(Path(sys.argv[1]), sys.argv[2]))
