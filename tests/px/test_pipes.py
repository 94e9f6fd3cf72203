"""Output files and named pipes that are rotated, replaced, or lose their reader."""

import asyncio
import os
import sys
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest

from rmb_peer.px.api import pipes
from rmb_peer.px.api.pipe_ends import Output
from rmb_peer.px.commands.control import describe
from rmb_peer.px.node import Node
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
