"""Backups, and clusters that have lost their majority."""

import asyncio
import json
import random
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from rmb_peer.px.cli import main
from rmb_peer.px.commands.dev import NAMES, DemoCluster, _wait
from tests.px.test_processes import px
from tests.px.test_writer import compacted, flip
from tests.support.waiting import until


@pytest.mark.release
async def test_a_backup_of_one_member_founds_a_cluster_at_another(members, capsys) -> None:
    """An old member cannot return, and a reader that had seen more is taken back."""
    members.make("abc", keep_bytes=1 << 18)
    members.start("abc")
    await members.fill("b", 20)
    file, old = str(members.folder / "backup"), members["b"].status()["cluster"]
    assert await asyncio.to_thread(main, ["backup", str(members.settings("a").file), file]) == 0
    assert "20 messages" in capsys.readouterr().out
    await members.fill("c", 3)
    await members.stop("abc")
    restore = ["restore", str(members.settings("b").file), file]
    assert main(restore) == 2, "nothing is overwritten"
    for name in "ab":
        shutil.rmtree(members.settings(name).data)
    assert main(restore) == 0
    members.start("ab")
    await members.vote("ab")
    members.start("c")
    await until(lambda: "belongs to the cluster" in members["c"].status()["not_connected"]["a"])
    assert await members["a"].submit(b"new") == 21
    assert members.words["a"].words == [*map(str, range(20)), "new"]
    status = members["a"].status()
    assert status["recovered"] == {"cluster": old, "number": 20}
    assert await asyncio.to_thread(main, ["backup", str(members.settings("a").file), file]) == 0
    notice = {"cluster": status["cluster"], "recovered": True, "after": 20}
    for question, expected in [
        ({"follow": 24, "cluster": old}, [notice, 21]),
        ({"follow": 20}, [20, notice, 21]),
        ({"follow": 20, "cluster": status["cluster"]}, [20, 21]),
    ]:
        assert [line.get("number", line) for line in await members.ask("a", len(expected), **question)] == expected


@pytest.mark.slow
@pytest.mark.parametrize("harm", ["cut", "changed", "changed in the last block", "text"])
async def test_a_backup_that_is_not_whole_is_refused(members, capsys, harm: str) -> None:
    """By `check` and by `restore`, which leaves nothing behind."""
    members.make("ab")
    compacted(members.settings("a").data)
    file = members.folder / "backup"
    assert main(["backup", str(members.settings("a").file), str(file)]) == 0
    assert main(["check", str(file)]) == 0
    assert main(["backup", str(members.settings("a").file), str(file)]) == 1, "a stopped member may know less"
    whole = file.read_bytes()
    if harm.startswith("changed"):
        flip(file, whole.rindex(b"text 5" if harm == "changed" else b"text 36"))
    else:
        file.write_bytes(whole[:-100] if harm == "cut" else b"notes")
        assert main(["backup", str(members.settings("a").file), str(file)]) == 2, "it may be something else"
    capsys.readouterr()
    assert main(["check", str(file)]) == main(["restore", str(members.settings("b").file), str(file)]) == 1
    assert capsys.readouterr().err.count(f"px: {file}") == 2
    assert not members.settings("b").data.exists()


@pytest.mark.release
def test_two_of_three_folders_are_deleted(tmp_path) -> None:
    """No answer is given, the status says what to do, and every confirmed message comes back; then from a backup."""
    trial = DemoCluster(tmp_path, format="json")
    lines, data = [f"line {number}" for number in range(3000)], trial.folder / "alpha.data"

    def lose(*names: str) -> None:
        for name in names:
            trial.kill(name)
            shutil.rmtree(trial.folder / f"{name}.data")
            (trial.folder / f"{name}.out").unlink()

    def printed(name: str, count: int) -> list:
        _wait(lambda: len(trial.output(name)) == count and trial.status(name)["votes"], f"{name} does not catch up")
        return [json.loads(line).get("data", "recovered") for line in trial.output(name)]

    try:
        for name in NAMES:
            trial.start(name)
        _wait(lambda: trial.status("alpha"), "alpha does not start")
        assert px("send", trial.config("alpha"), text="\n".join(lines)).stdout.split()[-1] == "3000"
        lose("beta", "gamma")
        trial.start("beta")
        trial.start("gamma")
        _wait(lambda: len((now := trial.status("alpha"))["lost_disks"]) == 2 and not now["majority"], "not noticed")
        status = px("status", trial.config("alpha"))
        assert (status.returncode, "px recover" in status.stdout) == (1, True)
        assert "in use" in px("recover", data, "--yes").stderr
        lose("beta", "gamma")
        trial.kill("alpha")
        before = {path: path.read_bytes() for path in data.iterdir() if path.is_file()}
        assert "Nothing was changed" in px("recover", data).stdout
        assert before == {path: path.read_bytes() for path in before}
        assert "with 3000 messages" in px("recover", data, "--yes").stdout
        for name in NAMES:
            trial.start(name)
        assert printed("beta", 3001) == printed("gamma", 3001) == [*lines, "recovered"]
        assert px("send", trial.config("gamma"), "more").stdout == "3001\n"
        assert "3001 messages" in px("backup", trial.config("beta"), tmp_path / "backup").stdout
        lose(*NAMES)
        assert px("restore", trial.config("gamma"), tmp_path / "backup").returncode == 0
        trial.start("gamma")
        trial.start("alpha")
        assert printed("alpha", 3003) == [*lines, "recovered", "more", "recovered"]
    finally:
        trial.end()


@pytest.mark.long_simulation
@pytest.mark.timeout(900)
def test_kills_and_backups_while_history_is_dropped(tmp_path) -> None:
    """Every output has each number's own line or names a gap; the disks stay small."""
    trial, r, rounds, size = DemoCluster(tmp_path, format="json", keep_bytes=1 << 20), random.Random(1), 20, 10_000
    try:
        for name in NAMES:
            trial.start(name)
        for first in range(1, rounds * size, size):
            _wait(lambda: all(trial.status(name).get("votes") for name in NAMES), "not all vote")
            taker, victim, copied = r.sample(NAMES, 3)
            with ThreadPoolExecutor() as pool:
                text = "".join(f"{number:400}\n" for number in range(first, first + size))
                sent = pool.submit(px, "send", trial.config(taker), text=text)
                backup = pool.submit(px, "backup", trial.config(copied), tmp_path / "backup")
                at = first + r.randrange(size)
                _wait(lambda name=taker, at=at: trial.status(name)["number"] >= at, "nothing is agreed")
                trial.kill(victim)
            assert sent.result().stdout.split() == list(map(str, range(first, first + size)))
            assert backup.result().returncode == 0, backup.result().stderr
            (tmp_path / "backup").unlink()
            assert main(["check", str(trial.folder / f"{victim}.data")]) == 0
            if r.random() < 0.2:
                shutil.rmtree(trial.folder / f"{victim}.data")
            with (trial.folder / f"{victim}.out").open("r+b") as out:
                out.truncate(out.read().rfind(b"\n") + 1)  # a kill may cut a line, which then comes again
            trial.start(victim)
        _wait(lambda: all(trial.status(name).get("number") == rounds * size for name in NAMES), "not all are level")
        assert len({trial.status(name)["digest"] for name in NAMES}) == 1
    finally:
        trial.end()
    for name in NAMES:
        last = 0
        for line in map(json.loads, trial.output(name)):
            begin, end = line.get("gap") or (line["number"], int(line["data"]))
            assert begin <= last + 1
            assert begin == end or "gap" in line
            last = end
        assert last == rounds * size
        assert sum(path.stat().st_size for path in (trial.folder / f"{name}.data").iterdir()) < 8 << 20
        assert "Traceback" not in (trial.folder / f"{name}.log").read_text()


@pytest.mark.slow
async def test_a_cluster_that_began_anew_leaves_the_backup(members, capsys) -> None:
    members.make("a")
    file = members.folder / "backup"
    contents = set()
    for code in (0, 1):
        members.start("a")
        await members.fill("a", 1)
        assert await asyncio.to_thread(main, ["backup", str(members.settings("a").file), str(file)]) == code
        contents.add(file.read_bytes())
        await members.stop("a")
        shutil.rmtree(members.settings("a").data)
    assert len(contents) == 1 and "another cluster" in capsys.readouterr().err
