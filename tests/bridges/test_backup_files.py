"""`rmb-peer backup` and `restore` with the files of a bridge."""

import io
import json
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from redis import Redis

from rmb_peer.bridges.objects import subscriber_db
from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.state.backup_files import names_in
from rmb_peer.commands import backup, restore
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry import known_twins
from rmb_peer.registry.persistent_cache import encode_twin
from rmb_peer.store.backup import back_up_files

DATABASES = (known_twins.FILE, f"objects/{subscriber_db.FILE}")
ROWS = "CREATE TABLE copied (content); INSERT INTO copied VALUES (zeroblob(1100000));"


@pytest.fixture
def data(tmp_path: Path) -> Iterator[Path]:
    """The directory of a running bridge, whose rows are still in the write-ahead logs."""
    folder = tmp_path / "data"
    databases = [Database(folder / name, [ROWS], "NORMAL") for name in DATABASES]
    (folder / "bridge.json").write_text(json.dumps({"orders": "20", "status": '{"time_s": 5}'}))
    yield folder
    for database in databases:
        database.close()


def assert_restored(folder: Path) -> None:
    assert json.loads((folder / "bridge.json").read_text()) == {"orders": "20", "status": '{"time_s": 0}'}
    for name in DATABASES:
        with closing(sqlite3.connect(folder / name)) as rows:
            assert rows.execute("SELECT length(content) FROM copied").fetchall() == [(1100000,)]


def test_a_site_with_only_a_bridge(data: Path, tmp_path: Path, capsys) -> None:
    flags = [str(tmp_path / "backup"), "--data", str(data)]
    assert [backup.main(flags), backup.main(flags)] == [0, 0]
    shutil.rmtree(data)
    assert [backup.main(flags), restore.main(flags)] == [1, 0]
    assert_restored(data)
    (data / "bridge.json").write_text("newer")
    assert restore.main(flags) == 0
    assert (data / "bridge.json").read_text() == "newer"
    assert "kept the present bridge.json" in capsys.readouterr().out


def test_only_the_same_bridge_replaces_its_backup(tmp_path: Path) -> None:
    def back_up_as(account: bytes) -> int:
        record = encode_twin(Twin(7, account * 32, frozenset(), None), "relay")
        (tmp_path / "bridge.json").write_text(json.dumps({"owner": record.decode()}))
        return backup.main([str(tmp_path / "backup"), "--data", str(tmp_path)])

    assert [back_up_as(account) for account in (b"a", b"b", b"a")] == [0, 1, 0]


def test_a_bridge_beside_a_gateway(data: Path, tmp_path: Path, store_of_worker: str, capsys) -> None:
    (config := tmp_path / "gateway.toml").write_text(f'redis = "{store_of_worker}"\ndata = "{data}"\n')
    flags = [str(tmp_path / "backup"), "--config", str(config)]
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.rpush("answers", "x")
        assert backup.main([*flags, "--pause-s", "30"]) == 0
        shutil.rmtree(data)
        assert (restore.main(flags), data.exists()) == (1, False)
        redis.flushall()
        assert restore.main([flags[0], "--redis", store_of_worker]) == 0
        assert "the bridge's files were not restored" in capsys.readouterr().out
        redis.flushall()
        assert restore.main(flags) == 0
        assert sorted(redis.keys()) == [b"answers", b"rmb:durable:lost", b"rmb:format", b"rmb:progress"]
    assert_restored(data)


def test_a_gateway_is_backed_up_with_what_its_bridge_can_give(
    data: Path, tmp_path: Path, store_of_worker: str, capsys, monkeypatch
) -> None:
    def saved_with(*flags: str) -> list[str]:
        assert backup.main([str(tmp_path / "backup"), "--pause-s", "30", *flags]) == 0
        assert "not in the backup" in capsys.readouterr().out
        return names_in(tmp_path / "backup")

    (config := tmp_path / "gateway.toml").write_text(f'redis = "{store_of_worker}"\ndata = "{data}"\n')
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.rpush("answers", "x")
    with monkeypatch.context() as patch:
        patch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
        assert saved_with("--config", str(config)) == ["bridge.json"]
    (data / "bridge.json").write_text("damaged")
    assert saved_with("--config", str(config)) == list(DATABASES)
    assert saved_with("--redis", store_of_worker) == []


@pytest.mark.parametrize("name", ["bridge.json", known_twins.FILE])
def test_a_damaged_file_is_not_backed_up(name: str, tmp_path: Path, capsys) -> None:
    (tmp_path / name).write_text("damaged" * 100)
    assert backup.main([str(tmp_path / "backup"), "--data", str(tmp_path)]) == 1
    assert name in capsys.readouterr().err
    assert not (tmp_path / "backup").exists()


@pytest.mark.parametrize(("name", "content"), [("../outside", b"written"), ("bridge.json", b"damaged")])
def test_a_bad_backup_writes_nothing(name: str, content: bytes, tmp_path: Path) -> None:
    file = tmp_path / "backup"
    back_up_files(replace(backup.GATEWAY, files={name: io.BytesIO(b"written")}), file, lambda _: None)
    file.write_bytes(file.read_bytes().replace(b"written", content))
    assert restore.main([str(file), "--data", str(tmp_path / "data")]) == 1
    assert list(tmp_path.iterdir()) == [file]
