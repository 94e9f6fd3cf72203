"""Durability of the positions file."""

import os
import stat

from rmb_peer.bridges.positions import FILE, FilePositions
from rmb_peer.runtime.output_files import replacing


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
