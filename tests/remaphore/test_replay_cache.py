"""A recorded message meets each turn of a shell loop once; an old answer is none to a new question."""

import asyncio
import time
from pathlib import Path

import nats as nats_library
import pytest

from rmb_peer.remaphore.core import envelopes, subjects, wire
from rmb_peer.remaphore.core.configuration import parse
from rmb_peer.remaphore.core.envelopes import MessageDraft
from rmb_peer.remaphore.core.settings import BOUND_ANSWERS
from rmb_peer.remaphore.replay_cache import FILE_BYTES_MAX, ReplayCache, file_of_user
from tests.support.ports import CLOSED
from tests.support.remaphore import Nodes, nats

A, B = "com.example.us.a", "com.example.us.b"
KEY, OTHER = b"k" * 32, b"o" * 32


@pytest.mark.slow
async def test_a_recorded_message_does_not_run_the_next_turn_of_a_loop(tmp_path: Path) -> None:
    """Receivers that run at the same time all get it; those that begin later get a replay."""
    async with nats(tmp_path) as server:
        nodes = Nodes(tmp_path, server.url, [A, B], skew_ns=600 * 10**9)  # three programs start within it
        message = envelopes.sign(nodes.identities[A], MessageDraft(b"**", b"ping", b"", False, b"u"), time.time_ns())
        client = await nats_library.connect(server.url)

        async def play() -> None:
            await client.publish("remaphore.all", message)
            await client.flush()

        both = await asyncio.gather(*(nodes.start(B, "-o", "echo", "ran") for _ in range(2)))
        await asyncio.gather(*(receiver.ready() for receiver in both))
        await play()
        assert [(await receiver.end()).code for receiver in both] == [0, 0]
        later = await nodes.start(B, "-o", "echo", "ran")
        await later.ready()
        await play()
        await later.says("Message error: replay")
        assert (await nodes.run(A, "-s", "new")).code == 0
        assert (await later.end()).code == 0
        await client.close()


@pytest.mark.slow
async def test_an_old_answer_is_none_to_a_new_question(tmp_path: Path) -> None:
    """For a peer whose line says that its answers are bound; Go's answers name nothing, and count without that."""
    async with nats(tmp_path) as server:
        nodes = Nodes(tmp_path, server.url, [A, B], verbs=(b"*", BOUND_ANSWERS))
        client = await nats_library.connect(server.url)
        settings = nodes.settings(B)

        async def answer(question: bytes, uuid: bytes, payload: bytes) -> None:
            subject = subjects.reply_subject(settings.subject, question)
            await client.publish(subject, envelopes.sign_reply(settings, payload, uuid, time.time_ns()))

        asked = await client.subscribe("remaphore.all")
        await client.flush()
        asking = await nodes.start(A, "-r", "-t", "20s", "question")
        question = (await asked.next_msg(timeout=20)).data
        await answer(question, b"another one.", b"0,old")
        await answer(question, wire.name_of_question(question), b"0,new")
        ended = await asking.end()
        assert (ended.code, ended.out) == (0, f"{B},0,new\n".encode())
        assert "the reply belongs to another request" in ended.err
        await client.close()


def test_a_peer_with_bound_answers_is_read_from_the_file(tmp_path: Path) -> None:
    """It stands among the verbs, where the Go program reads over it."""
    nodes = Nodes(tmp_path, f"nats://127.0.0.1:{CLOSED}", [A, B], verbs=(b"ping", BOUND_ANSWERS))
    settings, doubts = parse(nodes.path(A).read_bytes())
    assert settings.peers[0].binds_answers and not doubts


def remembering(told: list[str] | None = None) -> ReplayCache:
    return ReplayCache(file_of_user, [].append if told is None else told.append)


def test_the_file_stays_small_and_survives_a_cut_write(memory_of_runs: Path) -> None:
    """Only what could still be played again is kept, and only its user can read it."""
    file = memory_of_runs / "remaphore-seen"
    for number in range(FILE_BYTES_MAX // 48 + 10):
        remembering().note(number.to_bytes(32), until_ns=number, now_ns=number)
    assert file.stat().st_size < 48 * 20 and file.stat().st_mode & 0o077 == 0
    remembering().note(KEY, until_ns=10**6, now_ns=10**5)
    file.write_bytes(file.read_bytes() + b"half")
    remembering().note(OTHER, until_ns=10**6, now_ns=10**5)
    for key in (KEY, OTHER):
        assert remembering().handled(key, before_ns=10**5 + 1, now_ns=10**6)
        assert not remembering().handled(key, before_ns=10**5, now_ns=10**6)
        assert not remembering().handled(key, before_ns=10**5 + 1, now_ns=10**6 + 1)


def test_without_a_file_only_this_run_is_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is told once, and everything else works."""
    monkeypatch.setenv("XDG_RUNTIME_DIR", "/dev/null")
    told: list[str] = []
    runs = remembering(told)
    for _ in range(2):
        runs.note(KEY, 1, 1)
        assert not runs.handled(KEY, 2, 1)
    assert len(told) == 1 and "within this run only" in told[0]
