"""The embedded Valkey starts with what a power cut leaves at the end of its append-only file."""

import pytest

from rmb_peer.embedded.folder import EmbeddedServerFailed
from rmb_peer.embedded.valkey import STORE_FOLDER, EmbeddedValkey
from tests.support.services import valkey

MULTI = b"*1\r\n$5\r\nMULTI\r\n"
KEPT = b"*3\r\n$3\r\nSET\r\n$4\r\nkept\r\n$3\r\n\0\0\0\r\n"
TORN = b"*3\r\n$3\r\nSET\r\n$4\r\ntorn\r\n$1\r\n1\r\n"


def store(folder, tail):
    """Two files, as during a rewrite. The name that sorts last is the older one."""
    (files := folder / STORE_FOLDER).mkdir()
    names = {number: f"appendonly.aof.{number}.incr.aof" for number in (9, 10)}
    manifest = "".join(f"file {name} seq {number} type i\n" for number, name in names.items())
    (files / "appendonly.aof.manifest").write_text(manifest)
    (files / names[9]).write_bytes(KEPT)
    (files / names[10]).write_bytes(tail)
    return files / names[10]


@pytest.mark.parametrize(
    ("written", "zeros"), [(KEPT + TORN[:-5], 0), (b"", 9), (KEPT, 200_000), (TORN[:-3], 50), (MULTI + TORN, 50)]
)
async def test_an_unfinished_write_is_dropped(tmp_path, caplog, written, zeros):
    store(tmp_path, written + bytes(zeros))
    async with valkey(tmp_path) as (_, client):
        assert await client.keys() == [b"kept"]
        assert await client.get("kept") == bytes(3)
    assert ("ended in zero bytes" in caplog.text) == bool(zeros)


async def test_damage_before_the_end_is_left_to_the_operator(tmp_path):
    file = store(tmp_path, damaged := TORN[:-3] + bytes(50) + TORN)
    with pytest.raises(EmbeddedServerFailed, match="its append-only file is damaged"):
        await EmbeddedValkey.start(tmp_path)
    assert file.read_bytes() == damaged
