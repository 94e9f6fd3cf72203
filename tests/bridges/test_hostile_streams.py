"""Hostile but correctly signed responses of an author or a holder, sent to real subscriptions on a real NATS server."""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import replace
from random import Random

import pytest

from rmb_peer.bridges import restarts
from rmb_peer.bridges.core.progress import RANGES_MAX, SKIPPED_MAX
from rmb_peer.bridges.core.requests import Reply
from rmb_peer.bridges.messages import subscriber
from rmb_peer.bridges.messages.receive_window import BUFFER_BYTES_MAX
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.protocol.errors import RefusedByRelay
from rmb_peer.protocol.pb.bridge_pb2 import MessagesAnswer
from tests.support import hostile
from tests.support.nats import connected, make_stream, nats_server
from tests.support.scripted_streams import Author, SavedPositions, subscribed
from tests.support.waiting import until

RESPONSES = 25
SUBJECTS = ("$JS.API.STREAM.DELETE.GOOD", "$JS.API.STREAM.PURGE.GOOD", "$SYS.REQ.SERVER.PING", "_INBOX.a", "service.a")


@pytest.fixture
async def nats(tmp_path, monkeypatch):
    for name in ("RETRY_S_FIRST", "RETRY_S_MAX", "PROBE_S_MAX", "IDLE_S", "LOOK_FOR_STREAMS_EVERY_S"):
        monkeypatch.setattr(subscriber, name, 0.1 if name.startswith("LOOK") else 0.01)
    monkeypatch.setattr(subscriber, "STREAMS_MAX", 8)
    monkeypatch.setattr(subscriber._LOG, "disabled", True)  # pytest would keep every line of a long run
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        yield connection


@asynccontextmanager
async def streams(nats, *names):
    for name in names:
        await make_stream(nats, name, f"{name.lower()}.>", storage="memory")
    client = await nats.client()
    before = len(client._subs), len(client._handlers)
    yield
    await until(lambda: len(client._subs) == before[0])  # no NATS subscription is left behind
    await until(lambda: len(client._handlers) == before[1])
    for name in names:
        await nats.api(f"STREAM.DELETE.{name}")


def hostile_record(rng, author, question, sequence):
    def text():
        return hostile.text(rng).encode()

    author.add("bad.a", sequence=1)
    record = author.record(question.stream, 1)._replace(sequence=sequence, incarnation_ns=question.incarnation_ns or 1)
    changes = {
        "subject": rng.choice((*SUBJECTS, hostile.text(rng), f"bad.{hostile.text(rng)}")),
        "headers": tuple((rng.choice((text(), b"Nats-Rollup", b"A")), text()) for _ in range(rng.choice((1, 3)))),
        "payload": hostile.blob(rng, rng.choice((100, 100, 1 << 20))),
        "timestamp_ns": hostile.number(rng),
    }
    rare = {"sequence": hostile.number(rng), "incarnation_ns": hostile.number(rng), "stream": hostile.text(rng)}
    chosen = {name: value for name, value in changes.items() if rng.random() < 0.25}
    return record._replace(**chosen, **{name: value for name, value in rare.items() if rng.random() < 0.02})


class Hostile:
    """A peer that distorts what `respond` returns, and counts its responses."""

    def __init__(self, rng, respond):
        self.rng, self.respond, self.responses = Random(rng.random()), respond, 0

    def __call__(self, question):
        rng, kind = self.rng, self.rng.random()
        self.responses += 1
        if kind < 0.05:
            raise RefusedByRelay(hostile.number(rng, 32), hostile.text(rng))
        if kind < 0.1:
            return hostile.blob(rng)
        if not question.stream and kind < 0.4:
            return Reply(streams=[f"S{rng.randrange(10**6)}" for _ in range(rng.choice((1, 5000)))])
        reply = self.respond(question)
        message = MessagesAnswer.FromString(replace(reply, records=hostile.disordered(rng, reply.records)).to_bytes())
        return hostile.mutate_message(rng, message, rng.choice((0, 0, 0.1, 0.4))).SerializeToString()


def assert_bounded(follower, positions):
    assert len(follower.streams) <= subscriber.STREAMS_MAX
    assert len(follower.pending) <= subscriber.STREAMS_MAX
    assert len(follower.last_error) <= 10 * restarts.REASON_CHARACTERS_MAX
    assert follower.last_error.isprintable()
    assert not [why for why in follower._errors.values() if "Error: " in why], "an unexpected exception"
    assert all(0 <= window.buffered_bytes <= BUFFER_BYTES_MAX for window in follower._windows.values())
    assert len(asyncio.all_tasks()) < 20 + 10 * subscriber.STREAMS_MAX
    progress = [json.loads(text) for name, text in positions.items() if not name.startswith(("stream ", "known "))]
    assert len(progress) <= subscriber.STREAMS_MAX
    assert len(positions) <= 2 * len(progress) + 2  # one record for each, and one for each target
    for saved in (one.get("rereading", one) for one in progress):
        assert len(saved["skipped"]) <= SKIPPED_MAX
        assert len(saved["ahead"]) <= 2 * RANGES_MAX


async def stored_count(nats, stream):
    return (await nats.api(f"STREAM.INFO.{stream}"))["state"]["messages"]


@pytest.mark.slow
async def test_a_hostile_author_affects_only_its_own_subscription(nats):
    leaked = []
    client = await nats.client()
    for subject in SUBJECTS[2:]:
        await client.take(subject, leaked.append)

    async def one_round(rng):
        bad, good, positions = Author(2), Author(3), SavedPositions()

        def respond(question):
            if not question.stream:
                return Reply(streams=["S"])
            sequences = range(min(question.after, 2**63) + 1, min(question.after, 2**63) + rng.randrange(2, 8))
            records = [bad.signed(hostile_record(rng, bad, question, one)) for one in sequences]
            return Reply(question.stream, question.incarnation_ns or 1, question.after, records, sequences[-1])

        peer = Hostile(rng, respond)
        async with (
            streams(nats, "GOOD", "BAD"),
            subscribed(nats, bad, rng.choice((">", "*.>", "bad.>", "$JS.>")), [peer], positions) as attacked,
            subscribed(nats, good, "good.>") as honest,
        ):
            good.add("good.a")
            await until(lambda: assert_bounded(attacked, positions) or peer.responses > RESPONSES)
            good.add("good.a")
            await until(lambda: honest.counts["stored"] == 2)
            assert (await stored_count(nats, "GOOD"), honest.counts["failed"], leaked) == (2, 0, [])
        assert not any(window.buffered_bytes for window in attacked._windows.values())

    for rng in hostile.rounds(4):
        await one_round(rng)


@pytest.mark.slow
async def test_a_hostile_holder_causes_no_loss_and_no_duplicate(nats):
    async def one_round(rng):
        author, positions = Author(), SavedPositions()
        for sequence in sorted(rng.sample(range(1, 60), 30)):
            author.add("good.a", sequence=sequence)
        withheld = rng.sample(list(author.messages), 8)

        def respond(question):  # a holder has no signature for a stream that the author does not have
            return author.reply(question, withheld if question.stream == "S" else author.messages)

        def honest(question):
            if question.stream not in ("", "S"):
                raise RefusedByRelay(404, "no such stream")
            return author(question)

        holder = Hostile(rng, respond)
        author.online = False
        async with streams(nats, "GOOD"), subscribed(nats, author, "good.>", [honest, holder], positions) as follower:
            await until(lambda: assert_bounded(follower, positions) or holder.responses > RESPONSES)
            assert follower.last_error
            author.online = True
            author.add("good.a", sequence=60)
            await until(lambda: not follower.last_error and "S" in follower.streams)
            await until(lambda: follower.streams["S"].sequence == 60)
            assert await stored_count(nats, "GOOD") == 31
            assert follower.counts["stored"] <= 31  # the server's duplicate window was not needed

    for rng in hostile.rounds(4):
        await one_round(rng)
