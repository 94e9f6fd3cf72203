"""A graceful stop neither loses, repeats nor cuts a line of an output whose reader is behind."""

import asyncio
import json
import os
import socket
import sys
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest

from rmb_peer.px.api import pipe_ends, pipes
from rmb_peer.px.api.pipe_buffer import bytes_in_pipe
from rmb_peer.px.commands import control
from rmb_peer.px.node import Node, NodeError
from rmb_peer.px.storage.history import History, Missing
from tests.px.test_pipes import open_reader, printed, read, warned
from tests.support.waiting import NEVER_S, until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs the pipes of Linux")]

SHORT = [b"%0999d" % number for number in range(400)]
LONG = [b"\1" * 200_000, b"b" * 100_000]
"""As JSON, the first line does not even fit into an enlarged pipe."""


@pytest.fixture
def start(members, monkeypatch):
    """Start the member with these input lines and this kind of output, and return the reading end."""
    monkeypatch.setattr("rmb_peer.px.node.DRAIN_S", 0)
    monkeypatch.setattr(pipe_ends, "STEP_S", 0.01)
    monkeypatch.setattr(pipes, "READER_EXIT_S", 0)
    members.make("a")

    async def start(kind, lines, **settings):
        (source := members.folder / "lines").write_bytes(b"\n".join(lines))
        monkeypatch.setattr(sys, "stdin", stack.enter_context(source.open()))
        if kind == "named pipe":
            os.mkfifo(path := members.folder / "agreed")
            reader = stack.enter_context(open_reader(path))
            settings["output"] = str(path)
        else:
            ends = [end.detach() for end in socket.socketpair()] if kind == "socket" else os.pipe()
            os.set_blocking(ends[0], False)
            reader = stack.enter_context(os.fdopen(ends[0], "rb", buffering=0))
            monkeypatch.setattr(sys, "stdout", stack.enter_context(os.fdopen(ends[1], "w")))
        if kind == "pipe of another user":
            monkeypatch.setattr(pipe_ends, "take_back", lambda file, written: 0)
        members.nodes["a"] = Node(replace(members.settings("a"), **settings))
        members.tasks["a"] = asyncio.ensure_future(members["a"].run())
        await until(lambda: members["a"]._history.last == len(lines) and bytes_in_pipe(reader.fileno()))
        return reader

    with ExitStack() as stack:
        yield start


@pytest.mark.parametrize("kind", ["pipe", "named pipe", "socket", "pipe of another user"])
@pytest.mark.parametrize(("form", "lines"), [("lines", SHORT), ("json", LONG)])
async def test_a_reader_gets_exactly_the_lines_up_to_the_saved_position(members, start, kind, form, lines) -> None:
    reader = await start(kind, lines, format=form)
    data = bytearray(await read(reader, 2500))
    interface = members["a"]._pipes
    stopping = asyncio.ensure_future(members.stop("a"))
    if lines is LONG:
        await until(lambda: not interface._output.waits_for_reader)
        await until(lambda: data.extend(reader.read() or b"") or stopping.done())
    await stopping
    *got, rest = (data + (reader.read() or b"")).split(b"\n")
    if form == "json":
        got = [json.loads(line)["data"].encode() for line in got]
    assert not rest and got == lines[: printed(members)]
    assert 0 < len(got) < len(lines)


@pytest.mark.parametrize("kind", ["pipe", "named pipe", "pipe of another user"])
@pytest.mark.parametrize("count", [10, len(SHORT)])
async def test_lines_that_a_stopped_reader_left_in_the_pipe_do_not_count(members, start, kind, count) -> None:
    with await start(kind, SHORT[:count]) as reader:
        await read(reader, 2500)
    await members.stop("a")
    assert printed(members) == 2


@pytest.mark.parametrize("form", ["lines", "json"])
async def test_the_position_is_right_behind_a_gap(members, start, monkeypatch, form) -> None:
    follow = History.follow

    async def behind_gap(history, number, **options):
        async for portion in follow(history, 6, **options):
            yield [Missing(1, 5), *portion]

    monkeypatch.setattr(History, "follow", behind_gap)
    await read(await start("pipe", SHORT[:10], format=form), 500)
    await members.stop("a")
    assert printed(members) == 6


async def test_a_stop_fails_if_the_reader_never_takes_the_rest_of_a_line(members, start, monkeypatch) -> None:
    monkeypatch.setattr(pipes, "FINISH_LINE_S", 0.1)
    await read(await start("pipe", LONG, format="json"), 1)
    with pytest.raises(NodeError, match="within a line"):
        await members.stop("a")
    assert printed(members) == 0


@pytest.mark.parametrize("count", [10, len(SHORT)])
async def test_unread_lines_in_standard_output_do_not_count(members, start, count) -> None:
    reader = await start("pipe", SHORT[:count])
    await until(lambda: bytes_in_pipe(reader.fileno()) >= 10_000)
    assert printed(members) == 0  # so a kill loses none
    await members.stop("a")
    assert (printed(members), reader.read()) == (0, None)


async def test_a_reader_that_exits_during_the_stop_loses_no_line(members, start, monkeypatch) -> None:
    monkeypatch.setattr("rmb_peer.px.node.DRAIN_S", NEVER_S)  # or the member could take the lines back before the read
    monkeypatch.setattr(pipes, "READER_EXIT_S", NEVER_S)
    with await start("pipe", SHORT[:10]) as reader:
        node = members["a"]
        stopping = asyncio.ensure_future(members.stop("a"))
        await until(lambda: node._pipes._draining)
        await read(reader, 4000)
    await stopping
    assert printed(members) == 4


async def test_a_parent_may_read_after_the_member_has_reached_the_end_of_its_input(members, start) -> None:
    reader = await start("pipe", SHORT[:3], until_eof=True)
    await until(members.tasks["a"].done)
    assert reader.read().split() == SHORT[:3]


async def test_the_status_shows_how_far_readers_are_behind(members, start) -> None:
    await read(await start("pipe", [b"one", *LONG]), 4)
    await until(lambda: warned(members, "a reader of the output is 2 messages behind"))
    async with members.socket("a") as (reader, writer):
        writer.write(b'{"follow": 2}\n')
        await until(lambda: warned(members, "a reader of the socket is 2 messages behind"))
        reading = asyncio.ensure_future(reader.read())
        await until(lambda: not warned(members, "socket"))
    await reading
    await until(lambda: not members["a"]._history.sent)


async def test_tail_prints_no_part_of_a_line(members, tmp_path_factory, capsys) -> None:
    async def stop_within_line(reader, writer):
        with closing(writer):
            for response in (b'{"member": "a", "problems": [], "removed": []}\n', b'{"number": 1}\n{"num'):
                await reader.readline()
                writer.write(response)

    members.make("a")
    settings = replace(members.settings("a"), socket=tmp_path_factory.mktemp("px") / "s")
    async with await asyncio.start_unix_server(stop_within_line, settings.socket):
        with pytest.raises(control.NoAnswer):
            await asyncio.to_thread(control.tail, settings, 1)
    assert capsys.readouterr().out == '{"number": 1}\n'


@pytest.mark.parametrize(("before", "after", "kept"), [(b"rest\n", b"", b""), (b"", b"log\n", b"one\n")])
def test_the_bytes_of_another_writer_stay_in_the_pipe(tmp_path, before, after, kept) -> None:
    os.mkfifo(path := tmp_path / "agreed")
    with open_reader(path) as reader, closing(pipe_ends.Output(str(path))) as output:
        path.write_bytes(before)
        while bytes_in_pipe(reader.fileno()) == len(before):
            output.write(b"one\n")
        path.write_bytes(after)
        assert output.shorten(b"one\n") == kept
        assert reader.read() == before + kept + after
