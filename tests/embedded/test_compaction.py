"""The append-only file shrinks after its data has gone."""

import asyncio

import pytest

from rmb_peer.embedded.append_only_file import is_oversized
from tests.support.services import valkey
from tests.support.waiting import until

MIB = 2**20


@pytest.mark.slow
async def test_the_file_shrinks_without_further_writes_and_keeps_the_data(tmp_path, monkeypatch):
    monkeypatch.setattr("rmb_peer.embedded.valkey.COMPACT_EVERY_S", 0.02)

    async def is_small():
        return (await client.info("persistence"))["aof_current_size"] < MIB

    async with valkey(tmp_path) as (server, client):
        for value in (*[bytes(MIB)] * 24, b"kept"):
            await client.set("key", value)
        await until(is_small, equals=False)
        keeper = asyncio.create_task(server.keep_running())
        await until(is_small)
    await keeper
    async with valkey(tmp_path) as (_, client):
        assert await client.get("key") == b"kept"


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, True),
        ({"aof_current_size": 16 * MIB}, False),
        ({"used_memory": 3 * MIB}, False),
        ({"aof_last_write_status": "err"}, False),
        ({"aof_last_bgrewrite_status": "err"}, False),
        ({"room": 20 * MIB, "used_memory": 8 * MIB, "aof_last_write_status": "err"}, True),
        ({"room": 20 * MIB, "used_memory": 13 * MIB}, False),
        ({"room": 20 * MIB, "aof_buffer_length": 20 * MIB}, False),
    ],
)
def test_only_a_large_file_with_little_data_and_enough_room_is_compacted(changes, expected):
    fields = {"room": 1000 * MIB, "used_memory": MIB, "aof_current_size": 24 * MIB}
    fields |= {"aof_last_write_status": "ok", "aof_last_bgrewrite_status": "ok"} | changes
    assert (
        is_oversized("".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode(), fields["room"])
        is expected
    )


@pytest.mark.slow
async def test_a_disk_that_could_fill_between_two_regular_checks_is_checked_earlier(tmp_path, monkeypatch):
    room_bytes = 600 * MIB
    monkeypatch.setattr("rmb_peer.embedded.valkey.COMPACT_EVERY_S", 3600)
    monkeypatch.setattr("rmb_peer.embedded.disk_reserve.Reserve.room_bytes", lambda _: room_bytes)
    async with valkey(tmp_path) as (server, _):
        keeper = asyncio.create_task(server.keep_running())
        await until(lambda: not server.disk.is_tight)
        room_bytes = 100 * MIB
        await until(lambda: server.disk.is_tight)
    await keeper
