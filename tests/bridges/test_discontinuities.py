"""After a gap or a restore, a stream's copy is repaired, or the status says what it lacks."""

import pytest

from rmb_peer.bridges.message_server import Publication
from tests.bridges.test_replication import back_up, holds, pair, restore, short_pauses, write
from tests.support.nats import make_stream
from tests.support.waiting import until

__all__ = ["pair", "short_pauses"]

pytestmark = pytest.mark.slow


async def copy_through(source, target, sequence, subject="s.>", stream="S"):
    """Run a subscription until it is healthy at `sequence`, and return it."""
    async with target.following(source, subject) as follower:
        copies = follower.copies
        await until(lambda: stream in copies and copies[stream].confirmed >= sequence and not follower.last_error)
    return follower


async def test_a_restored_target_is_filled_although_another_writer_has_passed_its_end(pair):
    source, target = pair
    await write(source, [0])
    await copy_through(source, target, 1)
    back_up(target)
    await write(source, [1, 2])
    await copy_through(source, target, 3)
    await restore(target)
    await write(target, [10, 11, 12])
    await write(source, [3])
    async with target.following(source, "s.>"):
        await holds(target, [0, 10, 11, 12, 1, 2, 3])


@pytest.mark.parametrize("kept", [0, 1])
async def test_messages_that_expired_unread_stay_in_the_status(pair, caplog, kept):
    source, target = pair
    await write(source, range(3))
    await source.connection.api("STREAM.PURGE.S", {"keep": 1})
    assert not (await copy_through(source, target, 3)).skipped()["total"]
    await write(source, range(5 + kept))
    await source.connection.api("STREAM.PURGE.S", {"keep": kept})
    for _ in range(2):
        skipped = (await copy_through(source, target, 3)).skipped()
        assert (skipped["total"], [entry["sequence"] for entry in skipped["latest"]]) == (5, [4])
    assert caplog.text.count("messages left the source") == 1


async def test_no_value_overtakes_a_rejected_value_of_its_key(pair, monkeypatch):
    source, target = pair
    await make_stream(source.connection, "KV_b", "$KV.b.>")
    await make_stream(target.connection, "KV_b", "$KV.b.>", max_msg_size=2000)
    monkeypatch.setattr("rmb_peer.bridges.nats.target.Target._certain_rejection", lambda *_: None)
    source.publish(Publication("$KV.b.>", "KV_b", None))
    for number, padding in enumerate((0, 3000, 0)):
        await write(source, [number], "$KV.b.key", padding)
    async with target.following(source, "$KV.b.>") as follower:
        await until(follower.blocked)
        await holds(target, [0], "KV_b")
