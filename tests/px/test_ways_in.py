"""The socket, pipes and `px send`, with what people and programs put into them."""

import asyncio
import json
import queue

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.px.cli import main
from rmb_peer.px.commands import control
from rmb_peer.px.core import clients
from rmb_peer.runtime.files.line_splitter import LineSplitter
from tests.px.members import Members
from tests.px.test_processes import px
from tests.support.waiting import until


@given(st.lists(st.text("ab\n", min_size=1).map(str.encode)))
def test_lines_do_not_depend_on_how_they_arrive(chunks: list[bytes]) -> None:
    """One that is too long stays too long."""
    splitter = LineSplitter(3)
    lines = [line for chunk in [*chunks, b""] for line in splitter.feed(chunk)]
    assert [line[:4] for line in lines] == [line[:4] for line in b"".join(chunks).splitlines()]


def test_a_line_that_is_too_long_is_reported_before_its_end() -> None:
    splitter = LineSplitter(3)
    assert [splitter.feed(chunk) for chunk in (b"end", b"less", b"ly", b"\na\n")] == [[], [b"endless"], [], [b"a"]]


async def test_every_line_on_the_socket_is_answered(members) -> None:
    """Wrong ones cost nothing else, and a program may close its side before the answers have come."""
    members.make("a", message_bytes_max=10)
    members.start("a")
    good = {"id": "x", "seq": 1, "data": "one"}
    wrong = [
        {"seq": 1 << 63},
        {"seq": True},
        {"id": "x" * 200},
        {"data": 5},
        {"data": "x" * 11},
        {"data": None, "base64": "ä"},
    ]
    questions = [
        *(good | change for change in wrong),
        {"follow": "x"},
        {"voters": 1},
        {},
        good,
        good | {"seq": 2},
        good,
    ]
    async with members.socket("a") as (reader, writer):
        writer.write("\n".join([*map(json.dumps, questions), "y" * 100_000, "plain"]).encode())
        writer.write_eof()
        answers = (await reader.read()).decode().splitlines()
    assert sum("error" in answer for answer in answers) == 10
    numbered = sorted(answer for answer in answers if "error" not in answer)
    assert numbered == ["ok 3", '{"seq":1,"number":1}', '{"seq":1,"number":1}', '{"seq":2,"number":2}']


async def test_a_line_that_is_too_long_holds_up_no_other(members, capsys) -> None:
    """`px send` names it, and ends with 1."""
    members.make("a", message_bytes_max=5)
    members.start("a")
    await members["a"].read()
    assert await asyncio.to_thread(main, ["send", str(members.settings("a").file), "one", "too long", "two"]) == 1
    out, err = capsys.readouterr()
    assert (out, "line 2 was skipped" in err) == ("1\n2\n", True)


async def test_send_says_that_each_argument_is_a_message_on_a_terminal(members, capsys, monkeypatch) -> None:
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    members.make("a")
    members.start("a")
    await members["a"].read()
    send = ["send", str(members.settings("a").file)]
    assert await asyncio.to_thread(main, [*send, "invoice", "2"]) == 0
    out, err = capsys.readouterr()
    assert (out, "sending 2 messages" in err) == ("1\n2\n", True)
    assert await asyncio.to_thread(main, [*send, "invoice 2"]) == 0
    out, err = capsys.readouterr()
    assert (out, "sending" in err) == ("3\n", False)


async def test_send_ends_at_its_timeout_without_a_majority(members, capsys) -> None:
    members.make("ab")
    members.start("a")
    await members["a"].listening.wait()
    assert await asyncio.to_thread(main, ["send", str(members.settings("a").file), "one", "--timeout", "1"]) == 1
    assert "no commit within 1 s" in capsys.readouterr().err


async def test_a_source_that_the_cluster_has_forgotten_goes_on(members, monkeypatch) -> None:
    """As a pipe that was silent while very many programs wrote."""
    monkeypatch.setattr(clients, "CLIENTS_MAX", 1)
    members.make("a")
    members.start("a")
    await members["a"].submit(b"one")
    await members.ask("a", id="other", seq=1, data="two")
    assert await members["a"].submit(b"three") == 3


@pytest.mark.release
def test_a_member_as_a_filter(tmp_path, monkeypatch) -> None:
    """Started with a relative path; the output goes on where it ended, or where it is told to."""
    Members(tmp_path / "cluster").make("a")
    monkeypatch.chdir(tmp_path)
    for flags, text, out in [
        ((), "one\n\ntwo", "one\n\ntwo\n"),
        ((), "more\n", "more\n"),
        (("--from", 3), "end", "two\nmore\nend\n"),
    ]:
        ended = px("cluster/a.json", "--until-eof", *flags, text=text)
        assert (ended.returncode, ended.stdout) == (0, out), ended.stderr


@pytest.mark.slow
@pytest.mark.parametrize("is_pending", [False, True])
async def test_send_outlasts_a_restart_of_its_member(members, monkeypatch, capsys, is_pending) -> None:
    monkeypatch.setattr("rmb_peer.px.node.DRAIN_S", 0)
    members.make("ab")
    members.start("ab")
    await members.vote("ab")
    await until(members.settings("a").socket.exists)
    portions = queue.SimpleQueue()
    sending = asyncio.ensure_future(asyncio.to_thread(control.send, members.settings("a"), iter(portions.get, None)))
    try:
        portions.put([b"one"])
        await until(lambda: members.words["a"].words)
        await members.stop("b" if is_pending else "ab")
        portions.put([b"two"])
        if is_pending:
            await until(lambda: members["a"]._clients._waiting)
            await members.stop("a")
        await until(lambda: "waiting for it to start again" in capsys.readouterr().err)
        members.start("ab")
        portions.put([b"three"])
    finally:
        portions.put(None)
    assert await sending == 0
    assert members.words["a"].words == ["one", "two", "three"]


@pytest.mark.slow
@pytest.mark.parametrize("timeout_s", [None, 1])
async def test_send_fails_if_its_member_stays_down(members, monkeypatch, timeout_s) -> None:
    monkeypatch.setattr(control, "TIMEOUT_S", 3600 if timeout_s else 0.2)
    members.make("a")
    members.start("a")
    await until(members.settings("a").socket.exists)
    loop = asyncio.get_running_loop()

    def portions():
        asyncio.run_coroutine_threadsafe(members.stop("a"), loop).result()
        yield [b"one"]

    with pytest.raises(control.NoAnswer, match="has stopped: lines without a number"):
        await asyncio.to_thread(control.send, members.settings("a"), portions(), timeout_s)
