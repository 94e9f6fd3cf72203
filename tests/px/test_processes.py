"""Real members on loopback."""

import json
import shutil
import socket
import subprocess
import sys

import pytest

from rmb_peer.px.commands.dev import NAMES, DemoCluster, _wait


@pytest.fixture
def trial(tmp_path_factory):
    """Three members; a short path, because a socket's may not be long."""
    trial = DemoCluster(tmp_path_factory.mktemp("px"))
    for name in NAMES:
        trial.start(name)
    _wait(trial.leader, "nobody leads")
    yield trial
    trial.end()


def px(*arguments: object, text: str = "") -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "rmb_peer.px", *map(str, arguments)]
    return subprocess.run(command, input=text, capture_output=True, text=True, timeout=60)


def same_everywhere(trial: DemoCluster, count: int) -> list[str]:
    """The output of all, when it has so many lines."""
    _wait(lambda: all(len(trial.output(name)) >= count for name in NAMES), "outputs stay short")
    [output] = {tuple(trial.output(name)) for name in NAMES}
    assert len(output) == count
    return list(output)


@pytest.mark.smoke
def test_lines_come_out_once_whoever_is_killed(trial: DemoCluster) -> None:
    """The leader is killed in the middle of a program's messages, which it hands in again at another member."""
    first = px("send", trial.config("alpha"), "one", "two")
    assert (first.returncode, first.stdout, first.stderr) == (0, "1\n2\n", "")
    assert "leads; alpha, beta, gamma vote" in px("status", trial.config("beta")).stdout
    leader = trial.leader()
    survivor = next(name for name in NAMES if name != leader)
    trial.kill(leader)
    many = px("send", trial.config(survivor), text="".join(f"line {n}\n" for n in range(2000)))
    assert many.stdout.split() == [str(number) for number in range(3, 2003)]
    trial.start(leader)
    assert same_everywhere(trial, 2002) == ["one", "two", *(f"line {n}" for n in range(2000))]


@pytest.mark.release
def test_a_member_with_an_empty_folder_gets_everything_again(trial: DemoCluster) -> None:
    """Without a command; and then the cluster survives the loss of another one."""
    px("send", trial.config("alpha"), "kept")
    same_everywhere(trial, 1)
    shutil.rmtree(trial.folder / "gamma.data")
    _wait(lambda: trial.status("gamma").get("votes"), "gamma does not vote again")
    trial.kill("alpha")
    assert px("send", trial.config("gamma"), "goes on").stdout == "2\n"
    _wait(lambda: trial.output("gamma") == ["kept", "goes on"], "the output does not go on where it was")


@pytest.mark.release
def test_a_read_sees_what_was_confirmed_elsewhere(trial: DemoCluster) -> None:
    """At every member, at once, although two of them heard of the message later."""
    with socket.socket(socket.AF_UNIX) as line:
        line.connect(str(trial.folder / "gamma.data" / "px.sock"))
        answers = line.makefile()
        for number in range(1, 4):
            assert px("send", trial.config("alpha"), "more").stdout == f"{number}\n"
            line.sendall(b'{"read": true}\n')
            assert json.loads(answers.readline()) == {"number": number}


@pytest.mark.release
def test_voters_change_by_command(trial: DemoCluster) -> None:
    """At any member. Who is removed ends; started again, it is told so, and can be added."""
    assert px("members", trial.config("beta"), "remove", "gamma").stdout == "alpha, beta vote\n"
    assert trial.processes["gamma"].wait(60) == 0
    assert "was removed from the cluster" in (trial.folder / "gamma.log").read_text()
    trial.kill("gamma")
    trial.start("gamma")
    assert px("send", trial.config("beta"), "hello").stdout == "1\n"
    _wait(lambda: "gamma was removed" in px("status", trial.config("gamma")).stdout, "gamma is not told")
    assert "gamma was removed" in px("send", trial.config("gamma"), "rejected").stderr
    assert trial.status("gamma")["number"] == 0
    assert px("members", trial.config("beta"), "replace", "alpha", "gamma").stdout == "beta, gamma vote\n"
    assert px("send", trial.config("gamma"), "more").stdout == "2\n"
    wrong = px("members", trial.config("beta"), "add", "delta")
    assert (wrong.returncode, wrong.stderr) == (2, "px: delta cannot be reached\n")


@pytest.mark.release
def test_a_fifo_outlives_its_writers(trial: DemoCluster) -> None:
    """Each writer comes and goes; output goes to a file, and the journal is whole afterwards."""
    trial.kill("alpha")
    config = json.loads(trial.config("alpha").read_text())
    config["log"] |= {"in": ["fifo:lines"], "out": "file:agreed", "format": "json"}
    trial.config("alpha").write_text(json.dumps(config))
    trial.start("alpha")
    fifo, agreed = trial.folder / "lines", trial.folder / "agreed"
    _wait(fifo.exists, "no FIFO")
    for line in ("one", "two"):
        with fifo.open("w") as writer:
            writer.write(line + "\n")
        _wait(lambda line=line: agreed.exists() and line in agreed.read_text(), f"{line} does not come out")
    messages = [json.loads(line) for line in agreed.read_text().splitlines()]
    assert [(m["number"], m["from"], m["data"]) for m in messages] == [(1, "alpha", "one"), (2, "alpha", "two")]
    assert px("check", trial.folder / "alpha.data").stderr.endswith("is in use by another px; stop that one first\n")

    def has_stored_the_commit():  # that follows a heartbeat or two later
        sockets = shutil.ignore_patterns("*.sock")
        copy = shutil.copytree(trial.folder / "alpha.data", trial.folder / "copy", ignore=sockets, dirs_exist_ok=True)
        return "2 messages" in px("check", copy).stdout

    _wait(has_stored_the_commit, "the journal lacks the commit index")
    trial.end()
    assert "is intact: 2 messages" in px("check", trial.folder / "alpha.data").stdout
    assert px("check", trial.folder).returncode == 1
