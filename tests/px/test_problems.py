"""Each problem of a member is in its status, as JSON and as text, and its severity decides the exit code."""

import asyncio
import json
import os
import re
import shutil
import time
from contextlib import suppress
from pathlib import Path

import pytest

from rmb_peer.px.commands import control
from tests.px.test_admin import redate
from tests.px.test_removal import px, start
from tests.support.documented_problems import documented_severities
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]


async def not_bootstrapped(members, patch):
    members.make("ab")
    members.start("a")


async def no_majority(members, patch):
    await start(members, "ab")
    await members.stop("b")


async def disk_full(members, patch):
    await start(members, "a")
    usage = shutil.disk_usage(members.folder)
    patch.setattr(shutil, "disk_usage", lambda path: usage._replace(free=0))


async def hang_disk(members, patch, name):
    await start(members, "ab")
    await members["a"].submit(b"one")
    patch.setattr("rmb_peer.px.safeguards.STALLED_S", 0.1)
    patch.setattr(members[name]._disk, "write", lambda write: None)
    members["a"]._own.add([b"two"])


async def commits_stalled(members, patch):
    await hang_disk(members, patch, "b")


async def disk_stalled(members, patch):
    await hang_disk(members, patch, "a")


async def disk_lost(members, patch):
    await no_majority(members, patch)
    shutil.rmtree(members.settings("b").data)
    members.start("b")


async def member_disconnected(members, patch):
    await start(members, "abc")
    await members.stop("c")


async def messages_rejected(members, patch):
    await start(members, "a")
    members["a"]._links.note_rejected("b#1", "Accept", "malformed")


async def pipe_unusable(members, patch):
    os.mkfifo(pipe := members.folder.with_name("unread"))
    await start(members, "a", out=f"file:{pipe}")


async def reader_behind(members, patch):
    await pipe_unusable(members, patch)
    patch.setattr("rmb_peer.px.admin.FAR_BEHIND", 1)
    await members["a"].submit(b"one")


async def output_failed(members, patch):
    await start(members, "a", out="file:out")
    output = members.folder / "out"
    while not output.is_dir():
        output.unlink(missing_ok=True)
        with suppress(FileExistsError):  # the member has created the file again
            output.mkdir()


async def setting_doubtful(members, patch):
    await start(members, "a")
    members.edit("a", lambda config: config.update(logs={}))
    members["a"].reload()


async def certificate_doubtful(members, patch):
    members.make("a")
    redate(members.folder, "root", -1, 10)
    members.start("a")


async def reload_rejected(members, patch):
    await start(members, "a")
    (members.folder / "a.pem").write_text("no certificate")
    members["a"].reload()


async def member_removed(members, patch):
    await start(members, "abc")
    await members.stop("a")
    assert await px(members, "members", "b", "remove", "a") == 0
    members.start("a")


async def voter_unlisted(members, patch):
    await start(members, "ab")
    members.edit("a", lambda config: config.update(servers=[]))
    members["a"].reload()


async def member_without_vote(members, patch):
    await start(members, "a")
    patch.setattr(members["a"]._links, "carriers", lambda: {"b": "tcp"})


async def clock_skew(members, patch):
    await start(members, "a")
    members["a"]._member.clocks.report("b#1", 1, time.monotonic())


async def journal_unverified(members, patch):
    await start(members, "abcde")  # a majority remains without the votes of a and c
    await members.stop("c")
    members["a"]._member.rejoin.begin(strict=True)


ROWS = [
    (not_bootstrapped, "critical", 1),
    (no_majority, "critical", 1),
    (disk_full, "critical", 1),
    (member_removed, "critical", 1),
    (commits_stalled, "critical", 1),
    (disk_stalled, "error", 1),
    (output_failed, "error", 1),
    (reload_rejected, "error", 1),
    (disk_lost, "warning", 1),  # it lasts only without a majority
    (voter_unlisted, "warning", 1),  # the majority needs that voter
    (member_disconnected, "warning", 0),
    (messages_rejected, "warning", 0),
    (pipe_unusable, "warning", 0),
    (reader_behind, "warning", 0),
    (setting_doubtful, "warning", 0),
    (certificate_doubtful, "warning", 0),
    (member_without_vote, "warning", 0),
    (clock_skew, "warning", 0),
    (journal_unverified, "warning", 0),
]


@pytest.mark.slow
@pytest.mark.parametrize(("cause", "severity", "exit_code"), ROWS)
async def test_a_problem_is_in_every_output(members, monkeypatch, capsys, cause, severity, exit_code) -> None:
    await cause(members, monkeypatch)
    settings = members.settings("a")
    await until(settings.socket.exists)

    async def is_shown() -> bool:
        capsys.readouterr()
        exits = {await asyncio.to_thread(control.status, settings, as_json=as_json) for as_json in (True, False)}
        document, _, text = capsys.readouterr().out.partition("\n")
        return exits == {exit_code} and any(
            problem["severity"] == severity and problem["cause"] in text and problem["remedy"] in text
            for problem in json.loads(document)["problems"]
            if problem["code"] == cause.__name__
        )

    await until(is_shown)


def test_every_code_is_tested_and_documented() -> None:
    source = "".join(path.read_text() for path in (ROOT / "rmb_peer/px").rglob("*.py"))
    rows = {(cause.__name__, severity) for cause, severity, _ in ROWS}
    assert set(re.findall(r'\bProblem\(\s*"(\w+)"', source)) == {code for code, _ in rows}
    assert set(documented_severities("px").items()) == rows


async def test_a_corrected_file_ends_the_rejection(members) -> None:
    await start(members, "a")
    file = members.folder / "a.json"
    for content, is_rejected in (("{", True), (file.read_text(), False)):
        file.write_text(content)
        members["a"].reload()
        assert ("reload_rejected" in str(members["a"].status()["problems"])) == is_rejected
