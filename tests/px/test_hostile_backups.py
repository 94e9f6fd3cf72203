"""Backup files with hostile content. Their blocks are hashed correctly, so the values reach the decoders."""

import io
import json
import shutil
import tracemalloc
import zipfile

import pytest

from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.cli import main
from rmb_peer.px.storage.blocks import HASH_BYTES, NO_HASH, has_block, pack, read_block
from tests.px.members import Members
from tests.px.test_writer import compacted
from tests.support import hostile

BYTES_MAX = 32 << 20
HUGE_BLOCK = b"px1\n" + b"\xff" * 4 + NO_HASH


class Backup:
    """The files of an intact backup, and a member to restore it at."""

    def __init__(self, folder, capsys) -> None:
        members = Members(folder / "cluster")
        members.make("ab")
        compacted(data := members.settings("a").data)
        paths = [path for path in sorted(data.iterdir()) if path.name not in ("lock", ".gitignore")]
        self.files = {path.name: path.read_bytes() for path in paths}
        self.path, self.target, self.capsys = folder / "backup", members.settings("b"), capsys

    def write(self, files, compression=zipfile.ZIP_STORED) -> None:
        with zipfile.ZipFile(self.path, "w", compression) as backup:
            for name, content in files.items():
                backup.writestr(name, content)

    def run(self, *arguments):
        """Return the exit code and the error text, which must be one printable line at most."""
        tracemalloc.start()
        try:
            code = main([*map(str, arguments)])
            assert tracemalloc.get_traced_memory()[1] < BYTES_MAX
        finally:
            tracemalloc.stop()
        out, err = self.capsys.readouterr()
        assert (out.replace("\n", "") + err.removesuffix("\n")).isprintable()
        assert bool(code) == bool(err)
        return code, err

    def restore(self):
        result = self.run("restore", self.target.file, self.path)
        assert (self.target.data / "member.json").exists() == (result[0] == 0)
        shutil.rmtree(self.target.data, ignore_errors=True)
        return result


@pytest.fixture
def backup(tmp_path, capsys):
    return Backup(tmp_path, capsys)


def mutated_blocks(rng, name, content):
    file, blocks = io.BytesIO(content), []
    while block := read_block(file):
        blocks.append(block)
    bodies, at = [block.body for block in blocks], rng.randrange(len(blocks))
    if rng.random() < 0.15 or (name.endswith("snapshot") and at == 0):
        bodies[at] = hostile.blob(rng)
    else:
        message = (pb.Block if name.endswith("px") else pb.Checkpoint).FromString(bodies[at])
        bodies[at] = hostile.mutate_message(rng, message, 0.15).SerializeToString()
    before, result = blocks[0].before, b""
    for body in hostile.disordered(rng, bodies) if rng.random() < 0.2 else bodies:
        result += pack(before, body)
        before = result[-HASH_BYTES:]
    return result


@pytest.mark.slow
def test_a_hostile_backup_is_restored_or_rejected_in_one_line(backup) -> None:
    for rng in hostile.rounds(25):
        files = dict(backup.files)
        name = rng.choice([*files, "00000004.px", "00000004.snapshot"])
        if name == "member.json":
            files[name] = json.dumps(hostile.mutated_json(rng, json.loads(files[name])))
        else:
            files[name] = mutated_blocks(rng, name, files[name])
        if rng.random() < 0.4:
            files = {name: content for name, content in files.items() if name >= "00000004"}
        if rng.random() < 0.2:
            files["x" + hostile.text(rng, 300)] = b"other"
        backup.write(files, rng.choice((zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)))
        if rng.random() < 0.25:
            content = bytearray(backup.path.read_bytes())
            content[rng.choice((rng.randrange(60), -1 - rng.randrange(min(400, len(content)))))] = rng.randrange(256)
            backup.path.write_bytes(content)
        seed = backup.capsys.readouterr().out
        try:
            backup.run("check", backup.path)
            backup.restore()
        except Exception as error:
            error.add_note(seed)
            raise
    backup.write(backup.files, zipfile.ZIP_DEFLATED)
    assert backup.restore() == (0, "")


@pytest.mark.ci_rows("member.json")
@pytest.mark.slow
@pytest.mark.parametrize("name", ["member.json", "00000004.px"])
def test_a_backup_that_unpacks_to_much_more_than_its_size_is_rejected(backup, name) -> None:
    backup.write(backup.files | {name: bytes(40 << 20)}, zipfile.ZIP_DEFLATED)
    for code, error in (backup.run("check", backup.path), backup.restore()):
        assert (code, "more than 20 times its size" in error) == (1, True)


@pytest.mark.parametrize("change", [{"member": 5}, {"application": "\x1b[2J"}, {"cluster": ["x"]}])
def test_an_identity_must_consist_of_printable_strings(backup, change) -> None:
    backup.write(backup.files | {"member.json": json.dumps(json.loads(backup.files["member.json"]) | change)})
    assert "member.json is damaged" in backup.restore()[1]


def test_a_block_that_claims_4_gib_allocates_only_what_the_file_holds(backup, tmp_path) -> None:
    (tmp_path / "cluster/a.data/00000004.snapshot").write_bytes(HUGE_BLOCK + b"short")
    assert backup.run("check", tmp_path / "cluster/a.data")[0] == 1


def test_the_search_for_an_intact_block_is_linear() -> None:
    """Many false headers count as damage instead of being hashed one by one."""
    assert not has_block(HUGE_BLOCK * 1000)
    assert has_block((b"px1\n" + (10_000).to_bytes(4, "little")) * 10_000)
