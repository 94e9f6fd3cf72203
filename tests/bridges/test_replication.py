"""Streams that are restored, recreated, limited or mapped, on real servers: nothing is lost, repeated or reordered."""

import asyncio
import shutil
from contextlib import aclosing, asynccontextmanager

import pytest

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.core.start import ALL, NEW, Start
from rmb_peer.bridges.errors import OriginAway
from rmb_peer.bridges.messages import message_server, publications, subscriber
from rmb_peer.bridges.messages.message_server import ALIKE_FLOWS_MAX
from rmb_peer.bridges.messages.publications import PublicationChecks
from rmb_peer.bridges.messages.sources import LOOPS
from rmb_peer.bridges.messages.stream_commands import rewind, skip
from rmb_peer.bridges.nats.cursor import Cursor
from rmb_peer.bridges.nats.peeker import PeekingCursor
from rmb_peer.bridges.nats.pulls import StreamGone
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.bridges import NETWORK, sides
from tests.support.nats import make_stream
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    for name in ("RETRY_S_FIRST", "RETRY_S_MAX", "PROBE_S_MAX", "CHECK_TARGET_EVERY_S", "WAIT_S"):
        monkeypatch.setattr(subscriber, name, 0.05)
    monkeypatch.setattr(publications, "RETRY_S", 0.05)


@asynccontextmanager
async def clusters(tmp_path, count):
    async with sides(tmp_path, count) as made:
        for side in made:
            await make_stream(side.connection, "S", "s.>")
        made[0].publish(Publication("s.>", "S", None))
        yield made


@pytest.fixture
async def pair(tmp_path):
    async with clusters(tmp_path, 2) as made:
        yield made


async def write(side, numbers, subject="s.a", padding=0):
    for number in numbers:
        await side.connection.request(subject, b"%d" % number + b" " * padding)


async def numbers(side, stream="S"):
    return [int(one.payload) for one in await side.stored(stream)]


async def holds(side, expected, stream="S"):
    """Wait for the last expected message, then compare all."""
    expected = list(expected)

    async def has_last():
        return expected[-1] in await numbers(side, stream)

    await until(has_last)
    assert await numbers(side, stream) == expected


async def recreate(side, *subjects, **config):
    await side.connection.api("STREAM.DELETE.S")
    await make_stream(side.connection, "S", *subjects or ("s.>",), **config)


async def update(side, *subjects, **config):
    await side.connection.api("STREAM.UPDATE.S", {"name": "S", "subjects": subjects or ["s.>"]} | config)


def back_up(side):
    deleted = shutil.ignore_patterns(".*")  # NATS renames a deleted stream, and removes it in the background
    shutil.copytree(side.nats.folder / "jetstream", side.folder / "backup", ignore=deleted)


async def restore(side):
    client = await side.connection.client()
    (side.nats.folder / "jetstream").rename(side.folder / "replaced")
    (side.folder / "backup").rename(side.nats.folder / "jetstream")
    await side.nats.restart()
    await until(lambda: side.connection.up.is_set() and not side.connection.is_current(client))


def move_created(side, monkeypatch):
    """Report another creation time, as some servers do after a restart."""
    api = side.connection.api

    async def moved(name, *request):
        response = await api(name, *request)
        return response | {"created": "2200-01-01T00:00:00Z"} if name.startswith("STREAM.INFO") else response

    monkeypatch.setattr(side.connection, "api", moved)


@pytest.mark.slow
@pytest.mark.parametrize("new", [2, 30])
async def test_a_restored_source_loses_and_repeats_nothing(pair, new):
    """The subscriber stays up, and the stream may grow past its position before it is read again."""
    a, b = pair
    await write(a, range(5))
    back_up(a)
    await write(a, range(5, 15))
    async with b.following(a, "s.>") as follower:
        await holds(b, range(15))
        a.reachable = False
        await until(lambda: follower.last_error)
        await restore(a)
        await write(a, range(15, 15 + new))
        a.reachable = True
        await holds(b, range(15 + new))
        assert follower.counts["source restored"] == 1


@pytest.mark.release
async def test_a_restore_is_noticed_after_reading_a_holder(tmp_path):
    async with clusters(tmp_path, 3) as (a, b, c):
        await write(a, range(3))
        back_up(a)
        async with c.following(a, "s.>"):
            await holds(c, range(3))
        async with b.following(a, "s.>", readers=None) as holder:
            b.publish(followers=[holder])
            await write(a, range(3, 8))
            await holds(b, range(8))
            await restore(a)
            await write(a, range(8, 20))
            await holds(b, range(20))
            a.reachable = False
            async with c.following(a, "s.>", also=(2,)):
                await holds(c, range(20))
                b.reachable = False
                a.reachable = True
                await write(a, [20])
                await holds(c, range(21))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("retention", "reader", "step"),
    [("limits", Cursor, "open"), ("workqueue", PeekingCursor, "open"), ("workqueue", PeekingCursor, "_next")],
)
async def test_a_stream_that_is_recreated_between_two_requests_is_read_from_its_beginning(
    pair, monkeypatch, retention, reader, step
):
    a, b = pair
    await recreate(a, retention=retention)
    a.publish(Publication("s.>", "S", None, durable=retention != "limits"))
    await write(a, range(3))
    async with b.following(a, "s.>"):
        await holds(b, range(3))
    await write(a, [99])  # deleted with the stream, but a reason to fetch a message
    original = getattr(reader, step)

    async def after_recreation(self, *arguments):
        if self._connection is a.connection:
            monkeypatch.setattr(reader, step, original)
            await recreate(a, retention=retention)
            await write(a, range(3, 8))
        return await original(self, *arguments)

    monkeypatch.setattr(reader, step, after_recreation)
    async with b.following(a, "s.>"):
        await holds(b, range(8))


@pytest.mark.slow
async def test_a_changed_creation_time_repeats_nothing(pair, monkeypatch):
    a, b = pair
    await write(a, range(5))
    async with b.following(a, "s.>") as follower:
        await until(lambda: "S" in follower.copies and follower.copies["S"].confirmed == 5)
    for side in pair:
        move_created(side, monkeypatch)
    await write(a, [5])
    async with b.following(a, "s.>") as follower:
        await holds(b, range(6))
        assert (follower.counts["source restored"], follower.counts["target recreated"]) == (0, 0)


@pytest.mark.slow
async def test_a_subscriber_of_an_earlier_release_is_told_that_the_stream_went_back(pair):
    a, _ = pair
    with pytest.raises(OriginAway, match="too old: upgrade"):
        await a.server.answer(2, MessagesRequest(NETWORK, a.author, ("s.>",), "S", after=7).to_bytes())


@pytest.mark.slow
@pytest.mark.parametrize(
    "limit",
    [
        {"max_msg_size": 2000},
        {"subjects": ["s.a"]},
        pytest.param({"max_bytes": 8000, "discard": "new"}, marks=pytest.mark.slow),
    ],
)
async def test_nothing_overtakes_a_rejected_message(pair, limit):
    a, b = pair
    await update(b, **limit)
    await write(a, [0])
    await write(a, [1], "s.b", padding=9000)
    await write(a, range(2, 30))
    async with b.following(a, "s.>") as follower:
        await until(lambda: follower.counts["failed"] > ALIKE_FLOWS_MAX + 1)
        assert (await numbers(b), follower.pending) == ([0], {"S": 29})
        assert [one["sequence"] for one in follower.blocked()] == [2]
        await update(b)
        await holds(b, range(30))
        await until(lambda: not follower.last_error and not follower.blocked())


@pytest.mark.slow
async def test_an_oversized_message_is_skipped_by_command_or_setting(pair):
    a, b = pair
    await update(b, max_msg_size=2000)
    await write(a, [0], padding=3000)
    await write(a, [1])
    async with b.following(a, "s.>") as follower:
        await until(follower.blocked)
        with pytest.raises(BadRequest, match="message 1 blocks"):
            await skip(follower, "S", 2)
        assert await skip(follower, "S", None) == 1
        await holds(b, [1])
    await write(a, [2], padding=3000)
    await write(a, [3])
    async with b.following(a, "s.>", skip_oversized=True) as follower:
        await holds(b, [1, 3])
        assert [one["sequence"] for one in follower.skipped()["latest"]] == [1, 3]


@pytest.mark.slow
async def test_a_start_before_the_oldest_message_is_no_loss(pair):
    a, b = pair
    await write(a, range(1, 6))
    await a.connection.api("STREAM.PURGE.S", {"keep": 1})
    async with b.following(a, "s.>", start=Start(sequence=2)) as follower:
        await holds(b, [5])
        await rewind(follower, "S", ALL)
        await b.until_stored("S", 2)
        assert not follower.copies["S"].recently_missed


@pytest.mark.slow
async def test_start_and_rewind(pair):
    a, b = pair
    await write(a, range(1, 6))
    time_ns = (await a.stored("S"))[3].timestamp_ns
    async with b.following(a, "s.>", start=NEW) as follower:
        await until(lambda: not follower.last_error)
    await write(a, [6])
    async with b.following(a, "s.>", start=NEW) as follower:
        await holds(b, [6])
        expected = [6]
        for start, first in ((Start(sequence=5), 5), (Start(time_ns=time_ns), 4), (ALL, 1)):
            await rewind(follower, "S", start)
            expected += range(first, 7)
            await b.until_stored("S", len(expected))
            assert await numbers(b) == expected


@pytest.mark.slow
async def test_a_missing_target_is_reported_and_a_recreated_one_is_filled_again(pair):
    a, b = pair
    await write(a, range(3))
    async with b.following(a, "s.>") as follower:
        await holds(b, range(3))
        await b.connection.api("STREAM.DELETE.S")
        await until(lambda: "no stream takes" in follower.last_error)
        await make_stream(b.connection, "S", "s.>")
        await holds(b, range(3))
        await recreate(b)
        await write(a, range(3, 9))
        await holds(b, range(9))
        assert follower.counts["target recreated"] == 2


@pytest.mark.slow
async def test_a_recreated_work_queue_gets_no_finished_jobs(pair):
    a, b = pair
    await recreate(b, retention="workqueue")
    await write(a, range(3))
    async with b.following(a, "s.>") as follower:
        await until(lambda: follower.counts["stored"] == 3)
        await recreate(b, retention="workqueue")
        await until(lambda: "bridge rewind" in follower.last_error)
        await skip(follower, "S", None)
        await write(a, [3])
        await until(lambda: follower.counts["stored"] == 4 and not follower.last_error)
    assert (await b.connection.api("STREAM.INFO.S"))["state"]["messages"] == 1


@pytest.mark.ci_rows("False")
@pytest.mark.slow
@pytest.mark.parametrize("by_server", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_mapped_messages_are_handed_on_and_never_sent_as_our_own(tmp_path, by_server):
    async with clusters(tmp_path, 3) as (a, b, c):
        if by_server:
            await recreate(b, subject_transform={"src": "s.>", "dest": "partner.s.>"})
        else:
            await recreate(b, "partner.>")
        await write(a, range(3), "s.a.b")
        async with b.following(a, "s.>", readers=None, target_subject=None if by_server else "partner.s.>") as holder:
            await holds(b, range(3))
            assert {one.subject for one in await b.stored("S")} == {"partner.s.a.b"}
            b.publish(Publication("partner.>", "S", None), followers=[holder])
            a.reachable = False
            async with c.following(a, "s.>", also=(2,)), c.following(b, "partner.>"):
                await holds(c, range(3))
                await until(lambda: b.server.counts[LOOPS] == 3)
        assert {one.subject for one in await c.stored("S")} == {"s.a.b"}


@pytest.mark.slow
async def test_a_response_with_copied_headers_is_no_loop(pair):
    a, b = pair
    b.publish(Publication("s.>", "S", None))
    await write(a, [0])
    async with b.following(a, "s.a"), a.following(b, "s.>"):
        await holds(b, [0])
        headers = {name.decode(): value.decode() for name, value in (await b.stored("S"))[0].headers}
        del headers["Nats-Msg-Id"]
        await (await b.connection.client()).publish("s.response", b"1", headers=headers)
        await holds(a, [0, 1])


@pytest.mark.slow
async def test_requests_keep_their_order_while_abandoned_flows_are_closed(pair):
    a, _ = pair
    await write(a, [0])
    for flow in range(ALIKE_FLOWS_MAX + 2):
        request = MessagesRequest(NETWORK, a.author, ("s.>",), "S", flow=bytes([flow])).to_bytes()
        responses = await asyncio.gather(a.server.answer(2, request), a.server.answer(2, request))
        assert [Reply.from_bytes(one).after for one in responses] == [0, 1]
    assert (await a.connection.api("STREAM.INFO.S"))["state"]["consumer_count"] == ALIKE_FLOWS_MAX


@pytest.mark.slow
async def test_a_silent_publisher_is_reported_and_a_lost_request_is_repeated(pair, monkeypatch):
    a, b = pair
    monkeypatch.setattr(subscriber, "OVERDUE_S", 0.2)
    monkeypatch.setattr(subscriber, "SILENCE_S", 0.3)

    async def silent(twin, data):
        if MessagesRequest.from_bytes(data).bytes_max == 1:  # a probe
            raise OriginAway("starting")
        await asyncio.Event().wait()

    async with b.following(a, "s.>") as follower:
        await until(lambda: not follower.last_error)
        a.server.answer = silent
        await until(lambda: "has not responded" in follower.last_error)
        del a.server.answer
        await write(a, [0])
        await holds(b, [0])


@pytest.mark.slow
async def test_a_lost_response_is_reported_until_copying_resumes(pair, monkeypatch):
    source, target = pair
    monkeypatch.setattr(subscriber, "OVERDUE_S", 0.2)
    monkeypatch.setattr(subscriber, "SILENCE_S", 3600)
    answer = source.server.answer
    resumed = asyncio.Event()
    flows = set()

    async def answer_only_probes(twin, data):
        request = MessagesRequest.from_bytes(data)
        if request.bytes_max != 1:
            flows.add(request.flow)
            await resumed.wait()
        return await answer(twin, data)

    async with target.following(source, "s.>") as follower:
        await until(lambda: not follower.last_error)
        source.server.answer = answer_only_probes
        await until(lambda: len(flows) > 1 or follower.last_error)
        assert "is overdue" in follower.last_error
        await write(source, [0])
        resumed.set()
        await holds(target, [0])
        await until(lambda: not follower.last_error)


async def test_a_response_from_before_the_targets_outage_does_not_prove_health(pair, monkeypatch):
    source, target = pair
    monkeypatch.setattr(subscriber, "WAIT_S", 5)
    answer = source.server.answer
    online = asyncio.Event()
    has_arrived = asyncio.Event()
    steps = subscriber.Follower._steps

    async def answer_while_online(twin, data):
        await online.wait()
        return await answer(twin, data)

    async def steps_with_an_outage(*arguments):
        async with aclosing(steps(*arguments)) as responses:
            async for response in responses:
                if response[0].records and not has_arrived.is_set():
                    source.server.answer = answer_while_online
                    target.connection.up.clear()
                    has_arrived.set()
                yield response

    monkeypatch.setattr(subscriber.Follower, "_steps", steps_with_an_outage)
    async with target.following(source, "s.>") as follower:
        await until(lambda: not follower.last_error)
        await write(source, [0])
        await has_arrived.wait()
        target.connection.up.set()
        await until(lambda: follower.last_error or follower.counts["stored"])
        assert "since NATS came back" in follower.last_error
        online.set()
        await holds(target, [0])
        await until(lambda: not follower.last_error)


@pytest.mark.slow
async def test_publications_are_checked_without_a_reader(pair):
    a, _ = pair
    good, no_stream, no_subject = Publication("s.a", "S"), Publication("t.>", "T"), Publication("typo.>", "S")
    checks = PublicationChecks(a.connection)
    running = asyncio.create_task(checks.run([good, no_stream, no_subject]))
    try:
        await until(lambda: "not found" in checks.error_of(no_stream) and not checks.error_of(good))
        await until(lambda: "stores s.>, not typo.>" in checks.error_of(no_subject))
        await make_stream(a.connection, "T", "t.>")
        await until(lambda: not checks.error_of(no_stream))
    finally:
        await end_tasks([running])


async def test_an_idle_subscriber_does_not_read_its_last_message_at_each_check(pair, monkeypatch):
    a, b = pair
    await write(a, [0])
    api = b.connection.api
    calls = []

    async def counted(name, *request):
        calls.append(name)
        return await api(name, *request)

    async with b.following(a, "s.>"):
        await holds(b, [0])
        monkeypatch.setattr(b.connection, "api", counted)
        await until(lambda: calls.count("STREAM.INFO.S") >= 6)
    assert calls.count("STREAM.MSG.GET.S") <= 1


@pytest.mark.slow
async def test_the_check_of_a_publication_needs_no_consumer_while_the_stream_is_read(pair, monkeypatch):
    source, target = pair
    await recreate(source, max_consumers=1)
    await write(source, [0])
    checks = PublicationChecks(source.connection, source.server.is_being_read)
    async with target.following(source, "s.>") as follower:
        await until(lambda: "S" in follower.copies and follower.copies["S"].confirmed)
        assert await checks._check(source.server.publications) == {}
        monkeypatch.setattr(message_server, "UNUSED_S_MAX", 0)
        with pytest.raises(StreamGone, match="maximum consumers"):
            await checks._check(source.server.publications)
