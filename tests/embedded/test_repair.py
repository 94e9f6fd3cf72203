"""A store that met a full disk starts again, and a repair keeps what it drops."""

import json
import resource
import shlex
import signal
import sys

import pytest
from redis.exceptions import ResponseError

from rmb_peer.cli import main
from rmb_peer.commands.diagnostics.store import examine_store
from rmb_peer.embedded import short_writes
from rmb_peer.embedded.damage import ECHO_BYTES_MAX, Damage, find_damage
from rmb_peer.embedded.folder import EmbeddedServerFailed
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.gateway.configuration.config import GatewayConfig
from tests.support.services import valkey
from tests.support.waiting import until

only_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit and seccomp")


def command(*words):
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


PUSH = command(b"RPUSH", b"list", b"item")
TRANSACTION = command(b"MULTI") + PUSH + command(b"SET", b"k", b"\0\0" + command(b"FLUSHALL")) + command(b"EXEC")


def file_in(folder):
    (file,) = folder.glob("appendonlydir/*.incr.aof")
    return file


async def store_with(folder, content):
    async with valkey(folder):
        pass
    file_in(folder).write_bytes(content)


async def fill_the_disk(folder, monkeypatch, *, times, is_protected):
    """Make a real server's writes end short, by a limit on file sizes. An order follows each time."""
    prepare = EmbeddedValkey._prepare_child

    def prepare_child(server):
        signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
        if is_protected:
            prepare(server)

    async def shows(**fields):
        async def is_shown():
            return fields.items() <= (await client.info("persistence")).items()

        await until(is_shown)

    monkeypatch.setattr(EmbeddedValkey, "_prepare_child", prepare_child)
    async with valkey(folder) as (server, client):
        await client.bgrewriteaof()
        await shows(aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
        for number in range(times):
            limit = file_in(folder).stat().st_size + 100
            resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (limit, -1))
            await client.set("photo", b"p" * 5000)
            await shows(aof_last_write_status="err")
            with pytest.raises(ResponseError):
                await client.set("rejected", 1)
            resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (-1, -1))
            await shows(aof_last_write_status="ok")
            await client.rpush("orders", b"%d" % number * 200)
            await shows(aof_buffer_length=0)


async def orders_in(folder):
    async with valkey(folder) as (_, client):
        return [int(order[:1]) for order in await client.lrange("orders", 0, -1)]


@only_linux
@pytest.mark.slow
async def test_a_disk_that_fills_again_and_again_damages_nothing(tmp_path, monkeypatch):
    await fill_the_disk(tmp_path, monkeypatch, times=3, is_protected=True)
    assert b"\0" not in file_in(tmp_path).read_bytes()
    assert await orders_in(tmp_path) == [0, 1, 2]


@only_linux
@pytest.mark.slow
async def test_an_unprotected_store_starts_after_one_full_disk(tmp_path, monkeypatch, caplog):
    await fill_the_disk(tmp_path, monkeypatch, times=1, is_protected=False)
    assert await orders_in(tmp_path) == [0]
    assert "gap" in caplog.text


@only_linux
@pytest.mark.slow
async def test_the_printed_repair_keeps_later_writes_and_the_original(tmp_path, monkeypatch, capsys):
    folder = tmp_path / "it's data"
    await fill_the_disk(folder, monkeypatch, times=2, is_protected=False)  # the second time cuts the first order
    before = file_in(folder).read_bytes()
    with pytest.raises(EmbeddedServerFailed, match=rf"is damaged.* of the {len(before)} bytes") as failed:
        await EmbeddedValkey.start(folder)
    assert main([*shlex.split(str(failed.value).rpartition("rmb-peer")[2]), "--json"]) == 0
    report = json.loads(capsys.readouterr().out)
    assert len(before) - file_in(folder).stat().st_size == sum(part["bytes"] for part in report["dropped"])
    assert await orders_in(folder) == [1]
    assert (folder / report["original"]).read_bytes() == before


@pytest.mark.ci_rows("1")
@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 26, 27, ECHO_BYTES_MAX, 2 * ECHO_BYTES_MAX + 1])
async def test_a_gap_of_any_size_is_closed(size, tmp_path):
    await store_with(tmp_path, PUSH + bytes(size) + TRANSACTION + PUSH[:-5])
    async with valkey(tmp_path) as (_, client):
        assert await client.llen("list") == 2
    assert list(find_damage(file_in(tmp_path).read_bytes(), is_newest=False)) == []


@pytest.mark.slow
async def test_a_store_in_use_is_not_repaired(tmp_path, capsys):
    async with valkey(tmp_path):
        assert main(["repair", str(tmp_path)]) == 1
    assert "is used by another running program" in capsys.readouterr().err


def test_a_cut_transaction_is_dropped_whole_and_its_payload_never_runs():
    for kept in range(1, len(TRANSACTION)):
        damaged = TRANSACTION[:kept].ljust(len(TRANSACTION) + 3, b"\0")
        found = list(find_damage(PUSH + damaged + PUSH, is_newest=True))
        assert found == [Damage(len(PUSH), len(PUSH + damaged), is_gap=False)]


def test_only_the_newest_file_may_end_in_an_unfinished_write():
    for kept in range(1, len(TRANSACTION)):
        assert list(find_damage(TRANSACTION[:kept], is_newest=True)) == []
        assert list(find_damage(TRANSACTION[:kept], is_newest=False)) == [Damage(0, kept, is_gap=False)]


@pytest.mark.parametrize("after", [b"", TRANSACTION])
def test_other_damage_ends_at_the_next_transaction(after):
    assert list(find_damage(b"damage" + after, is_newest=True)) == [Damage(0, 6, is_gap=False)]


def test_a_second_gap_counts_as_a_loss():
    assert [part.is_gap for part in find_damage(2 * (b"\0\0" + PUSH), is_newest=True)] == [True, False]


@pytest.mark.slow
async def test_a_start_frees_the_space_of_an_interrupted_compaction(tmp_path):
    await store_with(tmp_path, PUSH)
    for name in ("temp-rewriteaof-47.aof", "temp-rewriteaof-bg-48.aof"):
        (tmp_path / name).write_bytes(b"VALKEY")
    async with valkey(tmp_path) as (_, client):
        assert await client.llen("list") == 1
    assert not list(tmp_path.glob("temp-*"))


def old_snapshot(header):
    """A list with one value of 16,378 bytes, whose size follows it in three bytes instead of two."""
    entry = b"\xf0" + (16_378).to_bytes(4, "little") + b"x" * 16_378 + b"\x00\xff\xff"
    pack = (len(entry) + 7).to_bytes(4, "little") + b"\x01\x00" + entry + b"\xff"
    return header + b"\xfe\x00\x12\x01l\x01\x02\x80" + len(pack).to_bytes(4, "big") + pack + b"\xff" + bytes(8)


@pytest.mark.parametrize(("header", "is_converted"), [(b"VALKEY080", True), (b"REDIS0011", False)])
def test_repair_converts_only_a_snapshot_of_valkey_9_and_keeps_it(tmp_path, capsys, header, is_converted):
    (store := tmp_path / "appendonlydir").mkdir()
    (base := store / "appendonly.aof.1.base.rdb").write_bytes(old_snapshot(header))
    (store / "appendonly.aof.manifest").write_text(f"file {base.name} seq 1 type b\n")
    assert [main(["repair", str(tmp_path)]) for _ in range(2)] == [0, 0]
    assert capsys.readouterr().out.count("Converted") == is_converted
    assert [path.read_bytes() for path in store.glob("*.before-repair-*")] == [old_snapshot(header)] * is_converted
    assert (b"x\x7f\xff\xff" in base.read_bytes()) == is_converted


@pytest.mark.slow
async def test_a_store_with_a_damaged_base_keeps_every_file_and_gets_a_remedy(tmp_path, capsys):
    await store_with(tmp_path, PUSH)
    (base,) = tmp_path.glob("appendonlydir/*.base.*")
    copy = base.rename(tmp_path / "temp-rewriteaof-bg-48.aof")
    base.write_bytes(copy.read_bytes()[:30])
    with pytest.raises(EmbeddedServerFailed):
        await EmbeddedValkey.start(tmp_path)
    main(["repair", str(tmp_path)])
    assert "restore a backup" in capsys.readouterr().out
    assert copy.exists()


@only_linux
@pytest.mark.parametrize("has_filter", [True, False])
async def test_a_missing_filter_is_reported(tmp_path, monkeypatch, caplog, has_filter):
    if not has_filter:
        monkeypatch.setattr(short_writes, "_MODE_FILTER", 99)  # the kernel rejects it
    findings = examine_store(GatewayConfig(redis="embedded", data=tmp_path))
    assert (short_writes.NO_FILTER in repr(list(findings))) != has_filter
    async with valkey(tmp_path):
        assert (short_writes.NO_FILTER in caplog.text) != has_filter
    with (tmp_path / "file").open("wb") as file:
        file.truncate(1)  # the trial has left no filter in this thread
