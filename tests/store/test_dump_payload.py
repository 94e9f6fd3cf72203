"""Backups that move between the embedded Valkey and an older Redis, and the files of an older server.

`RMB_REDIS_SERVERS` names programs to test besides the `redis-server` on the PATH, separated by `:`.
"""

import os
import random
import shutil
import subprocess
import tempfile
import time
from contextlib import suppress

import pytest
from redis import Redis, exceptions

from rmb_peer.embedded.repair import MANIFEST
from rmb_peer.embedded.valkey import STORE_FOLDER, EmbeddedValkey
from rmb_peer.store.archive import Entry, Header, new_archive
from rmb_peer.store.backup import BackupFailed, BackupScope, back_up, restore
from rmb_peer.store.dump_commands import commands_for

ALL = BackupScope("gateway", "rmb:format")
SERVERS = [shutil.which("redis-server"), *filter(None, os.environ.get("RMB_REDIS_SERVERS", "").split(":"))]
BOUNDARIES = 16_378, 2_097_146
"""The sizes of a stream's value that servers before Redis 8.8 and Valkey 9.1 encode with one more byte."""

NUMBERS = [sign * 2**bits + step for bits in (0, 7, 12, 15, 23, 31, 62) for sign in (1, -1) for step in (-1, 0)]


@pytest.fixture
def source(store_of_worker):
    """Every type in each of its encodings."""
    rng = random.Random(1)
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.mset({"string": b"\0\xff", "number": -70_000, "compressed": "ab" * 5000, "empty": ""})
        sizes = (0, 63, 64, 125, 126, 4095, 4096, 16_377, 16_378, 16_379, 70_000)
        redis.rpush("list", *NUMBERS, *map(rng.randbytes, sizes), "abc" * 3000, *range(3000))
        redis.sadd("integers", *NUMBERS)
        for name, count in (("small", 3), ("large", 600)):
            redis.sadd(f"{name} set", 7, *(f"member {n}" for n in range(count)))
            redis.hset(f"{name} hash", mapping={f"field {n}": -n for n in range(count)})
            redis.zadd(f"{name} zset", {"top": "inf", "low": "-inf"} | {f"m{n}": n / 3 for n in range(count)})
        for number in range(1, 250):
            redis.xadd("stream", {"_": rng.randbytes(9) * 9, "n": number}, id=f"{2**40 + number}-1")
        for group in ("workers", "idle"):
            redis.xgroup_create("stream", group, id="0")
        for consumer in ("ann", "7"):
            redis.xreadgroup("workers", consumer, {"stream": ">"}, count=3)
        redis.xdel("stream", f"{2**40 + 2}-1", f"{2**40 + 249}-1")  # one is pending, one is the last
        redis.xgroup_create("empty stream", "workers", id="5-5", mkstream=True)
        for number, size in enumerate(BOUNDARIES, 1):
            fields = {"before": b"a" * (size - 1), "value": b"b" * size, "again": b"c" * size, "after": -1}
            redis.xadd("boundaries", fields, id=f"{number}-9")
            redis.xadd("boundaries", {"value": rng.randbytes(size)}, id=f"{number}-10")
        redis.xadd("drained", {"a": 1}, id=f"{2**64 - 1}-7", maxlen=0)
        redis.xgroup_create("unused", "workers", mkstream=True)
        for key in ("string", "stream", "small set"):
            redis.expire(key, 3600)
        yield redis


@pytest.fixture(params=SERVERS)
def other(request):
    if request.param is None:
        (pytest.fail if os.environ.get("REQUIRE_TOOLCHAINS") else pytest.skip)("no redis-server: see .ci/toolchains")
    with tempfile.TemporaryDirectory() as folder:
        words = [request.param, "--port", "0", "--unixsocket", f"{folder}/s", "--save", ""]
        with subprocess.Popen(words, cwd=folder, stdout=subprocess.DEVNULL) as server:
            try:
                while not os.path.exists(f"{folder}/s"):  # noqa: PTH110
                    assert server.poll() is None
                    time.sleep(0.01)
                with Redis(unix_socket_path=f"{folder}/s") as redis:
                    yield redis
            finally:
                server.kill()


def stream_content(redis, key):
    groups = [
        (
            [group[name] for name in ("name", "consumers", "last-delivered-id")],
            [
                (one["message_id"], one["consumer"], one["times_delivered"])
                for one in redis.xpending_range(key, group["name"], "-", "+", 100)
            ],
        )
        for group in redis.xinfo_groups(key)
    ]
    return redis.xrange(key), redis.xinfo_stream(key)["last-generated-id"], groups


def content(redis):
    read = {
        b"string": redis.get,
        b"list": lambda key: redis.lrange(key, 0, -1),
        b"set": redis.smembers,
        b"hash": redis.hgetall,
        b"zset": lambda key: redis.zrange(key, 0, -1, withscores=True),
        b"stream": lambda key: stream_content(redis, key),
    }
    return {key: (read[redis.type(key)](key), 0 < redis.ttl(key) <= 3600) for key in ALL.keys(redis)}


def test_a_stream_keeps_its_counters_and_delivery_times(source, tmp_path):
    def state():
        info = source.xinfo_stream("stream", full=True)
        groups = [(group["entries-read"], group["lag"], group["pending"]) for group in info["groups"]]
        return info["entries-added"], info["max-deleted-entry-id"], groups

    before = content(source), state()
    back_up(source, ALL, tmp_path / "x", pause_s=30)
    restore(source, ALL, tmp_path / "x", replace=True)
    assert (content(source), state()) == before


def test_a_backup_of_valkey_restores_into_redis(source, other, tmp_path):
    back_up(source, ALL, tmp_path / "x", pause_s=30)
    restore(other, ALL, tmp_path / "x")
    assert content(other) == content(source)
    assert "cmdstat_restore" not in other.info("commandstats")


@pytest.mark.release
def test_a_backup_of_redis_restores_into_valkey(source, other, tmp_path):
    before = content(source)
    back_up(source, ALL, tmp_path / "x", pause_s=30)
    restore(other, ALL, tmp_path / "x")
    back_up(other, ALL, tmp_path / "y", pause_s=30)
    source.flushall()
    restore(source, ALL, tmp_path / "y")
    assert content(source) == before


@pytest.mark.release
async def test_the_embedded_server_starts_on_the_snapshot_of_an_older_one(source, other, tmp_path):
    """Redis 7.0 stands in for Valkey 9.0, which encodes the boundary sizes in the same way."""
    version = tuple(map(int, other.info()["redis_version"].split(".")[:2]))
    if not (7, 0) <= version <= (7, 2):
        pytest.skip("this test needs Redis 7.0 or 7.2, or a Valkey")
    back_up(source, ALL, tmp_path / "x", pause_s=30)
    restore(other, ALL, tmp_path / "x")
    if "valkey_version" in other.info():
        for redis in (source, other):
            redis.hexpire("large hash", 3600, "field 1")
    other.save()
    (files := tmp_path / "store" / STORE_FOLDER).mkdir(parents=True)
    shutil.copy(f"{other.config_get('dir')['dir']}/dump.rdb", files / "appendonly.aof.1.base.rdb")
    (files / MANIFEST).write_text("file appendonly.aof.1.base.rdb seq 1 type b\n")
    server = await EmbeddedValkey.start(files.parent)
    try:
        with Redis.from_url(server.url) as redis:
            assert content(redis) == content(source)
    finally:
        await server.stop()


def stream_of_redis_8(kind, released=b"\0", producers=b"\0"):
    """The DUMP of a stream with one entry, which is pending in a group."""
    entry = bytes.fromhex("0000000000000001" * 2)
    moment = bytes.fromhex("18bbefe3a2010000")
    node = bytes.fromhex("1d 1d0000000a00 0101 0001 0101 816102 0001 0201 0001 0001 816202 0401 ff")
    group = b"\1g\1\1\1" + b"\1" + entry + moment + b"\1" + b"\1\1c" + moment * 2 + b"\1" + entry
    body = (
        b"\1\x10" + entry + node + bytes([1, 1, 1, 1, 1, 0, 0, 1]) + b"\1" + group + (released if kind == 27 else b"")
    )
    return bytes([kind]) + body + b"\x40\x64\x40\x64" + producers + b"\0\0" + bytes([kind - 13]) + bytes(9)


def restore_payload(redis, payload, path):
    with new_archive(path, Header("gateway", 1, "0.9.0", "2026", "Redis")) as archive:
        archive.add(Entry(b"new", payload))
    restore(redis, ALL, path, replace=True)


@pytest.mark.parametrize("kind", [26, 27])
def test_a_stream_of_redis_8_restores(source, kind, tmp_path):
    restore_payload(source, stream_of_redis_8(kind), tmp_path / "x")
    group = [b"g", 1, b"1-1"], [(b"1-1", b"c", 1)]
    assert stream_content(source, "new") == ([(b"1-1", {b"a": b"b"})], b"1-1", [group])


@pytest.mark.parametrize("state", [{"released": b"\1" + bytes(16)}, {"producers": b"\1\1p\0"}])
def test_state_that_only_redis_8_has_is_not_dropped(source, state, tmp_path):
    with pytest.raises(BackupFailed, match="restore into Redis or later"):
        restore_payload(source, stream_of_redis_8(27, **state), tmp_path / "x")


def test_a_list_of_redis_6_restores(source, tmp_path):
    """Its nodes are ziplists, as are its small hashes and sorted sets."""
    payload = (
        "0e01c33c4161046101000056200308090000016103412c78e0ff00e01a0001fe2f213811f106fd02fe8003c000"
        "8004f000008005d00020050106e0200540000180ff090089737f64b340a22b"
    )
    restore_payload(source, bytes.fromhex(payload), tmp_path / "x")
    assert source.lrange("new", 0, -1) == [
        b"a",
        b"x" * 300,
        b"0",
        b"12",
        *(b"%d" % -(2**n) for n in (7, 15, 23, 31, 63)),
    ]


def test_a_list_that_changes_meanwhile_fails_the_restore(source, tmp_path, monkeypatch):
    """As when the client library repeats a command."""

    def repeating(key, payload):
        for command in commands_for(key, payload):
            yield from (command, command)

    monkeypatch.setattr("rmb_peer.store.backup.commands_for", repeating)
    with pytest.raises(BackupFailed, match="changed during the restore"):
        restore_payload(source, source.dump("list"), tmp_path / "x")


def test_a_type_that_redis_lacks_changes_nothing(source, other, tmp_path):
    if "valkey_version" in other.info():
        pytest.skip("this redis-server is a Valkey")
    source.hexpire("small hash", 3600, "field 1")
    back_up(source, ALL, tmp_path / "x", pause_s=30)
    with pytest.raises(BackupFailed, match=r"type of the key.*small hash.*Valkey"):
        restore(other, ALL, tmp_path / "x")
    assert other.keys() == []


def test_a_store_that_fills_up_is_left_empty(source, other, tmp_path):
    source.mset({f"large {number}": os.urandom(100_000) for number in range(30)})
    back_up(source, ALL, tmp_path / "x", pause_s=30)
    other.config_set("maxmemory", other.info()["used_memory"] + 2_000_000)
    with pytest.raises((BackupFailed, exceptions.OutOfMemoryError), match="memory"):
        restore(other, ALL, tmp_path / "x")
    assert other.keys() == [] and "cmdstat_hset" in other.info("commandstats")


@pytest.mark.slow
def test_damaged_payloads_raise_only_value_error(source):
    rng = random.Random(2)
    for key in ("small set", "small hash", "small zset", "empty stream", "stream"):
        payload = source.dump(key)
        for _ in range(40):
            at = rng.randrange(len(payload))
            with suppress(ValueError):
                list(commands_for(b"key", payload[:at] + rng.randbytes(rng.randrange(3)) + payload[at + 1 :]))
