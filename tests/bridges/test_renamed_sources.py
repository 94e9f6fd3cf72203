"""A publication moves to another stream, which may or may not hold the same messages."""

import pytest

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.start import ALL, Start
from rmb_peer.bridges.messages.stream_commands import rewind
from rmb_peer.bridges.messages.stream_record import StreamRecord
from tests.bridges import test_replication
from tests.bridges.test_replication import holds, recreate, update, write
from tests.support.nats import make_stream
from tests.support.waiting import NEVER_S, until

pytestmark = pytest.mark.slow
pair = test_replication.pair
short_pauses = test_replication.short_pauses


async def confirmed(follower, stream, sequence):
    await until(lambda: stream in follower.copies and follower.copies[stream].confirmed == sequence)


@pytest.fixture
async def copied(pair):
    """A source and a target that has copied the numbers 0 to 2 from the stream S."""
    source, target = pair
    await write(source, range(3))
    async with target.following(source, "s.>") as follower:
        await confirmed(follower, "S", 3)
    return pair


async def rename(source, name="T"):
    await make_stream(source.connection, name, mirror={"name": "S"})
    await source.until_stored(name, len(await source.stored("S")))
    source.publish(Publication("s.>", name, None))


@pytest.mark.parametrize("start", [ALL, Start(sequence=4)])
async def test_copying_continues_after_each_rename(copied, start):
    source, target = copied
    for number, name in enumerate("TU", 3):
        await write(source, [number])
        await rename(source, name)
        async with target.following(source, "s.>", start=start) as follower:
            await confirmed(follower, name, number + 1)
            await holds(target, range(number + 1))
            assert not follower.copies[name].progress.repeats


async def test_a_running_subscriber_does_not_wait_for_its_next_listing(copied, monkeypatch):
    source, target = copied
    monkeypatch.setattr("rmb_peer.bridges.messages.subscriber.LOOK_FOR_STREAMS_EVERY_S", NEVER_S)
    async with target.following(source, "s.>") as follower:
        await confirmed(follower, "S", 3)
        await rename(source)
        await confirmed(follower, "T", 3)
        await write(source, [3])
        await holds(target, range(4))


async def test_copies_after_the_last_save_are_not_repeated(copied, monkeypatch):
    source, target = copied

    async def lose(record, text):
        pass

    await write(source, [3, 4])
    with monkeypatch.context() as patch:
        patch.setattr(StreamRecord, "save", lose)
        async with target.following(source, "s.>"):
            await holds(target, range(5))
    await rename(source)
    await write(source, [5])
    async with target.following(source, "s.>"):
        await holds(target, range(6))


@pytest.mark.parametrize("lost", [0, 2])
async def test_messages_that_expired_around_a_rename_are_listed(copied, lost):
    source, target = copied
    await write(source, range(3, 4 + lost))
    await rename(source)
    await source.connection.api("STREAM.PURGE.T", {"keep": 1})
    async with target.following(source, "s.>") as follower:
        await holds(target, [0, 1, 2, 3 + lost])
        assert follower.skipped()["total"] == lost


async def test_another_stream_with_the_same_sequences_is_copied_whole(copied):
    source, target = copied
    await update(source, "s.a")
    await make_stream(source.connection, "T", "s.b")
    await write(source, range(3, 8), "s.b")
    source.publish(Publication("s.>", "T", None))
    async with target.following(source, "s.>") as follower:
        await holds(target, range(8))
        assert not follower.copies["T"].progress.repeats


@pytest.mark.parametrize("has_followed", [False, True])
async def test_a_recreated_target_gets_the_messages_from_before_the_rename(copied, has_followed):
    source, target = copied
    await rename(source)
    if has_followed:
        async with target.following(source, "s.>") as follower:
            await confirmed(follower, "T", 3)
    await recreate(target)
    await write(source, [3])
    async with target.following(source, "s.>"):
        await holds(target, range(4))


async def test_a_rewind_reaches_the_messages_from_before_the_rename(copied):
    source, target = copied
    await rename(source)
    async with target.following(source, "s.>") as follower:
        await confirmed(follower, "T", 3)
        await rewind(follower, "T", ALL)
        await write(source, [3])
        await holds(target, [0, 1, 2, 0, 1, 2, 3])


async def test_a_subscription_with_readers_copies_again_and_reports_it(copied):
    source, target = copied
    await rename(source)
    await write(source, [3])
    async with target.following(source, "s.>", readers=None) as follower:
        await holds(target, [0, 1, 2, 0, 1, 2, 3])
        assert "S may have been renamed" in follower.copies["T"].progress.repeats
