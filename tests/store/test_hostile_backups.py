"""Hostile backup files with a correct digest, restored by the real commands into a real Valkey."""

import hashlib
import json
import struct
import tracemalloc
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO

import pytest
from redis import Redis

from relay.commands import restore as relay_restore
from relay.commands.backup import RELAY
from rmb_peer.commands import restore as gateway_restore
from rmb_peer.commands.backup import GATEWAY
from rmb_peer.store.backup import BATCH_BYTES
from tests.support import hostile

ENTRY = struct.Struct(">IQQ")


def archive(header, entries, rng=None):
    """The bytes of a backup. With `rng`, some lengths are wrong."""
    parts = [json.dumps(header).encode() + b"\n"]
    for key, value, expires_ms in entries:
        lengths = len(key), len(value)
        if rng and rng.random() < 0.01:
            lengths = hostile.number(rng, 32), hostile.number(rng)
        parts.append(ENTRY.pack(*lengths, expires_ms) + key + value)
    body = b"".join(parts) + ENTRY.pack(0xFFFF_FFFF, len(entries), 0)
    return body + hashlib.sha256(body).digest()


def hostile_entry(rng, kept, values):
    key, value, expires_ms = b"relay." + hostile.text(rng).encode(), rng.choice(values), 0
    match rng.randrange(16):
        case 0:
            key = rng.choice([hostile.blob(rng), b"other", *map(str.encode, (kept.format_key, *kept.made_anew))])
        case 1:
            value = rng.choice([hostile.blob(rng), value[:-1], value + value])
        case 2 | 3:
            expires_ms = hostile.number(rng)
    return key, value, expires_ms


def run(command, path, url):
    output = StringIO()
    with redirect_stdout(output), redirect_stderr(output):
        return command.main([str(path), "--redis", url]), output.getvalue()


@pytest.mark.release
@pytest.mark.parametrize(
    ("command", "kept"), [(gateway_restore, GATEWAY), (relay_restore, RELAY)], ids=["gateway", "relay"]
)
def test_hostile_backups(command, kept, store_of_worker, tmp_path):
    """No traceback or control character, bounded memory, and a good backup can be restored afterwards."""
    header = {"rmb-backup": 1, "of": kept.of, "format": 1, "release": "0.1.0", "made_at": "2020", "server": "Valkey"}
    path, good = tmp_path / "hostile", tmp_path / "good"
    marks = [b"rmb:durable:lost", b"rmb:progress"] if kept is GATEWAY else []
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.set("string", "value")
        redis.rpush("list", *range(300))
        redis.hset("hash", "restoring", 1)
        redis.xadd("stream", {"a": "b"})
        values = [redis.dump(key) for key in ("string", "list", "hash", "stream")]
        good.write_bytes(archive(header, [(b"relay.good", values[0], 0)]))
        for rng in hostile.rounds(30):
            redis.flushall()
            if kept.prefixes:
                redis.set("other", "untouched")
            entries = hostile.disordered(rng, [hostile_entry(rng, kept, values) for _ in range(rng.randrange(8))])
            data = archive(hostile.mutated_json(rng, header) if rng.random() < 0.3 else header, entries, rng)
            path.write_bytes(data[: rng.randrange(len(data))] if rng.random() < 0.05 else data)
            tracemalloc.start()
            try:
                code, output = run(command, path, store_of_worker)
                assert tracemalloc.get_traced_memory()[1] < 2 * BATCH_BYTES
            finally:
                tracemalloc.stop()
            assert all(line.isprintable() for line in output.split("\n")) and len(output) < 5000
            if code == 0:
                assert redis.hkeys(kept.format_key) == [b"version", b"release"]
                assert not redis.exists(*kept.made_anew)
                redis.delete(kept.format_key, *kept.keys(redis))
            else:
                assert code == 1 and output.count("\n") == 1
            assert run(command, good, store_of_worker)[0] == 0
            assert {*kept.keys(redis)} == {b"relay.good", *marks} and redis.get("relay.good") == b"value"
            assert redis.get("other") == (b"untouched" if kept.prefixes else None)
