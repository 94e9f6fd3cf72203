"""What an author, a holder or a local service can and cannot do to a NATS subscription."""

import asyncio
from dataclasses import replace

import pytest

from rmb_peer.bridges.core.requests import Reply
from rmb_peer.bridges.nats.cursor import Cursor
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.runtime.status_causes import is_unchecked
from tests.support.nats import connected, make_stream, nats_server
from tests.support.scripted_streams import Author, SavedPositions, subscribed
from tests.support.waiting import until


@pytest.fixture
async def nats(tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "PLANT", "plant.>", storage="memory")
        yield connection


async def payloads(nats, stream="PLANT"):
    cursor = Cursor(nats, stream, (), 0)
    await cursor.open()
    messages = await cursor.read(1 << 24, 0)
    await cursor.close()
    return [int(one.payload) for one in messages]


async def reaches(follower, sequence, stream="S"):
    await until(lambda: stream in follower.streams and follower.streams[stream].sequence >= sequence)


def skipped(follower):
    return {one["sequence"]: one["reason"] for one in follower.skipped()["latest"]}


async def listen(nats, subject, response=None):
    """Start a plain subscriber, which may respond; return the list of what it receives."""
    received = []

    async def handle(message):
        received.append(message.subject)
        if response is not None:
            await (await nats.client()).publish(message.reply, response)

    await (await nats.client()).subscribe(subject, cb=handle)
    return received


@pytest.mark.slow
async def test_records_that_can_never_be_stored_are_skipped_and_named(nats):
    author, positions = Author(), SavedPositions()
    author.add("plant.a", ((b"Note", b"two\nlines"),))
    author.add("plant.a", ((b"Note", b"fine"),))
    author.add("plant.*")
    author.add("plant.a", ((b"Note", b"x" * 65_400),))
    author.add("plant.a")
    async with subscribed(nats, author, "plant.>", positions=positions) as follower:
        await reaches(follower, 5)
        await until(lambda: (follower.counts["skipped"], follower.last_error), equals=(3, ""))
    async with subscribed(nats, author, "plant.>", positions=positions) as restarted:
        await reaches(restarted, 5)
    assert await payloads(nats) == [2, 5]
    assert restarted.skipped()["total"] == 3
    reasons = skipped(restarted)
    assert list(reasons) == [1, 3, 4]
    assert "line break" in reasons[1]
    assert "wildcard" in reasons[3]
    assert "at most 65535" in reasons[4]


@pytest.mark.slow
@pytest.mark.parametrize("subject", [">", "*.>", "$JS.>"])
async def test_no_filter_reaches_the_jetstream_api(nats, subject):
    await make_stream(nats, "OWN", "own.>", storage="memory")
    author = Author()
    author.add("$JS.API.STREAM.DELETE.OWN")
    author.messages[1] = (*author.messages[1][:2], b"")
    async with subscribed(nats, author, subject) as follower:
        await until(lambda: follower.counts["failed"] or follower.counts["skipped"] or follower.counts["stored"])
    assert "OWN" in (await nats.api("STREAM.NAMES", {}))["streams"]
    assert "system subject" in skipped(follower)[1]


async def test_kv_subjects_need_an_explicit_filter(nats):
    await make_stream(nats, "KV_b", "$KV.b.>", storage="memory")
    author = Author()
    author.add("$KV.b.key")
    async with subscribed(nats, author, ">") as follower:
        await reaches(follower, 1)
    assert await payloads(nats, "KV_b") == []
    assert "subscribe to $KV.>" in skipped(follower)[1]
    async with subscribed(nats, author, "$KV.b.>") as follower:
        await reaches(follower, 1)
    assert await payloads(nats, "KV_b") == [1]


@pytest.mark.slow
async def test_a_subject_without_a_stream_is_not_published(nats):
    received = await listen(nats, "service.run", b"done")
    author = Author()
    author.add("plant.a")
    author.add("service.run")
    async with subscribed(nats, author, ">") as follower:
        await until(lambda: "no stream takes the subject service.run of message 2" in follower.last_error)
        assert (received, await payloads(nats)) == ([], [1])
        await make_stream(nats, "SERVICE", "service.>", storage="memory")
        await reaches(follower, 2)
    assert await payloads(nats, "SERVICE") == [2]


@pytest.mark.slow
@pytest.mark.parametrize("response", [b"done", b"", b'{"error": "no"}', b'{"stream": "OTHER", "seq": 7}'])
async def test_the_response_of_a_service_is_no_acknowledgement(nats, monkeypatch, response):
    """The stream never acknowledges, so the service's response is the only one."""
    monkeypatch.setattr("rmb_peer.bridges.nats.target.ANSWER_S_MAX", 0.2)
    await make_stream(nats, "SILENT", "silent.>", storage="memory", no_ack=True)
    received = await listen(nats, "silent.a", response)
    author = Author()
    author.add("silent.a")
    async with subscribed(nats, author, "silent.>") as follower:
        await until(lambda: received and (follower.counts["failed"] or follower.counts["stored"]))
        assert follower.counts["stored"] == 0
        assert "no confirmation" in follower.last_error


@pytest.mark.release
async def test_streams_of_one_subscription_do_not_mix_their_acknowledgements(nats):
    author = Author(streams=("A", "B", "C"))
    for _ in range(300):
        author.add("plant.a")
    async with subscribed(nats, author, "plant.>") as follower:
        await until(lambda: follower.counts["stored"] == 900 or follower.counts["failed"])
        await until(lambda: not is_unchecked(follower.last_error))  # that is cleared just after the count rises
        assert follower.last_error == ""
    assert len(await payloads(nats)) == 900


async def test_an_invalid_stream_name_is_rejected(nats):
    author = Author(streams=("two\r\nlines",))
    author.add("plant.a")
    async with subscribed(nats, author, "plant.>") as follower:
        await until(lambda: "not a valid stream name" in follower.last_error)


@pytest.mark.parametrize("field", ["through", "incarnation_ns"])
async def test_a_number_out_of_range_is_rejected(nats, field):
    author = Author()
    peers = [lambda question: replace(author(question), after=0, **{field: 2**63})]
    async with subscribed(nats, author, "plant.>", peers) as follower:
        await until(lambda: "sequence or incarnation above" in follower.last_error)
    assert (follower.streams["S"].incarnation_ns, follower.streams["S"].sequence) == (0, 0)


@pytest.mark.slow
async def test_the_number_of_streams_is_limited(nats):
    author = Author(streams=[f"S{number}" for number in range(1000)])
    before = len(asyncio.all_tasks())
    async with subscribed(nats, author, "other.>") as follower:
        await until(lambda: follower.last_error != "not asked yet")
        assert "more than 256 streams" in follower.last_error
        await until(lambda: len(follower.streams) == 256)
        assert len(asyncio.all_tasks()) - before < 1000


async def test_any_error_is_shown_and_retried(nats):
    class Failing(SavedPositions):
        is_full = True

        async def save(self, name, text):
            if self.is_full:
                raise OSError("disk full")
            await super().save(name, text)

    author, positions = Author(), Failing()
    author.add("plant.a")
    async with subscribed(nats, author, "plant.>", positions=positions) as follower:
        await until(lambda: follower.last_error == "OSError: disk full")
        positions.is_full = False
        await until(lambda: follower.last_error == "")
    assert await payloads(nats) == [1]


@pytest.mark.slow
@pytest.mark.parametrize("claim", [{"through": 10**9}, {"incarnation_ns": 2**62, "after": 0}])
async def test_a_holder_cannot_move_the_position(nats, claim):
    author, asked = Author(), []

    def holder(question):
        asked.append(question.stream)
        return replace(Reply("S", 1, question.after, streams=["S"], bookmark=b"1"), **claim)

    author.add("plant.a")
    async with subscribed(nats, author, "plant.>", [author, holder]) as follower:
        await reaches(follower, 1)
        author.online = False
        await until(lambda: asked.count("S") > 3)
        assert (follower.streams["S"].incarnation_ns, follower.streams["S"].sequence) == (1, 1)
        assert "offline" in follower.last_error
        author.online = True
        author.add("plant.a")
        await until(lambda: follower.counts["stored"] == 2 and not follower.last_error)


@pytest.mark.slow
@pytest.mark.parametrize("overflow", [False, True])
async def test_the_author_fills_the_gaps_of_a_holder_without_duplicates(nats, monkeypatch, overflow):
    """Over a restart and beyond the duplicate window; the target may even be empty."""
    if overflow:
        monkeypatch.setattr("rmb_peer.bridges.core.progress.RANGES_MAX", 5)
    await make_stream(nats, "SHORT", "short.>", storage="memory", duplicate_window=100_000_000)
    author, positions = Author(), SavedPositions()
    for _ in range(600):
        author.add("short.a")
    gaps = list(range(3, 600, 50))
    from_holder = [number for number in range(1, gaps[4] if overflow else 601) if number not in gaps]
    peers = [author, lambda question: author.reply(question, without=gaps)]
    author.online = False
    async with subscribed(nats, author, "short.>", peers, positions) as follower:
        await until(lambda: follower.counts["stored"] == len(from_holder))
    assert await payloads(nats, "SHORT") == from_holder
    await nats.api("STREAM.PURGE.SHORT")
    author.online = True
    async with subscribed(nats, author, "short.>", peers, positions) as follower:
        await reaches(follower, 600)
    rest = [number for number in range(1, 601) if number not in from_holder]
    assert follower.counts["stored"] == len(rest)  # duplicates that the server drops would count, too
    assert await payloads(nats, "SHORT") == rest


@pytest.mark.slow
async def test_a_holder_without_records_does_not_hide_the_next(nats):
    author = Author()
    author.add("plant.a")
    author.online = False
    peers = [
        author,
        lambda question: Reply("S", 1, question.after, [], 10**9, streams=["FAKE"], bookmark=b"1"),
        author.reply,
    ]
    async with subscribed(nats, author, "plant.>", peers) as follower:
        await reaches(follower, 1)
        assert follower.streams["S"].sequence == 1
