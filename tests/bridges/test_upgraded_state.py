"""The state of 0.5.0 is taken over without a repeated or skipped message, also if the bridge dies after any write."""

import asyncio
import hashlib
import json
import shutil
from contextlib import closing
from itertools import count

import pytest

from rmb_peer.bridges.core.start import ALL, NEW
from rmb_peer.bridges.messages.deliveries import Deliveries
from rmb_peer.bridges.nats.durable import Durable
from rmb_peer.bridges.nats.durable_names import DurableNames
from rmb_peer.bridges.objects.key_change import file_under_twin
from rmb_peer.bridges.objects.subscriber_db import SubscribedBucket, open_subscribed
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.bridges.nats.test_durable import until_left
from tests.bridges.objects.test_subscriber_db import AUTHOR, OLD, WANTED, change, wanted
from tests.bridges.test_changed_filters import running
from tests.bridges.test_changed_filters import sites as sites
from tests.support.scripted_streams import SavedPositions
from tests.support.waiting import until

pytestmark = pytest.mark.slow


class Listed(SavedPositions):
    async def load_all(self):
        return dict(self)


class Dying(Listed):
    """A store whose last write succeeds, but never returns."""

    def __init__(self, saved, writes):
        super().__init__(saved)
        self.writes = writes

    async def save(self, name, text):
        if self.writes:
            self[name] = text
            self.writes -= 1
        if not self.writes:
            await asyncio.Event().wait()


async def copied_by_earlier_release(sites, *subscriptions):
    """Finish the job a0, and save the positions. Each subscription is its filter and those that it leaves to others."""
    await sites.say("b0", "a0")
    async with sites.following("s.a") as follower:
        await sites.take("a0")
        saved = json.loads(follower.copies["S"].progress.to_text())
    text = json.dumps({name: saved[name] for name in saved.keys() - {"coverage", "written_ns", "repeats"}})
    digests = [hashlib.blake2s(f"S {one}".encode(), digest_size=8).hexdigest() for one in subscriptions]
    sites.saved = Listed({f"{sites.there.author.hex()}:{digest}": text for digest in digests})
    await sites.say("a1")


@pytest.mark.parametrize(
    ("before", "after", "start", "writes", "due"),
    [
        *(("s.a", "s.a", ALL, writes, "a1") for writes in (1, 2)),
        *(("s.a", "s.*", ALL, writes, "b0 a1") for writes in (1, 2)),
        *(("s.a", "s.*", NEW, writes, "a1") for writes in (1, 2, 3)),
        ("s.>", "s.a", ALL, 1, "a1"),
        ("s.a", "s.a s.*", ALL, 1, "b0 a1"),
    ],
)
async def test_a_position_is_taken_over_also_with_an_edited_filter(sites, before, after, start, writes, due):
    await copied_by_earlier_release(sites, before)
    sites.saved = dying = Dying(sites.saved, writes)

    async def follow():
        async with sites.following(*after.split(), start=start):
            await asyncio.Event().wait()

    task = asyncio.create_task(follow())
    await until(lambda: not dying.writes)
    await end_tasks([task])
    sites.saved = Listed(dying)
    async with sites.following(*after.split(), start=start):
        await sites.take(*due.split())


async def test_a_position_whose_filter_stays_unknown_is_reported(sites):
    await copied_by_earlier_release(sites, "s.unused")
    async with sites.following("s.*", start=NEW) as follower:
        assert "unknown filter" in follower.copies["S"].progress.repeats


async def test_an_overlapping_subscription_gets_no_finished_job_and_can_be_rolled_back(sites):
    await copied_by_earlier_release(sites, "s.>", "s.a s.>")
    names = set(sites.saved)
    async with sites.following("s.>", "s.a", targets={"s.a": "s.second"}):
        await sites.take("a1", "a1")
    assert {name for name in sites.saved if ":" in name} == names


async def earlier_consumer(sites, author):
    name = "rmb-bridge-" + hashlib.blake2s(author + b"s.a", digest_size=6).hexdigest()
    config = {
        "durable_name": name,
        "description": "Holds messages until the subscribers of an rmb-peer bridge have stored them",
        "ack_policy": "explicit",
        "filter_subject": "s.a",
        "headers_only": True,
    }
    await sites.there.connection.api(f"CONSUMER.CREATE.S.{name}", {"stream_name": "S", "config": config})
    return name


@pytest.mark.parametrize("writes", [1, 2])
@pytest.mark.parametrize("sites", ["interest"], indirect=True)
async def test_a_durable_consumer_is_taken_over_and_drains(sites, writes, monkeypatch):
    monkeypatch.setattr("rmb_peer.bridges.nats.durable.ACK_WAIT_S", 0.2)
    connection = sites.there.connection
    name = await earlier_consumer(sites, sites.there.author)
    await copied_by_earlier_release(sites, "s.a")
    async with running(Durable(connection, sites.there.author, "S", "s.a", [2])) as old:
        await until(lambda: len(old._held) == 2)

    def durable(saved):
        server = sites.there.server
        server._deliveries["S"] = deliveries = Deliveries(saved, "S")
        made = Durable(
            connection, server.author, "S", "s.a", [2], deliveries, DurableNames(saved, server.author, 1, ())
        )
        server.durables[server.publications[0]] = made
        return made

    async with running(durable(dying := Dying({}, writes))):
        await until(lambda: not dying.writes)
    async with running(durable(Listed(dying))) as restarted, sites.following("s.a"):
        await sites.take("a1")
        await until_left(connection, 0)
        assert (restarted.name, restarted.last_error) == (name, "")


@pytest.mark.parametrize("sites", ["interest"], indirect=True)
async def test_the_consumer_of_a_former_key_is_reported_until_it_is_removed(sites, monkeypatch):
    monkeypatch.setattr("rmb_peer.bridges.nats.durable.CHECK_OTHERS_EVERY_S", 0.02)
    name = await earlier_consumer(sites, b"f" * 32)
    async with running(sites.durable("s.a")) as durable:
        await until(lambda: not durable.last_error)
        await sites.say("a0")
        await until(lambda: durable.unused_consumers == [name])
        await sites.there.connection.api(f"CONSUMER.DELETE.S.{name}")
        await until(lambda: not durable.unused_consumers)


def test_bucket_rows_are_taken_over_from_the_files_as_each_statement_leaves_them(tmp_path):
    key = b"n" * 32
    numbers = count()
    live = tmp_path / "live"
    with closing(open_subscribed(live)) as database:
        bucket = SubscribedBucket(database, AUTHOR, WANTED)
        bucket.note([change(1, "kept", OLD)], 1, is_all=True)
        bucket.held([(one, "etag") for one in wanted(bucket)])
        with database.look() as connection:
            connection.set_trace_callback(lambda _: shutil.copytree(live, tmp_path / str(next(numbers))))
        file_under_twin(database, WANTED, 7, key, (AUTHOR,))
    assert next(numbers) > 5
    for folder in tmp_path.iterdir():
        with closing(open_subscribed(folder)) as database:
            file_under_twin(database, WANTED, 7, key, (AUTHOR,))
            bucket = SubscribedBucket(database, key, WANTED)
            assert (bucket.totals().held, bucket.number, bucket.signed_changes(0, 10)) == (1, 0, [])
