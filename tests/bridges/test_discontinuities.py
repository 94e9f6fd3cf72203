"""After a gap or a restore, a stream's copy is repaired, or the status says what it lacks."""

import asyncio

import pytest

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.key_lists import is_marker
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.core.start import Start
from rmb_peer.bridges.errors import OriginAway
from rmb_peer.bridges.kv import key_checks, key_server
from rmb_peer.bridges.messages.stream_commands import rewind, skip
from rmb_peer.bridges.nats import target as target_module
from rmb_peer.bridges.state.backup_files import snapshots
from tests.bridges.test_replication import (
    back_up,
    clusters,
    holds,
    pair,
    recreate,
    restore,
    short_pauses,
    update,
    write,
)
from tests.support.bridges import NETWORK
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


@pytest.mark.parametrize("by_setting", [False, True])
async def test_a_restored_target_gets_no_skipped_message_after_later_ones(pair, by_setting):
    source, target = pair
    await update(target, max_msg_size=2000)
    await write(source, [0], padding=3000)
    await write(source, [1])
    async with target.following(source, "s.>", skip_oversized=by_setting) as follower:
        if not by_setting:
            await until(follower.blocked)
            await skip(follower, "S", None)
        await holds(target, [1])
    await update(target)
    back_up(target)
    await write(source, [2])
    await copy_through(source, target, 3)
    await restore(target)
    async with target.following(source, "s.>"):
        await holds(target, [1, 2])
    await recreate(target)
    async with target.following(source, "s.>"):
        await holds(target, [0, 1, 2])


@pytest.mark.ci_rows("2-2")
@pytest.mark.parametrize(("to", "first"), [(2, 2), (4, 3)])
async def test_a_rewind_backwards_hides_nothing_from_a_recreated_target(pair, to, first):
    source, target = pair
    await write(source, range(1, 5))
    async with target.following(source, "s.>", start=Start(3)) as follower:
        await until(lambda: not follower.last_error and follower.copies["S"].confirmed == 4)
        await rewind(follower, "S", Start(to))
    await copy_through(source, target, 4)
    await recreate(target)
    async with target.following(source, "s.>"):
        await holds(target, list(range(first, 5)))


@pytest.mark.ci_rows("True")
@pytest.mark.parametrize("is_deleted", [True, False])
async def test_a_target_with_another_name_is_filled_if_the_former_is_gone(pair, is_deleted):
    source, target = pair
    await write(source, [0])
    async with target.following(source, "s.>") as follower:
        await until(lambda: follower.counts["stored"])
        await (target.connection.api("STREAM.DELETE.S") if is_deleted else update(target, "archive"))
        await make_stream(target.connection, "T", "s.>")
        await write(source, [1])
        await holds(target, [0, 1] if is_deleted else [1], "T")


async def test_a_stopping_publisher_gives_that_as_the_reason(pair):
    source, _ = pair
    question = MessagesRequest(NETWORK, source.author, ("s.>",), "S").to_bytes()
    await source.server.answer(2, question)
    with pytest.raises(OriginAway, match="is stopping"):
        await asyncio.gather(source.server.answer(2, question), source.server.close())


async def test_keys_of_a_bucket_that_is_recreated_meanwhile_are_not_listed_as_the_former_ones(pair, monkeypatch):
    source, _ = pair
    await write(source, [0])
    stream_facts = key_server.stream_facts

    async def query_and_recreate(*arguments):
        facts = await stream_facts(*arguments)
        await recreate(source)
        return facts

    monkeypatch.setattr(key_server, "stream_facts", query_and_recreate)
    question = MessagesRequest(NETWORK, source.author, ("s.>",), "S", keys=True)
    with pytest.raises(OriginAway, match="was recreated"):
        await source.server.answer(2, question.to_bytes())


async def test_what_a_recreated_queue_has_discarded_is_counted_although_it_is_empty(pair):
    source, target = pair
    await write(source, [0])
    await copy_through(source, target, 1)
    await source.connection.api("STREAM.DELETE.S")
    await make_stream(source.connection, "S", "s.>", retention="interest")
    source.publish(Publication("s.>", "S", None, durable=True))  # whose consumer is still missing
    await write(source, range(3))
    for _ in range(2):
        assert (await copy_through(source, target, 3)).skipped()["total"] == 3


@pytest.mark.parametrize("is_recreated", [False, True])
async def test_what_a_queue_has_discarded_is_counted_although_nothing_was_copied_before(pair, is_recreated):
    source, target = pair

    async def make_queue():
        await source.connection.api("STREAM.DELETE.S")
        await make_stream(source.connection, "S", "s.>", retention="interest")
        source.publish(Publication("s.>", "S", None, durable=True))  # whose consumer is still missing

    await make_queue()
    async with target.following(source, "s.>") as follower:
        await until(lambda: "S" in follower.copies and follower.copies["S"].progress.position.incarnation_ns)
    if is_recreated:
        await make_queue()
    await write(source, range(3))
    assert (await copy_through(source, target, 3)).skipped()["total"] == 3


async def test_what_a_queue_has_discarded_before_the_subscription_is_not_counted(pair):
    source, target = pair
    await source.connection.api("STREAM.DELETE.S")
    await make_stream(source.connection, "S", "s.>", retention="interest")
    source.publish(Publication("s.>", "S", None, durable=True))  # whose consumer is still missing
    await write(source, range(3))
    assert not (await copy_through(source, target, 3)).skipped()["total"]


@pytest.mark.ci_rows("0")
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


@pytest.mark.ci_rows("True")
@pytest.mark.parametrize("is_record_lost", [False, True])
async def test_a_retried_value_does_not_replace_a_newer_one(pair, monkeypatch, is_record_lost):
    source, target = pair
    await make_stream(source.connection, "KV_b", "$KV.b.>")
    await make_stream(target.connection, "KV_b", "$KV.b.>", max_msg_size=2000)
    monkeypatch.setattr("rmb_peer.bridges.nats.target.Target._certain_rejection", lambda *_: None)
    source.publish(Publication("$KV.b.>", "KV_b", None))
    for number, padding in enumerate((0, 3000, 0)):
        await write(source, [number], "$KV.b.key", padding)
    async with target.following(source, "$KV.b.>") as follower:
        await until(follower.blocked)
    if is_record_lost:
        (target.folder / "positions.json").unlink()
    config = (await target.connection.api("STREAM.INFO.KV_b"))["config"]
    await target.connection.api("STREAM.UPDATE.KV_b", config | {"max_msg_size": -1})
    follower = await copy_through(source, target, 3, "$KV.b.>", "KV_b")
    await holds(target, [0, 2], "KV_b")
    assert follower.counts["outdated values"] == 1


@pytest.mark.ci_rows("True")
@pytest.mark.parametrize("is_stored", [True, False])
async def test_only_messages_that_have_overtaken_another_count_as_out_of_order(pair, monkeypatch, is_stored):
    """At a change of leader, a message can lose its confirmation although the target has stored it."""
    source, target = pair
    await write(source, [0])
    await write(source, [1], padding=3000)
    await write(source, [2, 3])
    result = target_module._result
    monkeypatch.setattr(target_module.Target, "_certain_rejection", lambda *_: None)

    def unconfirmed(reply, message):
        return target_module.NotStored("no leader") if message.record.sequence == 2 else result(reply, message)

    await update(target, max_msg_size=-1 if is_stored else 2000)
    monkeypatch.setattr(target_module, "_result", unconfirmed)
    async with target.following(source, "s.>") as follower:
        await until(lambda: follower.counts["failed"])
        monkeypatch.setattr(target_module, "_result", result)
        await update(target)
        await until(lambda: follower.copies["S"].confirmed, equals=4)
    await holds(target, [0, 1, 2, 3] if is_stored else [0, 2, 3, 1])
    assert follower.counts["stored out of order"] == (0 if is_stored else 2)


async def test_a_restored_queue_is_reported_although_others_have_passed_its_end(pair):
    source, target = pair
    await recreate(target, retention="workqueue")
    back_up(target)
    await write(source, [0], "s.closed")
    await copy_through(source, target, 1, "s.closed")
    await restore(target)
    await write(source, [1, 2], "s.open")
    await copy_through(source, target, 3, "s.open")
    await target.connection.api("STREAM.PURGE.S")
    async with target.following(source, "s.closed") as follower:
        await until(lambda: "bridge rewind" in follower.last_error)


async def test_a_restored_bridge_says_once_what_it_repeats(pair, caplog):
    source, target = pair
    await write(source, [0])
    await copy_through(source, target, 1)
    positions = target.folder / "positions.json"
    (target.folder / "bridge.json").write_bytes(positions.read_bytes())
    await write(source, [1, 2, 3])
    await copy_through(source, target, 4)
    await target.connection.api("STREAM.PURGE.S", {"keep": 1})
    with snapshots(target.folder, pytest.fail) as files:
        positions.write_bytes(files["bridge.json"].read())
    assert "up to 2 finished" in (await copy_through(source, target, 4)).copies["S"].progress.repeats
    assert not (await copy_through(source, target, 4)).copies["S"].progress.repeats
    assert caplog.text.count("may be repeated") == 1


async def test_a_restored_bridge_reports_the_late_copy_of_a_message_whose_skip_it_forgot(pair, caplog):
    source, target = pair
    await write(source, [0])
    await copy_through(source, target, 1)
    positions = target.folder / "positions.json"
    (target.folder / "bridge.json").write_bytes(positions.read_bytes())
    await update(target, max_msg_size=2000)
    await write(source, [1], padding=3000)
    await write(source, [2])
    async with target.following(source, "s.>", skip_oversized=True):
        await holds(target, [0, 2])
    await update(target)
    await write(source, [3])
    with snapshots(target.folder, pytest.fail) as files:
        positions.write_bytes(files["bridge.json"].read())
    follower = await copy_through(source, target, 4)
    await holds(target, [0, 2, 1, 3])
    assert follower.counts["stored out of order"] == 1
    assert "stored after later ones" in caplog.text


async def test_a_bridge_that_lost_its_record_says_once_what_it_repeats(pair, caplog):
    source, target = pair
    await write(source, range(3))
    assert not (await copy_through(source, target, 3)).copies["S"].progress.repeats
    await target.connection.api("STREAM.PURGE.S")
    (target.folder / "positions.json").unlink()
    assert "up to 3 finished" in (await copy_through(source, target, 3)).copies["S"].progress.repeats
    assert not (await copy_through(source, target, 3)).copies["S"].progress.repeats
    assert caplog.text.count("may be repeated") == 1


async def test_a_slow_reader_learns_that_its_backlog_has_expired(pair):
    source, _ = pair
    await write(source, range(5), padding=100_000)
    question = MessagesRequest(NETWORK, source.author, ("s.>",), "S", bytes_max=1).to_bytes()
    await source.server.answer(2, question)
    await source.connection.api("STREAM.PURGE.S", {"keep": 1})
    reply = Reply.from_bytes(await source.server.answer(2, question))
    assert (reply.after, reply.first) == (1, 5)


KEYS = "$KV.b.>"


@pytest.fixture
async def buckets(pair, monkeypatch):
    """Both sides with the keys a, b and c, which are listed one on each page."""
    monkeypatch.setattr(key_server, "PAGE_BYTES", 1)
    monkeypatch.setattr(key_checks, "PAUSE_S_MIN", 0)
    monkeypatch.setattr(key_checks, "PAUSE_FACTOR", 0)
    for side in pair:
        await make_stream(side.connection, "KV_b", KEYS, max_msgs_per_subject=1)
    pair[0].publish(Publication(KEYS, "KV_b", None))
    await put(pair[0], a=1, b=1, c=1)
    await copy_through(*pair, 3, KEYS, "KV_b")
    return pair


async def put(side, **numbers):
    for key, number in numbers.items():
        await write(side, [number], f"$KV.b.{key}")


async def compact(side, key):
    """Leave of a key what a deletion and a compaction leave: a gap."""
    await put(side, **{key: 0})
    await side.connection.api("STREAM.PURGE.KV_b", {"filter": f"$KV.b.{key}"})


async def values(side):
    messages = await side.stored("KV_b")
    return {message.subject[6:]: int(message.payload) for message in messages if not is_marker(message.headers)}


@pytest.mark.release
async def test_a_key_that_vanished_in_an_outage_is_deleted_and_local_changes_stay(buckets):
    source, target = buckets
    async with target.following(source, KEYS) as follower:
        await until(lambda: not follower.last_error)
        source.reachable = False
        await until(lambda: follower.last_error)
        await compact(source, "c")
        await put(target, b=7, local=7)
        source.reachable = True
        await until(lambda: not follower.last_error)
        assert await values(target) == {"a": 1, "b": 7, "local": 7}
        assert "such as $KV.b.b, were changed" in follower.key_checks["KV_b"].warning
        await put(source, b=8)
        await until(lambda: not follower.key_checks["KV_b"].warning)


async def test_values_outlive_a_restored_source_and_a_lost_one(buckets):
    source, target = buckets
    back_up(source)
    await put(source, c=2, d=2)
    await compact(source, "b")
    await copy_through(source, target, 5, KEYS, "KV_b")
    assert await values(target) == {"a": 1, "c": 2, "d": 2}
    await restore(source)
    await copy_through(source, target, 3, KEYS, "KV_b")
    assert await values(target) == {"a": 1, "b": 1, "c": 2, "d": 2}
    await source.connection.api("STREAM.DELETE.KV_b")
    await make_stream(source.connection, "KV_b", KEYS)
    async with target.following(source, KEYS) as follower:
        await until(lambda: not follower.last_error)
        assert "4 keys" in follower.key_checks["KV_b"].warning
        assert await values(target) == {"a": 1, "b": 1, "c": 2, "d": 2}
        await put(source, a=3, b=3, c=3, d=3)
        await until(lambda: not follower.key_checks["KV_b"].warning)


@pytest.mark.ci_rows("purge of the oldest")
@pytest.mark.parametrize("loss", ["max_age", "purge", "purge of the oldest", "purge of a subject"])
async def test_keys_that_nobody_deleted_stay_with_a_warning(buckets, loss):
    source, target = buckets
    api = source.connection.api
    if loss == "max_age":
        config = (await api("STREAM.INFO.KV_b"))["config"]
        await api("STREAM.UPDATE.KV_b", config | {"max_age": 10**8, "duplicate_window": 10**8})
        await until(lambda: values(source), equals={})
        await api("STREAM.UPDATE.KV_b", config)
    elif loss == "purge of a subject":
        await api("STREAM.PURGE.KV_b", {"filter": "$KV.b.b"})
    else:
        await api("STREAM.PURGE.KV_b", {"keep": int(loss != "purge")})
    if loss != "purge of a subject":
        await compact(source, "unrelated")
    await put(source, d=1)
    follower = await copy_through(source, target, 4, KEYS, "KV_b")
    assert await values(target) == {"a": 1, "b": 1, "c": 1, "d": 1}
    assert "are kept" in follower.key_checks["KV_b"].warning


@pytest.mark.release
async def test_keys_that_are_no_longer_shared_stay(buckets):
    source, target = buckets
    source.publish(Publication("$KV.b.b", "KV_b", None))
    await compact(source, "b")
    await copy_through(source, target, 0, KEYS, "KV_b")
    assert await values(target) == {"a": 1, "c": 1}


async def test_without_a_complete_list_no_key_is_deleted_and_copying_goes_on(buckets, monkeypatch):
    source, target = buckets
    answer = source.server.answer

    async def without_list(twin, data):
        question = MessagesRequest.from_bytes(data)
        if question.keys and question.after == 1:
            raise OriginAway("no second page")
        return await answer(twin, data)

    monkeypatch.setattr(source.server, "answer", without_list)
    await compact(source, "b")
    async with target.following(source, KEYS) as follower:
        await until(lambda: "cannot compare" in follower.last_error)
        await put(source, d=1)
        await until(lambda: values(target), equals={"a": 1, "b": 1, "c": 1, "d": 1})
    monkeypatch.setattr(source.server, "answer", answer)
    await copy_through(source, target, 5, KEYS, "KV_b")
    assert await values(target) == {"a": 1, "c": 1, "d": 1}


@pytest.mark.parametrize("limit", [1, 2])
async def test_a_restored_target_gets_no_message_that_its_limit_per_subject_has_replaced(pair, limit):
    source, target = pair
    await recreate(target, max_msgs_per_subject=limit, duplicate_window=10**8)
    await write(source, [0], "s.b")
    await write(source, range(1, 5))
    await copy_through(source, target, 5)
    back_up(target)
    await write(source, [5], "s.c")
    await copy_through(source, target, 6)
    await restore(target)
    async with target.following(source, "s.>") as follower:
        await holds(target, [0, *range(5 - limit, 6)])
    assert not follower.counts["outdated values"]


async def test_a_restored_target_keeps_the_copies_by_rhio_single(pair):
    source, target = pair
    await write(source, range(2))
    client = await target.connection.client()
    await client.request("s.a", b"0", timeout=30, headers={"X-Rhio-PublicKey": source.author.hex()})
    await copy_through(source, target, 2)
    back_up(target)
    await write(source, [2])
    await copy_through(source, target, 3)
    await restore(target)
    async with target.following(source, "s.>"):
        await holds(target, range(3))


@pytest.mark.parametrize("is_chain", [False, True])
async def test_a_restored_target_gets_nothing_back_that_was_purged_before_its_backup(tmp_path, is_chain):
    async with clusters(tmp_path, 3) as (source, mirror, target):
        source.publish(Publication("s.>", "S", frozenset({2}) if is_chain else None))
        await recreate(target, duplicate_window=10**8)
        for number, subject in enumerate(("s.a", "s.purged", "s.a")):
            await write(source, [number], subject)
        async with mirror.following(source, "s.>", readers=None) as near, target.following(source, "s.>", also=(2,)):
            mirror.publish(followers=[near])
            await holds(target, range(3))
            await target.connection.api("STREAM.PURGE.S", {"filter": "s.purged"})
            back_up(target)
            await write(source, [3])
            await holds(target, [0, 2, 3])
            await restore(target)
            await holds(target, [0, 2, 3])


async def test_a_restored_target_gets_the_late_messages_that_followed_its_backup(pair):
    source, target = pair
    await write(source, [0], "s.b")
    await write(source, [1, 2])
    await copy_through(source, target, 3, "s.a")
    back_up(target)
    await copy_through(source, target, 3)
    await write(source, [3])
    await copy_through(source, target, 4)
    await restore(target)
    async with target.following(source, "s.>"):
        await holds(target, [1, 2, 0, 3])


@pytest.mark.parametrize(("purge", "kept"), [({"filter": "s.purged"}, [0]), ({}, [])])
async def test_a_restored_target_does_not_get_back_its_purged_last_messages(pair, purge, kept):
    source, target = pair
    await recreate(target, duplicate_window=10**8)
    await write(source, [0])
    await write(source, [1, 2], "s.purged")
    await copy_through(source, target, 3)
    await target.connection.api("STREAM.PURGE.S", purge)
    back_up(target)
    await write(source, [3])
    await copy_through(source, target, 4)
    await restore(target)
    async with target.following(source, "s.>"):
        await holds(target, [*kept, 3])


async def test_a_message_that_was_removed_after_a_restore_does_not_count_as_a_copy(pair):
    source, target = pair
    await write(source, [0])
    await copy_through(source, target, 1)
    back_up(target)
    await write(source, [1, 2])
    await copy_through(source, target, 3)
    await restore(target)
    await write(target, [9], "s.local")
    await target.connection.api("STREAM.PURGE.S", {"filter": "s.local"})
    async with target.following(source, "s.>"):
        await holds(target, range(3))
