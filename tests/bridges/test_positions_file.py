"""Durability of the positions file."""

import asyncio
import os
import stat

from rmb_peer.bridges.state.positions import FILE, FilePositions
from rmb_peer.runtime.files.output_files import replacing


async def test_saving_syncs_the_file_and_then_the_directory(tmp_path, monkeypatch) -> None:
    synced = []
    monkeypatch.setattr(os, "fsync", lambda file: synced.append(stat.S_IFMT(os.fstat(file).st_mode)))
    await FilePositions(tmp_path / FILE).save("a", "1")
    assert synced == [stat.S_IFREG, stat.S_IFDIR]
    assert await FilePositions(tmp_path / FILE).load("a") == "1"


async def test_the_first_save_removes_the_temporary_file_of_a_killed_process(tmp_path) -> None:
    with replacing(tmp_path / FILE) as unfinished:
        unfinished.write_text("{}")
    unfinished.touch()
    (tmp_path / f".{FILE}.swp").touch()
    positions = FilePositions(tmp_path / FILE)
    assert unfinished.exists()
    await positions.save("a", "1")
    assert {path.name for path in tmp_path.iterdir()} == {FILE, f".{FILE}.swp"}


async def test_saves_that_wait_for_the_disk_share_one_write(tmp_path, monkeypatch) -> None:
    synced = []
    monkeypatch.setattr(os, "fsync", synced.append)
    positions = FilePositions(tmp_path / FILE)

    async def save(name):
        await positions.save(name, "1")
        assert await FilePositions(tmp_path / FILE).load(name) == "1"

    with positions._writing:
        saving = asyncio.gather(*(save(str(number)) for number in range(20)))
        await asyncio.sleep(0)
    await saving
    assert len(synced) == 2
