"""A bridge writes only to a queue that drops no job, and reports a small target."""

import asyncio
import re
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.headers import serialize
from rmb_peer.bridges.messages import stream_copy, subscriber, target_sizes
from rmb_peer.bridges.messages.sources import LOOPS
from rmb_peer.bridges.messages.streams import Streams
from rmb_peer.bridges.nats.stamps import message_at
from rmb_peer.bridges.nats.target import NotStored, Target
from rmb_peer.bridges.problems import state_problems
from rmb_peer.commands.bridge.status import blocked_text
from rmb_peer.monitoring.offers import Selection
from tests.bridges.nats.test_target import nats as nats
from tests.bridges.nats.test_target import signed, store
from tests.bridges.test_packed_streams import response
from tests.support.bridges import NETWORK, sides
from tests.support.nats import make_stream
from tests.support.offers import offered
from tests.support.scripted_streams import SavedPositions
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def settings_with(*entries):
    subjects = [{"twin": 1, "subject": "s.>", "stream": "T", **entry} for entry in entries]
    return toml_settings.read({"bridge": {"network": NETWORK, "subscribe": {"subjects": subjects}}})


async def state_of(connection, stream="T"):
    return (await connection.api(f"STREAM.INFO.{stream}"))["state"]


async def add_consumer(connection, name, **filters):
    config = {"durable_name": name, "ack_policy": "explicit", **filters}
    await connection.api(f"CONSUMER.CREATE.T.{name}", {"stream_name": "T", "config": config})


class Sites:
    """A publisher, and a subscriber with the target T."""

    def __init__(self, there, here):
        self.there = there
        self.here = here
        self.saved = SavedPositions()
        self.done = []

    async def offer(self, subjects, stream="S", filter_="s.>", **config):
        await make_stream(self.there.connection, stream, filter_, **config)
        self.there.publish(Publication(filter_, stream, None))
        for number, subject in enumerate(subjects):
            await self.there.connection.request(subject, b"%0100d" % number)

    @asynccontextmanager
    async def following(self, *entries):
        settings = settings_with(*entries)
        carrier = SimpleNamespace(ask=self.here.ask, twin=None, links=None)
        authors = SimpleNamespace(
            watching=lambda ask: ask,
            follow=lambda author, twin, waits, run: run(self.there.author, (twin,)),
            is_still_valid=lambda twin, key: asyncio.sleep(0, False),
        )
        self.streams = Streams(settings, self.here.key, self.here.connection, carrier, authors, self.saved)
        async with asyncio.TaskGroup() as tasks:
            await self.streams.apply(settings, tasks)
            try:
                yield
            finally:
                await self.streams.close()

    def problems(self):
        rest = {"relay": None, "nats": "", "buckets": {"published": [], "subscribed": []}}
        return {one.code: one.cause for one in state_problems(self.streams.status(time.time()) | rest)}

    def each(self, field):
        return [entry[field] for entry in self.streams.status(time.time())["subscribed"]]

    async def work(self):
        """Remove the queue's jobs, and return the numbers of all that were removed so far."""
        connection = self.here.connection
        while (state := await state_of(connection))["messages"]:
            job = await message_at(connection, "T", state["first_seq"])
            await connection.api("STREAM.MSG.DELETE.T", {"seq": job.sequence, "no_erase": True})
            self.done.append(int(job.payload))
        return self.done


@pytest.fixture
async def sites(tmp_path, monkeypatch):
    monkeypatch.setattr(subscriber, "RETRY_S_MAX", 0.25)
    monkeypatch.setattr(target_sizes, "CHECK_EVERY_S", 0.05)
    async with sides(tmp_path) as both:
        yield Sites(*both)


@pytest.mark.parametrize("retention", ["workqueue", "interest"])
async def test_nothing_is_written_to_a_queue_that_would_drop_a_job(nats, retention):
    for limit, remedy in (
        ({"max_msgs": 5}, "--discard new`"),
        ({"max_bytes": 3000}, "--discard new`"),
        ({"max_msgs_per_subject": 1}, "full-subject"),
        ({"max_msgs_per_subject": 5, "discard": "new"}, "--discard-per-subject"),
    ):
        await make_stream(nats, "T", "plant.*", retention=retention, **limit)
        await add_consumer(nats, "w")
        with pytest.raises(NotStored, match=remedy) as caught:
            await store(Target(nats), [signed(1)])
        assert caught.value.record is None
        assert (await state_of(nats))["last_seq"] == 0
        await nats.api("STREAM.DELETE.T")


async def test_a_lossy_queue_fails_before_its_first_job_and_gets_all_once_it_is_edited(sites):
    connection = sites.here.connection
    await sites.offer([])
    await make_stream(connection, "T", "s.>", retention="workqueue", max_msgs=3)
    async with sites.following({"full-subject": "drop-oldest"}):
        await until(lambda: "nats stream edit T" in sites.problems().get("subscription_failing", ""))
        for number in range(8):
            await sites.there.connection.request("s.a", b"%d" % number)
        await until(lambda: sites.each("counts")[0].get("failed"))
        await connection.api("STREAM.UPDATE.T", (await connection.api("STREAM.INFO.T"))["config"] | {"discard": "new"})
        await until(sites.work, equals=list(range(8)))
        await until(sites.problems, equals={})


async def test_jobs_wait_for_the_first_consumer_of_an_interest_stream(sites):
    await sites.offer(["s.a"] * 3)
    await make_stream(sites.here.connection, "T", "s.>", retention="interest")
    async with sites.following({}):
        await until(lambda: sites.each("counts")[0].get("failed"))
        assert "no consumer" in sites.problems()["subscription_failing"]
        await add_consumer(sites.here.connection, "w")
        await until(sites.work, equals=[0, 1, 2])
        await until(sites.problems, equals={})


@pytest.mark.release
@pytest.mark.parametrize(
    ("config", "first", "second"),
    [
        ({}, {"filter_subjects": ["s.a", "s.c"]}, "s.b"),
        ({"subject_transform": {"src": "s.b", "dest": "t.b"}}, {"filter_subject": "s.*"}, "t.*"),
    ],
)
async def test_a_job_waits_until_a_consumer_takes_its_subject(sites, config, first, second):
    connection = sites.here.connection
    await sites.offer(["s.a"])
    await make_stream(connection, "T", "s.>", retention="interest", **config)
    await add_consumer(connection, "first", **first)
    async with sites.following({}):
        await until(sites.work, equals=[0])
        assert sites.problems() == {}
        await sites.there.connection.request("s.b", b"1")
        await until(lambda: "`nats consumer add T --filter " in sites.problems().get("subscription_failing", ""))
        await add_consumer(connection, "second", filter_subject=second)
        await until(sites.work, equals=[0, 1])
        await until(sites.problems, equals={})


async def test_a_subscription_can_keep_only_the_latest_jobs_of_a_subject(sites):
    await sites.offer(["s.a"] * 9 + ["s.alarm"])
    await make_stream(sites.here.connection, "T", "s.>", retention="workqueue", max_msgs_per_subject=3)
    await add_consumer(sites.here.connection, "w")

    async def stored():
        return (await state_of(sites.here.connection))["last_seq"]

    async with sites.following({"full-subject": "drop-oldest"}):
        await until(stored, equals=10)
        await until(sites.work, equals=[6, 7, 8, 9])


async def test_a_queue_that_no_worker_empties_fails_the_status_until_it_moves(sites, monkeypatch):
    await sites.offer(["s.a"] * 4)
    await make_stream(sites.here.connection, "T", "s.>", retention="workqueue", discard="new", max_msgs=2)
    async with sites.following({}):
        await until(lambda: list(sites.problems()), equals=["jobs_waiting"])
        monkeypatch.setattr(stream_copy, "DRAINING_S", 0)
        await until(lambda: list(sites.problems()), equals=["subscription_failing"])
        await until(sites.work, equals=[0, 1, 2, 3])
        await until(sites.problems, equals={})


async def test_a_job_that_can_never_fit_is_an_error(nats):
    await make_stream(nats, "T", "plant.*", retention="workqueue", discard="new", max_bytes=2000)
    with pytest.raises(NotStored, match=r"it needs 2\d{3} bytes: raise the max_bytes"):
        await store(Target(nats), [signed(1), signed(2, payload=bytes(1900))])
    assert (await state_of(nats))["messages"] == 1


@pytest.mark.ci_rows("limit0")
@pytest.mark.parametrize("limit", [{"max_msgs": 5}, {"max_msgs_per_subject": 5, "discard_new_per_subject": True}])
async def test_jobs_wait_for_the_worker_across_a_restart_and_cross_the_link_once(sites, limit):
    await sites.offer(["s.a"] * 30)
    await make_stream(sites.here.connection, "T", "s.>", retention="workqueue", discard="new", **limit)
    async with sites.following({}):
        await until(lambda: list(sites.problems()), equals=["jobs_waiting"])
    sites.there.server.counts.clear()
    async with sites.following({}):
        await until(lambda: list(sites.problems()), equals=["jobs_waiting"])
        await until(sites.work, equals=list(range(30)))
        await until(sites.problems, equals={})
        assert sites.each("behind_messages") == [0]
        assert sites.each("counts") == [{"stored": 25}]
        assert sites.there.server.counts["messages sent"] == 25


@pytest.mark.ci_rows("config1")
@pytest.mark.parametrize(
    "config",
    [{"max_bytes": 20_000}, {"max_msgs": 60}, {"max_bytes": 20_000, "discard": "new", "max_msgs_per_subject": 1}],
)
async def test_a_small_target_is_reported_with_the_size_for_all_its_sources(sites, config):
    limit = next(iter(config))
    connection = sites.here.connection
    await sites.offer([f"s.{half}.{number}" for half in "abc" for number in range(50)])
    await make_stream(connection, "T", "s.>", **config)
    async with sites.following({"subject": "s.a.*"}, {"subject": "s.b.*"}):
        await until(lambda: "the 100 messages" in sites.problems().get("target_too_small", ""))
        needed = int(re.search(rf"{limit} of about (\d+)", sites.problems()["target_too_small"])[1])
        await connection.api("STREAM.UPDATE.T", {"name": "T", "subjects": ["s.>"], **config, limit: int(needed * 1.1)})
        await until(sites.problems, equals={})


async def test_a_full_log_that_holds_as_much_as_its_source_is_not_reported(sites):
    await sites.offer(["s.a"] * 20, max_msgs=10)
    await make_stream(sites.here.connection, "T", "s.>", max_msgs=10)
    async with sites.following({}):
        await until(lambda: sites.streams._sizes._counted)
        await until(sites.problems, equals={})


async def test_short_copies_are_found_again_and_do_not_loop(sites):
    here = sites.here
    await sites.offer(["s.a"] * 3)
    await make_stream(here.connection, "S", "s.>")
    async with sites.following({"headers": "short"}):
        await here.until_stored("S", 3)
    assert all(len(serialize(one.headers)) < 240 for one in await here.stored("S"))
    sites.saved.clear()
    await sites.there.connection.request("s.a", b"3")
    async with sites.following({}):
        await until(lambda: sites.each("positions"), equals=[{"S": 4}])
    assert [int(one.payload) for one in await here.stored("S")] == [0, 1, 2, 3]
    here.publish(Publication("s.>", "S", None))
    assert (await response(here.server, here.author)).count == 0
    assert here.server.counts[LOOPS] == 4


async def test_short_copies_are_deduplicated(nats):
    await make_stream(nats, "T", "plant.*")
    await store(Target(nats, short_headers=True), [signed(1), signed(2), signed(1)])
    assert (await state_of(nats))["messages"] == 2


async def test_a_missed_deletion_of_a_short_copy_is_repaired(sites):
    entry = {"subject": "$KV.b.>", "headers": "short"}
    source = sites.there.connection
    await sites.offer(["$KV.b.stays", "$KV.b.gone"], "KV_b", "$KV.b.>", max_msgs_per_subject=1)
    await make_stream(sites.here.connection, "KV_b", "$KV.b.>", max_msgs_per_subject=1)
    async with sites.following(entry):
        await sites.here.until_stored("KV_b", 2)
    await source.request("$KV.b.gone", b"")
    await source.api("STREAM.PURGE.KV_b", {"filter": "$KV.b.gone"})

    async def values():
        return [one.subject for one in await sites.here.stored("KV_b") if one.payload]

    async with sites.following(entry):
        await until(values, equals=["$KV.b.stays"])
        await until(sites.problems, equals={})


@pytest.mark.parametrize("other", [{"readers": [2]}, {"readers": "*"}, {"signatures": "message"}])
def test_short_headers_have_no_signature_for_a_mirror(other):
    with pytest.raises(BadSetting, match="stores no signatures"):
        settings_with({"headers": "short", **other})


@pytest.mark.ci_rows("limit2-True")
@pytest.mark.parametrize(
    ("limit", "is_offered"), [({"max_msgs": 1}, False), ({"max_bytes": 1000}, False), ({"max_msg_size": 50}, True)]
)
async def test_a_skip_is_offered_only_if_waiting_cannot_help(sites, limit, is_offered):
    await sites.offer(["s.a"] * 10)
    await make_stream(sites.here.connection, "T", "s.>", discard="new", **limit)
    async with sites.following({}):
        blocked = (await until(lambda: sites.each("blocked")[0]))[0]
    text = blocked_text({"subject": "s.>", "source": "twin 7"}, blocked, {}, Selection("rmb-peer", config="/a b"))
    if is_offered:
        flags = "--subject=s.>", f"--stream={blocked['stream']}", "--sequence=1", "--source=7", "--config", "/a b"
        assert tuple(offered(text, "rmb-peer bridge skip")[3:]) == flags
    assert ("bridge skip" in text, "end by itself" in text) == (is_offered, not is_offered)


@pytest.mark.parametrize(
    ("source", "shown", "flag"), [("twin 7", "shop (twin 7)", "7"), ("ab" * 32, "abab", "ab" * 32)]
)
def test_an_offered_skip_names_its_publisher(source, shown, flag):
    blocked = {"stream": "S", "sequence": 2, "reason": "too large"}
    text = blocked_text({"subject": "s.>", "source": source}, blocked, {7: "shop"}, None)
    assert text.startswith(f"s.> from {shown}")
    assert f"--source={flag}" in offered(text, "rmb-peer bridge skip")
