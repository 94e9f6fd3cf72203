"""The bytes of a paused reader wait on disk: within limits, encrypted, and never lost in silence."""

import asyncio
import os
import random

import pytest

from rmb_peer.connections.connection import Reset
from rmb_peer.connections.core import limits
from rmb_peer.connections.spill_file import SpillFile
from tests.connections.test_sharing import Link
from tests.connections.test_sharing import _disk as _disk
from tests.connections.test_sharing import _virtual_clock as _virtual_clock

DATA = random.Random(0).randbytes(200_000)


@pytest.fixture(autouse=True)
def _no_threshold(monkeypatch):
    monkeypatch.setattr(limits, "SPILL_FROM_BYTES", 0)


async def paused_upload(link, *, is_complete=False):
    client, server = link.connect()
    if is_complete:
        server.write_end()
    await client.write(DATA)
    client.write_end()
    await asyncio.sleep(2)
    return server


async def read_all(reader):
    got = b""
    while data := await reader.read():
        got += data
    return got


@pytest.mark.parametrize("is_complete", [False, True])
def test_readers_that_resume_get_their_bytes_and_the_space_is_used_again(is_complete, tmp_path):
    async def check():
        first, second = [await paused_upload(link, is_complete=is_complete) for _ in range(2)]
        usage = link.usage[1]
        assert usage.unread == 0 and not any(tmp_path.iterdir())
        assert await read_all(first) == DATA
        third, file = await paused_upload(link), usage.spill._file
        stored = file.read()
        assert len(stored) <= usage.spilled and DATA[:16] not in stored
        assert await read_all(second) == await read_all(third) == DATA and file.closed

    link = Link(0.01)
    link.run(check())


@pytest.mark.parametrize("is_disk_failing", [False, True])
def test_the_file_shrinks_while_blocks_remain(is_disk_failing, monkeypatch):
    chance = random.Random(0)
    spill = SpillFile()
    held = [(spill.put(DATA[at : at + 20]), DATA[at : at + 20]) for at in range(200)]
    if is_disk_failing:
        monkeypatch.setattr(os, "pwrite", lambda *_: 0)
    while held:
        size_bytes = os.fstat(spill._file.fileno()).st_size
        assert is_disk_failing or size_bytes <= 4 * len(held) * limits.BLOCK_BYTES
        if chance.random() < 0.4 and (block := spill.put(data := chance.randbytes(30))):
            held.append((block, data))
        block, data = held.pop(chance.randrange(len(held)))
        assert spill.get(block) == data
        spill.free(block)
    assert spill._file is None


@pytest.mark.parametrize("limit", ["DISK_PEER_BYTES", "DISK_TOTAL_BYTES", "DISK_FREE_BYTES", "TMPDIR"])
def test_what_the_disk_does_not_take_stays_in_memory(limit, monkeypatch, tmp_path, caplog):
    async def check():
        reader = await paused_upload(link)
        assert link.usage[1].spilled == (0 if fails else limits.BLOCK_BYTES)
        assert await read_all(reader) == DATA

    fails = limit in ("DISK_FREE_BYTES", "TMPDIR")
    if limit == "TMPDIR":
        monkeypatch.setenv(limit, str(tmp_path / "missing"))
    else:
        monkeypatch.setattr(limits, limit, 2**80 if fails else limits.BLOCK_BYTES)
    link = Link(0.01)
    link.run(check())
    assert caplog.text.count("set TMPDIR") == fails


@pytest.mark.parametrize("is_complete", [False, True])
def test_a_damaged_file_is_no_clean_end(is_complete):
    async def check():
        reader = await paused_upload(link, is_complete=is_complete)
        file = link.usage[1].spill._file
        file.truncate(file.seek(-16, os.SEEK_END))  # a later write fills it with zeros, which one byte may equal
        with pytest.raises(Reset, match="temporary file"):
            await read_all(reader)

    link = Link(0.01)
    link.run(check())


def test_readers_get_small_pieces_while_many_have_paused():
    async def check():
        link.peers[1].budget.add(spilled=2 * limits.PEER_BYTES)
        client, server = link.connect()
        await client.write(DATA)
        client.write_end()
        first = await server.read()
        assert len(first) <= limits.PIECE_BYTES and first + await read_all(server) == DATA
        link.peers[1].budget.add(spilled=-2 * limits.PEER_BYTES)

    link = Link(0.01)
    link.run(check())
