"""Output files and named pipes that are rotated, replaced, or lose their reader."""

import asyncio
import os
import shutil
import sys
import threading
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest

from rmb_peer.px import cli
from rmb_peer.px.api import pipes
from rmb_peer.px.api.clients import Window
from rmb_peer.px.api.pipe_ends import Output, Place
from rmb_peer.px.commands.backup import back_up, restore
from rmb_peer.px.commands.control import describe
from rmb_peer.px.node import Node, NodeError
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch) -> None:
    monkeypatch.setattr(pipes, "AGAIN_S", 0.01)


def warned(members, text: str) -> bool:
    return any(text in line for line in describe(members["a"].status()))


def printed(members) -> int:
    return pipes.read_note(members.settings("a").data)[0]


def open_reader(path):
    return os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0)


async def read(reader, size: int) -> bytes:
    data = bytearray()
    await until(lambda: data.extend(reader.read(size - len(data)) or b"") or len(data) == size)
    return bytes(data)


def with_named_pipe(members):
    members.make("a", out="file:agreed")
    os.mkfifo(path := members.folder / "agreed")
    return path


@pytest.mark.parametrize("creates", [False, True])
async def test_a_rotated_file_is_reopened_before_the_next_line(members, creates) -> None:
    members.make("a", out="file:agreed")
    members.start("a")
    await members["a"].submit(b"one")
    await until(lambda: printed(members) == 1)
    path = members.folder / "agreed"
    old = path.rename(path.with_suffix(".1"))
    if creates:
        path.touch()
    await members["a"].submit(b"two")
    await until(lambda: printed(members) == 2)
    assert (old.read_text(), path.read_text()) == ("one\n", "two\n")


async def test_a_file_that_cannot_be_reopened_is_shown_and_loses_nothing(members) -> None:
    members.make("a", out="file:logs/agreed")
    (logs := members.folder / "logs").mkdir()
    members.start("a")
    logs.rename(members.folder / "gone")
    await members["a"].submit(b"one")
    await until(lambda: warned(members, "logs/agreed"))
    assert printed(members) == 0
    logs.mkdir()
    await until(lambda: printed(members) == 1)
    assert ((logs / "agreed").read_text(), warned(members, "logs/agreed")) == ("one\n", False)


@pytest.mark.parametrize("recreated", [False, True])
@pytest.mark.parametrize("consumed", [b"one\n", b"one\ntw"])
async def test_the_next_reader_starts_with_the_first_unread_line(members, consumed, recreated) -> None:
    path = with_named_pipe(members)
    members.start("a")
    for line in (b"one", b"two"):
        await members["a"].submit(line)
    assert warned(members, "has no reader")
    with open_reader(path) as reader:
        assert await read(reader, len(consumed)) == consumed
    await until(lambda: warned(members, "has no reader") and printed(members) == 1)
    if recreated:
        path.unlink()
        await until(lambda: warned(members, "No such file"))
        os.mkfifo(path)
    await members["a"].submit(b"three")
    with open_reader(path) as reader:
        assert await read(reader, 10) == b"two\nthree\n"
        await until(lambda: printed(members) == 3)
        assert not members["a"].status()["warnings"]
    await until(lambda: warned(members, "has no reader"))


async def test_unread_lines_in_a_pipe_survive_a_restart_of_the_member(members, monkeypatch) -> None:
    monkeypatch.setattr("rmb_peer.px.node.DRAIN_S", 0)
    path = with_named_pipe(members)
    with open_reader(path) as reader:
        members.start("a")
        await asyncio.gather(members["a"].submit(b"one"), members["a"].submit(b"two"))
        assert await read(reader, 4) == b"one\n"
        await until(lambda: printed(members))
    await members.stop("a")
    path.unlink()
    members.start("a")
    await until(lambda: printed(members) == 2)
    assert path.read_text() == "two\n"


@pytest.mark.parametrize("kind", ["pipe", "file"])
async def test_a_dead_standard_output_is_shown_and_prints_nothing(members, monkeypatch, kind) -> None:
    members.make("a")
    reader, writer = os.pipe()
    path = members.folder / "redirected"
    with os.fdopen(writer, "w") as pipe, path.open("w") as file:
        monkeypatch.setattr(sys, "stdout", pipe if kind == "pipe" else file)
        members.nodes["a"] = Node(replace(members.settings("a"), inputs=()))
        members.tasks["a"] = asyncio.ensure_future(members["a"].run())
        os.close(reader)
        path.unlink()
        await members["a"].submit(b"one")
        await until(lambda: warned(members, "standard output"))
        await members.stop("a")
    assert printed(members) == 0


async def test_an_input_pipe_is_reopened_when_it_is_replaced(members) -> None:
    members.make("a", **{"in": ["fifo:lines"]})
    members.start("a")
    path, other = members.folder / "lines", members.folder / "other"
    path.write_text("one")
    other.write_text("kept")
    other.replace(path)
    await until(lambda: warned(members, "is not a FIFO"))
    assert path.read_text() == "kept"
    path.unlink()
    await until(lambda: path.is_fifo() and not warned(members, "is not a FIFO"))
    path.write_text("two\n")
    await until(lambda: members.words["a"].words == ["one", "two"])


async def without_majority(members, monkeypatch):
    monkeypatch.setattr("rmb_peer.px.node.DRAIN_S", 0.5)
    members.make("ab")
    members.edit("a", lambda config: config["log"].update({"in": ["fifo:lines"]}))
    members.start("ab")
    await members.vote("ab")
    await members.stop("b")
    (path := members.folder / "lines").write_text("one\n")
    await until(lambda: members["a"]._clients._waiting)
    return path


@pytest.mark.slow
async def test_read_and_unread_input_lines_survive_stops_without_a_majority(members, monkeypatch) -> None:
    monkeypatch.setattr(Window, "MESSAGES", 1)
    path = await without_majority(members, monkeypatch)
    for line in ("twö\n", "three\n"):
        path.write_text(line)
        await members.stop("a")
        members.start("a")
    file = members.settings("a").data / "uncommitted.json"
    saved = file.read_bytes()
    members.start("b")
    await until(lambda: not file.exists())
    await members.stop("a")
    file.write_bytes(saved)  # as after a crash just before its deletion
    members.start("a")
    await until(lambda: not file.exists())
    assert members.words["a"].words == ["one", "twö", "three"]


@pytest.mark.slow
async def test_a_stop_fails_if_input_lines_cannot_be_saved(members, monkeypatch) -> None:
    await without_majority(members, monkeypatch)
    (members.settings("a").data / "uncommitted.json").mkdir()
    with pytest.raises(NodeError, match="may be lost"):
        await members.stop("a")


@pytest.mark.parametrize("writer_stays", [False, True])
async def test_a_line_that_spans_a_restart_is_neither_cut_nor_joined_to_another(
    members, monkeypatch, writer_stays
) -> None:
    monkeypatch.setattr("rmb_peer.px.node.DRAIN_S", 0)
    members.make("a", **{"in": ["fifo:lines"]})
    members.start("a")
    path = members.folder / "lines"
    with path.open("wb", buffering=0) as writer:
        writer.write(b"one\ntw")
        await until(lambda: members.words["a"].words == ["one"])
        source, _ = members["a"]._pipes._inputs[0]
        await members.stop("a")
        await until(lambda: source._file < 0)
        if not writer_stays:
            writer.close()
        members.start("a")
        path.write_text("o\n")
        await until(lambda: len(members.words["a"].words) == 2)
    assert members.words["a"].words == ["one", "two" if writer_stays else "o"]


async def test_a_stop_keeps_an_unfinished_line_of_standard_input_in_a_file(members, monkeypatch) -> None:
    monkeypatch.setattr("rmb_peer.px.node.DRAIN_S", 0)
    monkeypatch.setattr("rmb_peer.px.node._without_standard_streams", lambda settings: replace(settings, output=""))
    members.make("a", **{"in": ["-"]})
    earlier = set(threading.enumerate())
    saved = members.settings("a").data / "unfinished-lines"
    for whole, begun in (("one", "tw"), ("three", "fo")):
        reader, writer = os.pipe()
        with os.fdopen(reader) as stdin, os.fdopen(writer, "wb", buffering=0) as pipe:
            monkeypatch.setattr(sys, "stdin", stdin)
            pipe.write(f"{whole}\n{begun}".encode())
            members.start("a")
            await until(lambda whole=whole: whole in members.words["a"].words)
            await members.stop("a")
            await until(lambda: all(thread.name != "input" for thread in set(threading.enumerate()) - earlier))
        with saved.open("a") as file:
            file.write("torn")
    assert members.words["a"].words == ["one", "three"]
    assert saved.read_text() == "tw\ntorn\nfo\ntorn"


@pytest.mark.parametrize(("before", "after"), [("one\ntw", "one\n"), ("tw", ""), ("on", "on\n"), ("one\n", "one\n")])
def test_an_unfinished_last_line_of_a_file_is_completed_or_ended(tmp_path, before, after) -> None:
    (path := tmp_path / "agreed").write_text(before)
    with closing(Output(str(path))) as output:
        while output.write(b"two\nthree\n") < 10:
            pass
    assert path.read_text() == after + "two\nthree\n"


@pytest.mark.slow
async def test_stored_lines_can_be_carried_over_a_recovery(members, monkeypatch, capsys) -> None:
    await without_majority(members, monkeypatch)
    await members.stop("a")
    data = members.settings("a").data
    assert cli.main(["recover", str(members.settings("b").data), "--yes"]) == 0
    assert "uncommitted.json" in capsys.readouterr().out
    old = data.rename(data.with_name("old"))
    data.mkdir()
    shutil.copy(old / "uncommitted.json", data)
    members.start("ab")
    await until(lambda: not (data / "uncommitted.json").exists())
    assert members.words["a"].words == ["one"]


async def print_and_stop(members, word: str) -> list[str]:
    members.start("a")
    await members["a"].submit(word.encode())
    path = members.folder / "agreed"
    await until(lambda: word in path.read_text())
    await members.stop("a")
    return path.read_text().split()


@pytest.mark.ci_rows("False")
@pytest.mark.slow
@pytest.mark.parametrize("output_is_deleted", [False, True])
async def test_an_emptied_member_prints_what_its_output_file_lacks(members, output_is_deleted) -> None:
    members.make("abc")
    members.edit("a", lambda config: config["log"].update(out="file:agreed"))
    members.start("bc")
    await print_and_stop(members, "one")
    shutil.rmtree(members.settings("a").data)
    if output_is_deleted:
        (members.folder / "agreed").unlink()
    assert await print_and_stop(members, "two") == ["one", "two"]


@pytest.mark.slow
async def test_restores_and_a_new_cluster_neither_repeat_nor_skip_output(members) -> None:
    members.make("a", out="file:agreed")
    settings = members.settings("a")
    await print_and_stop(members, "one")
    back_up(settings.data, backup := members.folder / "backup", 1)
    await print_and_stop(members, "two")
    for word in ("three", "four"):
        shutil.rmtree(settings.data)
        restore(settings, backup)
        await print_and_stop(members, word)
    shutil.rmtree(settings.data)
    assert await print_and_stop(members, "five") == ["one", "two", "three", "four", "five"]


def test_a_reader_that_returns_at_once_gets_no_line_twice(tmp_path, monkeypatch) -> None:
    """It opens the pipe and starts a line just after the member found the pipe without a reader."""
    os.mkfifo(path := tmp_path / "agreed")
    with open_reader(path):
        output = Output(str(path))
        assert output.write(b"one\ntwo\n") == 0
    fail = output._fail
    with closing(output), ExitStack() as stack:
        readers = []

        def return_then_fail(error):
            readers.append(stack.enter_context(open_reader(path)))
            assert readers[0].read(6) == b"one\ntw"
            fail(error)

        monkeypatch.setattr(output, "_fail", return_then_fail)
        assert not output.check()
        output.write(b"one\ntwo\n")
        assert readers[0].read(100) == b"o\n"


async def print_before_a_kill(members, monkeypatch, lines: list[bytes]) -> None:
    """Print the lines, and restore the position that was on disk when their first write began."""
    file = members.settings("a").data / pipes.PRINTED
    positions = []
    write = Output._write_what_fits

    def note_then_write(output) -> None:
        positions.append(file.read_bytes())
        write(output)

    members.start("a")
    await members["a"].submit(b"one")
    await until(lambda: printed(members) == 1)
    with monkeypatch.context() as patch:
        patch.setattr(Output, "_write_what_fits", note_then_write)
        await asyncio.gather(*map(members["a"].submit, lines))
        await until(lambda: printed(members) == 1 + len(lines))
    await members.stop("a")
    file.write_bytes(positions[0])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("left", "is_rotated", "added"),
    [
        ("one\nsame\nsame\n", False, ""),
        ("one\nsame\nsa", False, "me\n"),
        ("one\nsame\n", False, "same\n"),
        ("one\n", False, "same\nsame\n"),
        ("", False, "same\nsame\n"),
        ("one\nsame\nnote\n", False, "same\nsame\n"),
        ("one\nsame\nsame\n", True, "same\nsame\n"),
    ],
    ids=["all written", "cut line", "half written", "not written", "truncated", "appended to", "rotated"],
)
async def test_a_killed_member_skips_only_its_own_lines(members, monkeypatch, left, is_rotated, added) -> None:
    members.make("a", out="file:agreed")
    await print_before_a_kill(members, monkeypatch, [b"same", b"same"])
    path = members.folder / "agreed"
    if is_rotated:
        path.rename(path.with_suffix(".1"))
    path.write_text(left)
    await print_and_stop(members, "last")
    assert path.read_text() == left + added + "last\n"


@pytest.mark.slow
async def test_a_line_appended_after_a_stop_does_not_count_as_printed(members) -> None:
    members.make("a", out="file:agreed")
    await print_and_stop(members, "one")
    (members.folder / "agreed").write_text("one\ntwo\n")
    assert await print_and_stop(members, "two") == ["one", "two", "two"]


def test_a_second_kill_while_lines_are_skipped_repeats_none(tmp_path) -> None:
    (path := tmp_path / "agreed").write_text("one\ntwo\nthr")
    place = Place(path.stat().st_ino, 0)
    for data in (b"one\n", b"", b"two\n", b"three\n"):
        with closing(Output(str(path))) as output:
            output.place = place
            output.skip_written(data)
            assert output.write(data) == len(data)
            place = output.place
    assert (path.read_text(), place) == ("one\ntwo\nthree\n", None)


def test_a_place_is_ignored_after_an_earlier_release_has_moved_the_position(tmp_path) -> None:
    (file := tmp_path / pipes.PRINTED).write_bytes(pipes._POSITION.pack(7, b"") + pipes._PLACE.pack(7, 11, 40))
    assert pipes._read_place(file) == Place(11, 40)
    pipes.read_note(tmp_path, printed_max=6)
    assert pipes._read_place(file) is None
