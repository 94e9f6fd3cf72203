"""The copy of an object store ends up equal to its source, whatever NATS has purged there without a message."""

import asyncio
import json
from base64 import urlsafe_b64encode
from hashlib import sha256

import pytest

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.positions import Position, Step
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.core.start import ALL, Start
from rmb_peer.bridges.errors import OriginAway
from rmb_peer.bridges.kv import key_checks, key_server
from rmb_peer.bridges.messages.stream_commands import confirm, rewind
from rmb_peer.bridges.nats.stream import stream_facts
from tests.bridges.test_discontinuities import copy_through
from tests.bridges.test_replication import back_up, pair, restore, short_pauses
from tests.support.bridges import NETWORK
from tests.support.nats import make_stream
from tests.support.waiting import until

__all__ = ["pair", "short_pauses"]

pytestmark = pytest.mark.slow

SUBJECTS = "$O.b.>"


@pytest.fixture
async def stores(pair, monkeypatch):
    """Both sides with the objects a and b, and room for one more."""
    monkeypatch.setattr(key_server, "PAGE_BYTES", 1)
    monkeypatch.setattr(key_checks, "PAUSE_S_MIN", 0)
    monkeypatch.setattr(key_checks, "PAUSE_FACTOR", 0)
    for side in pair:
        await make_stream(side.connection, "OBJ_b", SUBJECTS, allow_rollup_hdrs=True, max_bytes=140_000, discard="new")
    pair[0].publish(Publication(SUBJECTS, "OBJ_b", None))
    await put(pair[0], "a", "A")
    await put(pair[0], "b", "B")
    await catch_up(*pair)
    return pair


def info_subject(name):
    return f"$O.b.M.{urlsafe_b64encode(name.encode()).decode()}"


async def purge(side, subject):
    await side.connection.api("STREAM.PURGE.OBJ_b", {"filter": subject})


async def upload(side, nuid):
    for digit in (b"1", b"2"):
        await side.connection.request(f"$O.b.C.{nuid}", digit * 20_000)


async def describe(side, name, nuid, **more):
    client = await side.connection.client()
    info = json.dumps({"name": name, "nuid": nuid, "chunks": 2} | more).encode()
    await client.request(info_subject(name), info, timeout=20, headers={"Nats-Rollup": "sub"})


async def put(side, name, nuid):
    await upload(side, nuid)
    await describe(side, name, nuid)


async def delete(side, name, nuid):
    await describe(side, name, nuid, deleted=True, chunks=0)
    await purge(side, f"$O.b.C.{nuid}")


async def rename(side, old, new, nuid):
    await describe(side, new, nuid)
    await purge(side, info_subject(old))


async def contents(side):
    """Return the beginnings of the chunks and of the live objects' metadata, by subject."""
    found = {}
    for message in await side.stored("OBJ_b"):
        if b'"deleted"' not in message.payload:
            found.setdefault(message.subject, []).append(message.payload[:40])
    return found


async def catch_up(source, target):
    return await copy_through(source, target, (await stream_facts(source.connection, "OBJ_b")).last, SUBJECTS, "OBJ_b")


async def ends_equal(source, target, **options):
    async with target.following(source, SUBJECTS, **options) as follower:
        await until(lambda: not follower.last_error)
        await until(lambda: contents(target), equals=await contents(source))
        assert not follower.key_checks["OBJ_b"].warning
    return follower


async def test_a_rewind_copies_only_what_is_missing(stores):
    source, target = stores
    await purge(target, info_subject("b"))
    async with target.following(source, SUBJECTS) as follower:
        await until(lambda: not follower.last_error)
        await rewind(follower, "OBJ_b", ALL)
        await until(lambda: follower.copies["OBJ_b"].confirmed, equals=6)
    assert follower.counts["stored"] == 1
    assert await contents(target) == await contents(source)


async def test_a_missed_rename_keeps_its_chunks(stores):
    source, target = stores
    await rename(source, "a", "previous", "A")
    await put(source, "a", "C")
    await describe(source, "previous", "A")
    assert not (await ends_equal(source, target)).counts["keys repaired"]


@pytest.mark.release
async def test_a_full_store_makes_room_for_a_replacement(stores):
    source, target = stores
    await put(source, "c", "C")
    await delete(source, "a", "A")
    await put(source, "a", "D")
    await ends_equal(source, target)


@pytest.mark.release
async def test_former_names_and_unfinished_uploads_go(stores):
    source, target = stores
    await upload(source, "C")
    async with target.following(source, SUBJECTS) as follower:
        await until(lambda: not follower.last_error)
        await rename(source, "b", "c", "B")
        await until(lambda: contents(target), equals=await contents(source))
    await purge(source, "$O.b.C.C")
    await rename(source, "a", "d", "A")
    await delete(source, "d", "A")
    await ends_equal(source, target)


async def test_deleted_objects_return_with_a_restored_source_and_an_interrupted_repair_resumes(stores, monkeypatch):
    source, target = stores
    back_up(source)
    await delete(source, "b", "B")
    await ends_equal(source, target)
    await delete(source, "a", "A")
    await ends_equal(source, target)
    await restore(source)
    answer = source.server.answer
    fetched = []

    async def failing_once(twin, data):
        question = MessagesRequest.from_bytes(data)
        if question.key_value and question.after < 2:
            fetched.append(question.after + 1)
            if fetched == [1, 2]:
                raise OriginAway("lost")
        return await answer(twin, data)

    monkeypatch.setattr(source.server, "answer", failing_once)
    await ends_equal(source, target)
    assert fetched == [1, 2, 2]


async def test_a_purged_source_takes_neither_objects_nor_local_uploads(stores):
    source, target = stores
    await upload(target, "local")
    before = await contents(target)
    await delete(source, "unrelated", "C")
    await purge(source, SUBJECTS)
    await delete(source, "unrelated", "C")
    follower = await catch_up(source, target)
    assert await contents(target) == before
    assert "are kept" in follower.key_checks["OBJ_b"].warning


@pytest.mark.release
async def test_an_object_that_a_restore_took_from_the_source_is_kept_and_reported(stores):
    source, target = stores
    back_up(source)
    await put(source, "c", "C")
    await ends_equal(source, target)
    before = await contents(target)
    await restore(source)
    await delete(source, "unrelated", "D")
    follower = await catch_up(source, target)
    assert await contents(target) == before
    assert "are kept" in follower.key_checks["OBJ_b"].warning
    async with target.following(source, SUBJECTS) as follower:
        await until(lambda: not follower.last_error)
        assert await confirm(follower, "OBJ_b") == (1, 0)
    assert await contents(target) == await contents(source)


@pytest.mark.release
async def test_a_version_that_a_restore_undid_stays_until_the_source_gets_a_new_one(stores):
    source, target = stores
    back_up(source)
    await put(source, "a", "C")
    await purge(source, "$O.b.C.A")
    await ends_equal(source, target)
    before = await contents(target)
    await restore(source)
    async with target.following(source, SUBJECTS) as follower:
        await until(lambda: not follower.last_error)
        assert await contents(target) == before
        assert "are kept" in follower.key_checks["OBJ_b"].warning
        await put(source, "a", "D")
        await purge(source, "$O.b.C.A")
        await until(lambda: contents(target), equals=await contents(source))
        await until(lambda: not follower.key_checks["OBJ_b"].warning)


async def test_no_chunk_overtakes_a_rejected_one(stores, monkeypatch):
    source, target = stores
    monkeypatch.setattr("rmb_peer.bridges.nats.target.Target._certain_rejection", lambda *_: None)
    monkeypatch.setattr("rmb_peer.bridges.core.limits.Limits.may_reject", lambda *_: False)
    config = (await target.connection.api("STREAM.INFO.OBJ_b"))["config"]
    await target.connection.api("STREAM.UPDATE.OBJ_b", config | {"max_msg_size": 2000})
    for chunk in (b"1", b"2" * 3000, b"3"):
        await source.connection.request("$O.b.C.C", chunk)
    await describe(source, "c", "C", chunks=3)
    async with target.following(source, SUBJECTS) as follower:
        await until(follower.blocked)
    assert (await contents(target))["$O.b.C.C"] == [b"1"]


@pytest.mark.release
async def test_late_messages_of_a_mirror_undo_and_reorder_nothing(stores):
    source, target = stores
    await put(source, "c", "C")
    question = MessagesRequest(NETWORK, source.author, (SUBJECTS,), "OBJ_b", after=6)
    replies = [Reply.from_bytes(await source.server.answer(2, question.to_bytes()))]
    await describe(source, "c", "C", description="newer")
    replies.append(Reply.from_bytes(await source.server.answer(2, question.to_bytes())))
    (older, signatures), (newer, more) = (reply.verified(question) for reply in replies)
    first_chunk, second_chunk, info = older.records
    source.reachable = False
    async with target.following(source, SUBJECTS) as follower:
        await until(lambda: follower.copies)
        async with follower.paused("OBJ_b") as copy:
            await copy.load()
            for records in ((second_chunk, *newer.records), (first_chunk, info)):
                await copy.store(Step(Position(), records, Position()), signatures | more, from_author=False)
        assert b"newer" in (await target.stored("OBJ_b"))[-1].payload
        source.reachable = True
        await until(lambda: contents(target), equals=await contents(source))


@pytest.mark.release
async def test_an_empty_object_follows_its_rename(stores):
    source, target = stores
    await describe(source, "empty", "E", chunks=0)
    async with target.following(source, SUBJECTS) as follower:
        await until(lambda: not follower.last_error)
        async with follower.paused("OBJ_b"):
            await describe(source, "renamed", "E", chunks=0)
            await purge(source, info_subject("empty"))
        await until(lambda: contents(target), equals=await contents(source))


@pytest.mark.release
async def test_objects_that_rhio_has_copied_belong_to_their_publisher(stores):
    source, target = stores
    await purge(target, SUBJECTS)
    (target.folder / "positions.json").unlink()
    client = await target.connection.client()
    for message in await source.stored("OBJ_b"):
        headers = {"X-Rhio-PublicKey": source.author.hex()}
        await client.request(message.subject, message.payload, timeout=30, headers=headers)
    await delete(source, "a", "A")
    await ends_equal(source, target, start=Start(sequence=1))


@pytest.mark.release
async def test_a_former_name_goes_although_the_object_was_replaced_before_the_comparison(stores, monkeypatch):
    source, target = stores
    async with target.following(source, SUBJECTS) as follower:
        await until(lambda: not follower.last_error)
        with monkeypatch.context() as paused:
            paused.setattr(key_checks.KeyChecks, "compare_if_due", lambda *_: asyncio.sleep(0))
            await rename(source, "b", "c", "B")
            await until(lambda: follower.counts["stored"])
            await put(source, "c", "C")
            await purge(source, "$O.b.C.B")
            await until(lambda: follower.counts["stored"], equals=4)
        await until(lambda: contents(target), equals=await contents(source))


async def test_chunks_that_an_earlier_release_stored_in_the_wrong_order_are_fetched_again(stores):
    source, target = stores
    chunks = [message for message in await target.stored("OBJ_b") if message.subject == "$O.b.C.A"]
    await purge(target, "$O.b.C.A")
    client = await target.connection.client()
    for chunk in reversed(chunks):
        headers = {name.decode(): value.decode() for name, value in chunk.headers if name != b"Nats-Msg-Id"}
        await client.request(chunk.subject, chunk.payload, timeout=20, headers=headers)
    await ends_equal(source, target)


@pytest.mark.release
async def test_an_object_that_is_corrupt_at_the_source_is_counted(stores, caplog):
    source, target = stores
    await delete(source, "a", "A")
    await catch_up(source, target)
    for name, hashed in (("right", b"1" * 20_000 + b"2" * 20_000), ("wrong", b"other")):
        await upload(source, name)
        await describe(source, name, name, digest=f"SHA-256={urlsafe_b64encode(sha256(hashed).digest()).decode()}")
    async with target.following(source, SUBJECTS) as follower:
        await until(lambda: contents(target), equals=await contents(source))
        await until(lambda: follower.counts["corrupt at the source"])
    assert follower.counts["corrupt at the source"] == 1
    assert caplog.text.count("an object is corrupt") == 1
