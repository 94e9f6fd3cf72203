"""Reading a mirror, in a chain or during an outage, on real servers: nothing is lost or repeated."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from nacl.signing import SigningKey

from rmb_peer.bridges import setup_check
from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core import progress
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.core.start import NEW, Start
from rmb_peer.bridges.identity.earlier_keys import add_earlier_key
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.stream import stream_facts
from rmb_peer.bridges.state.positions import FilePositions
from tests.bridges.test_discontinuities import copy_through
from tests.bridges.test_replication import back_up, clusters, holds, numbers, recreate, restore, write
from tests.bridges.test_replication import short_pauses as short_pauses
from tests.support.bridges import NETWORK
from tests.support.nats import make_stream
from tests.support.waiting import until

pytestmark = pytest.mark.slow

FOR_THE_MIRROR = Publication("s.>", "S", frozenset({2}))
FOR_ALL = Publication("s.>", "S", None)


@pytest.fixture
async def chain(tmp_path):
    async with clusters(tmp_path, 3) as sites:
        sites[0].publish(FOR_THE_MIRROR)
        yield sites


@asynccontextmanager
async def mirroring(mirror, source, subject="s.>"):
    async with mirror.following(source, subject, readers=None) as follower:
        mirror.publish(followers=[follower])
        yield


@pytest.mark.release
async def test_a_chain_is_healthy_while_its_mirror_is(chain):
    source, mirror, end = chain
    async with mirroring(mirror, source), end.following(source, "s.>", also=(2,)) as reader:
        await until(lambda: reader.last_error, equals="")
        mirror.reachable = False
        await until(lambda: "twin 2" in reader.last_error)
        mirror.reachable = True
        await until(lambda: reader.last_error, equals="")
        source.publish(Publication("s.>", "S"))
        await until(lambda: "its status" in reader.last_error)


@pytest.mark.ci_rows("first1-restore")
@pytest.mark.parametrize("change", [recreate, restore])
@pytest.mark.parametrize("first", [FOR_THE_MIRROR, FOR_ALL])
async def test_a_mirror_passes_on_reused_sequences(chain, change, first):
    source, mirror, end = chain
    source.publish(first)
    await write(source, range(2))
    back_up(source)
    await write(source, range(2, 4))
    async with mirroring(mirror, source):
        async with end.following(source, "s.>", also=(2,)):
            await holds(end, range(4))
        source.publish(FOR_THE_MIRROR)
        await write(source, [4])
        await holds(mirror, range(5))
        await change(source)
        await write(source, range(5, 7))
        await holds(mirror, range(7))
        async with end.following(source, "s.>", also=(2,)):
            await holds(end, range(7))
        for number, publication in enumerate((FOR_THE_MIRROR, FOR_ALL), 7):
            source.publish(publication)
            await write(source, [number])
            async with end.following(source, "s.>", also=(2,)) as reader:
                await holds(end, range(number + 1))
            assert reader.counts["stored"] == 1


@pytest.mark.ci_rows("start1")
@pytest.mark.parametrize("start", [NEW, Start(3)])
async def test_a_chain_begins_at_its_start(chain, start):
    source, mirror, end = chain
    await write(source, range(2))
    async with mirroring(mirror, source):
        await holds(mirror, range(2))
        async with end.following(source, "s.>", also=(2,), start=start) as reader:
            await until(lambda: reader.last_error, equals="")
        await write(source, [2])
        await holds(mirror, range(3))
        async with end.following(source, "s.>", also=(2,), start=start):
            await holds(end, [2])
            await recreate(source)
            await write(source, [3])
            await holds(end, [2, 3])


@pytest.mark.release
@pytest.mark.parametrize("subject", ["s.a", "s.>"])
async def test_a_chain_gets_the_subjects_that_its_mirror_adds(chain, subject):
    source, mirror, end = chain
    await write(source, [0], "s.b")
    await write(source, [1])
    async with mirroring(mirror, source, "s.a"), end.following(source, subject, also=(2,)):
        await holds(end, [1])
    async with mirroring(mirror, source), end.following(source, "s.>", also=(2,)) as reader:
        await holds(end, [1, 0])
    assert reader.streams["S"].sequence == 2


@pytest.mark.parametrize("site", [1, 2])
async def test_a_restored_copy_in_a_chain_is_filled_again(chain, site):
    source, mirror, end = chain
    async with mirroring(mirror, source), end.following(source, "s.>", also=(2,)):
        await write(source, [0])
        await holds(end, [0])
        back_up(chain[site])
        await write(source, [1])
        await holds(end, [0, 1])
        await restore(chain[site])
        await write(source, [2, 3])
        await holds(end, range(4))


@pytest.mark.ci_rows("True")
@pytest.mark.parametrize("is_valid", [True, False])
async def test_an_earlier_key_counts_until_it_is_revoked(chain, is_valid):
    async def accepts(key):
        return is_valid

    source, mirror, end = chain
    await write(source, [0])
    async with mirroring(mirror, source):
        await holds(mirror, [0])
    await add_earlier_key(FilePositions(mirror.folder / "positions.json"), source.twin, source.author)
    source.key = SigningKey(bytes(32))
    source.author = bytes(source.key.verify_key)
    source.publish(FOR_THE_MIRROR)
    await write(source, [1])
    async with mirroring(mirror, source), end.following(source, "s.>", also=(2,)) as reader:
        reader.accepts_key = accepts
        await holds(end, [0, 1] if is_valid else [1])
    assert reader.skipped()["total"] == (not is_valid)


@pytest.mark.release
async def test_a_chain_reports_what_its_mirror_has_dropped(chain):
    source, mirror, end = chain
    await recreate(mirror, max_msgs=1)
    await write(source, [0])
    async with mirroring(mirror, source):
        async with end.following(source, "s.>", also=(2,)) as reader:
            await until(lambda: reader.counts["stored"] and not reader.last_error)
        await write(source, range(1, 4))
        await holds(mirror, [3])
        async with end.following(source, "s.>", also=(2,)) as reader:
            await until(lambda: reader.skipped()["total"], equals=2)


@pytest.mark.ci_rows("True-False")
@pytest.mark.parametrize("is_queue", [True, False])
@pytest.mark.parametrize("is_chain", [True, False])
async def test_copying_stops_at_too_many_gaps_until_the_publisher_closes_them(chain, monkeypatch, is_chain, is_queue):
    monkeypatch.setattr(progress, "RANGES_MAX", 3)
    source, mirror, end = chain
    await (recreate_forgetful(end) if is_queue else recreate(end, max_msgs=100))
    for number in range(8):
        await write(source, [number])
        await write(source, [number], "s.b")
    async with mirroring(mirror, source, "s.a"):
        await holds(mirror, range(8))
        source.reachable = is_chain
        async with end.following(source, "s.>", also=(2,)) as reader:
            await until(lambda: "gaps" in reader.last_error and "`readers`" in reader.last_error)
            assert reader.counts["stored"] == 3
            assert ("gaps" in await refusal_of_check(end, monkeypatch)) == is_chain
            await end.connection.api("STREAM.PURGE.S")
            source.publish(FOR_ALL)
            source.reachable = True
            await until(lambda: reader.copies["S"].confirmed, equals=16)
            await until(lambda: reader.last_error, equals="")
    assert reader.counts["stored"] == 16


async def refusal_of_check(side, monkeypatch):
    monkeypatch.setattr(setup_check, "RANGES_MAX", progress.RANGES_MAX)
    (side.folder / "bridge.json").write_bytes((side.folder / "positions.json").read_bytes())
    wanted = SubscriptionSettings("s.>", "S", twin=1, also=(2,))
    settings = BridgeSettings(nats=NatsLogin((side.nats.url,)), subscribe=(wanted,), data=side.folder)
    return (await setup_check.examine_streams(settings))[wanted].refusal


@pytest.mark.parametrize("outdated", ["subscriber", "mirror"])
async def test_a_bridge_without_bookmarks_is_told_to_upgrade(chain, outdated):
    source, mirror, end = chain
    await write(source, range(2))
    async with mirroring(mirror, source):
        await holds(mirror, range(2))
        answer = mirror.server.answer

        async def without_bookmarks(twin, data):
            if outdated == "subscriber":
                return await answer(twin, replace(MessagesRequest.from_bytes(data), bookmark=None).to_bytes())
            return replace(Reply.from_bytes(await answer(twin, data)), bookmark=b"").to_bytes()

        mirror.server.answer = without_bookmarks
        async with end.following(source, "s.>", also=(2,)) as reader:
            await until(lambda: ("also-ask" if outdated == "subscriber" else "0.11.0 or later") in reader.last_error)
            assert not reader.counts["stored"]


async def test_mirrors_do_not_vouch_for_each_other(chain):
    source, first, second = chain
    async with (
        first.following(source, "s.>", also=(3,), readers=None) as near,
        second.following(source, "s.>", also=(2,), readers=None) as far,
    ):
        first.publish(followers=[near])
        second.publish(followers=[far])
        await until(lambda: far.last_error, equals="")
        source.publish(Publication("s.>", "S"))
        await until(lambda: "its status" in near.last_error and "its status" in far.last_error)


@pytest.mark.release
async def test_new_includes_a_stream_that_reaches_the_chain_later(chain, monkeypatch):
    monkeypatch.setattr("rmb_peer.bridges.messages.subscriber.LOOK_FOR_STREAMS_EVERY_S", 0.05)
    source, mirror, end = chain
    await recreate(source, "s.a")
    await make_stream(source.connection, "LATER", "s.b")
    async with mirroring(mirror, source):
        async with end.following(source, "s.>", also=(2,), start=NEW) as reader:
            await until(lambda: reader.last_error, equals="")
        source.publish(FOR_THE_MIRROR, replace(FOR_THE_MIRROR, stream="LATER"))
        await write(source, [0], "s.b")
        await holds(mirror, [0])
        async with end.following(source, "s.>", also=(2,), start=NEW):
            await holds(end, [0])


async def test_a_kv_bucket_is_not_copied_with_a_mirror(chain):
    source, mirror, end = chain
    for side in chain:
        await make_stream(side.connection, "KV_b", "$KV.b.>", allow_rollup_hdrs=True)
    source.publish(replace(FOR_THE_MIRROR, subject="$KV.b.>", stream="KV_b"))
    await source.connection.request("$KV.b.key", b"value")
    async with mirror.following(source, "$KV.b.>", readers=None) as near:
        await until(lambda: near.counts["stored"])
        mirror.publish(followers=[near])
        async with end.following(source, "$KV.b.>", also=(2,)) as far:
            await until(lambda: far.counts["failed"] > 1 and "remove `also-ask`" in far.last_error)
        assert not await end.stored("KV_b")
    source.publish(Publication("$KV.b.>", "KV_b", None))
    async with end.following(source, "$KV.b.>"):
        await end.until_stored("KV_b", 1)


@pytest.mark.release
async def test_a_chain_warns_that_it_cannot_compare_objects(chain):
    source, mirror, end = chain
    for side in chain:
        await make_stream(side.connection, "OBJ_b", "$O.b.>", allow_rollup_hdrs=True)
    source.publish(replace(FOR_THE_MIRROR, subject="$O.b.>", stream="OBJ_b"))
    await source.connection.request("$O.b.C.A", b"chunk")
    async with mirror.following(source, "$O.b.>", readers=None) as near:
        await until(lambda: near.counts["stored"])
        mirror.publish(followers=[near])
        async with end.following(source, "$O.b.>", also=(2,)) as far:
            await until(lambda: far.counts["stored"])
            assert "not compared" in far.key_checks["OBJ_b"].warning
            source.publish(Publication("$O.b.>", "OBJ_b", None))
            await until(lambda: far.key_checks["OBJ_b"].warning, equals="")


@pytest.mark.ci_rows("config0")
@pytest.mark.parametrize("config", [{"max_msgs": 1}, {"max_msgs_per_subject": 1}, {"retention": "workqueue"}])
async def test_a_mirror_counts_what_it_drops_between_two_responses(chain, config):
    source, mirror, _ = chain
    await recreate(mirror, **config)
    await write(source, [0], "s.b")
    question = MessagesRequest(NETWORK, source.author, ("s.>",), "S", bookmark=b"").to_bytes()
    async with mirroring(mirror, source):
        await holds_last(mirror, 1)
        await mirror.server.answer(3, question)
        await write(source, range(1, 4))
        await holds_last(mirror, 4)
        await mirror.connection.api("STREAM.PURGE.S", {"filter": "s.a", "keep": 1})
        replies = [Reply.from_bytes(await mirror.server.answer(3, question)) for _ in range(2)]
    assert [(reply.count, reply.removed) for reply in replies] == [(1, 2), (0, 0)]


async def recreate_forgetful(side):
    """Make the target a queue that forgets each job at once, because its consumer needs no acknowledgement."""
    await recreate(side, retention="interest")
    await (await side.connection.client()).take("forgotten", lambda message: None)
    config = {"durable_name": "other", "ack_policy": "none", "deliver_subject": "forgotten"}
    await side.connection.api("CONSUMER.CREATE.S.other", {"stream_name": "S", "config": config})


async def holds_last(side, sequence):
    async def last():
        return (await stream_facts(side.connection, "S")).last

    await until(last, equals=sequence)


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("was_direct", [False, True])
async def test_a_new_chain_of_two_mirrors_reports_only_what_it_may_lack(chain, was_direct):
    source, mirror, end = chain
    await recreate(mirror, max_msgs=2)
    await write(source, range(3))
    if was_direct:
        source.publish(FOR_ALL)
        await copy_through(source, end, 3)
        source.publish(FOR_THE_MIRROR)
    await write(source, [3])
    async with mirroring(mirror, source):
        await holds(mirror, [2, 3])
        async with end.following(source, "s.>", also=(2, 3)) as reader:
            await until(lambda: reader.counts["stored"] and reader.copies["S"].progress.bookmarks)
    assert reader.skipped()["total"] == (0 if was_direct else 2)


@pytest.mark.ci_rows("S")
@pytest.mark.parametrize("stream", ["S", "NEWS"])
async def test_a_chain_goes_on_when_the_publisher_shares_less_than_its_mirror(chain, stream):
    source, mirror, end = chain
    await recreate(source, "s.a", *["s.news"] * (stream == "S"))
    if stream != "S":
        await make_stream(source.connection, stream, "s.news")
    publications = (replace(FOR_THE_MIRROR, subject="s.a"), Publication("s.news", stream, None))
    source.publish(publications[0])
    await write(source, [0])
    async with mirroring(mirror, source), end.following(source, "s.>", also=(2,)) as reader:
        await holds(end, [0])
        source.publish(publications[0], replace(publications[1], readers=frozenset({3})))
        await until(lambda: "no mirror has s.news" in reader.last_error)
    source.publish(*publications)
    await write(source, [1], "s.news")
    async with mirroring(mirror, source), end.following(source, "s.>", also=(2,)) as reader:
        await holds(end, [0, 1])
        await write(source, [2])
        await holds(end, range(3))
        await until(lambda: reader.last_error, equals="")
        source.publish(replace(publications[0], readers=None), publications[1])
        await until(lambda: reader.copies["S"].confirmed)


async def test_a_mirror_that_restarts_without_its_publisher_serves_its_copy(chain):
    source, mirror, end = chain
    await write(source, range(2))
    await copy_through(source, mirror, 2)
    source.reachable = False
    async with mirroring(mirror, source), end.following(source, "s.>", also=(2,)):
        await holds(end, range(2))


@pytest.mark.release
async def test_a_silent_mirror_does_not_delay_another(chain):
    source, mirror, end = chain
    ask = end.ask

    async def silent_third(twin, command, payload, timeout_s):
        if twin == 3 and MessagesRequest.from_bytes(payload).stream:
            await asyncio.Event().wait()
        return await ask(twin, command, payload, timeout_s)

    end.ask = silent_third
    await write(source, [0])
    async with mirroring(mirror, source), end.following(source, "s.>", also=(3, 2)):
        await holds(end, [0])


@pytest.mark.release
async def test_a_queue_keeps_the_gaps_that_an_absent_mirror_can_fill(tmp_path, monkeypatch):
    monkeypatch.setattr(progress, "RANGES_MAX", 3)
    async with clusters(tmp_path, 4) as (source, first, second, end):
        source.publish(replace(FOR_THE_MIRROR, readers=frozenset({2, 3})))
        await write(source, [0], "s.b")
        await recreate_forgetful(end)
        async with mirroring(first, source, "s.a"), mirroring(second, source, "s.b"):
            async with end.following(source, "s.>", also=(2, 3)) as reader:
                await until(lambda: reader.counts["stored"] and reader.copies["S"].progress.bookmarks.get("3"))
            second.reachable = False
            for number in range(8):
                await write(source, [number])
                await write(source, [number], "s.b")
            async with end.following(source, "s.>", also=(2, 3)) as reader:
                await until(lambda: "gaps" in reader.last_error)
                assert reader.counts["stored"] < 8
                second.reachable = True
                await until(lambda: reader.counts["stored"], equals=16)
                source.publish(FOR_ALL)
                await until(lambda: reader.copies["S"].confirmed, equals=17)
            assert reader.counts["stored"] == 16


@pytest.mark.release
async def test_a_chain_ends_without_its_mirror_once_the_publisher_shares_as_much(chain):
    source, mirror, end = chain
    source.publish(replace(FOR_THE_MIRROR, subject="s.a"))
    await write(source, [0])
    async with mirroring(mirror, source), end.following(source, "s.>", also=(2,)):
        await holds(end, [0])
        mirror.reachable = False
        source.publish(replace(FOR_ALL, subject="s.a"))
        await write(source, [1])
        await holds(end, [0, 1])


@pytest.mark.release
async def test_a_partial_reader_is_told_what_its_mirror_has_and_gets_it_in_a_chain(chain, monkeypatch):
    monkeypatch.setattr("rmb_peer.bridges.messages.subscriber.LOOK_FOR_STREAMS_EVERY_S", 0.05)
    source, mirror, end = chain
    source.publish(FOR_THE_MIRROR, replace(FOR_ALL, subject="s.news"))
    await write(source, [0])
    await write(source, [1], "s.news")
    async with mirroring(mirror, source):
        await holds(mirror, [0, 1])
        async with end.following(source, "s.>", also=(2,)) as reader:
            await holds(end, [1])
            await until(lambda: reader.only_mirrored, equals=["s.>"])
            source.publish(FOR_THE_MIRROR)
            await holds(end, [1, 0])
            await until(lambda: reader.only_mirrored, equals=[])
            source.publish(FOR_ALL)
            await write(source, [2])
            await until(lambda: reader.copies["S"].confirmed, equals=3)
            await holds(end, [1, 0, 2])


@pytest.mark.ci_rows("max_msgs-kept1")
@pytest.mark.parametrize(("limit", "kept"), [("max_msgs_per_subject", [0, 8, 6, 7]), ("max_msgs", [8, 6, 7])])
async def test_late_messages_do_not_push_out_a_newer_one(chain, limit, kept):
    source, mirror, end = chain
    source.publish(FOR_ALL)
    await recreate(mirror, max_msgs=1)
    await recreate(end, **{limit: 3})
    await write(source, [0], "s.b")
    await copy_through(source, end, 1)
    await write(source, range(1, 9))
    await copy_through(source, mirror, 9)
    source.reachable = False
    async with mirroring(mirror, source), end.following(source, "s.>", also=(2,)) as reader:
        await holds(end, [0, 8])
        source.reachable = True
        await until(lambda: reader.copies["S"].confirmed, equals=9)
    await holds(end, kept)
    assert reader.skipped()["total"] == 5


@pytest.mark.parametrize(
    ("dest", "limit", "kept"), [("t.$1", 1, [5, 2]), ("t.$1", 2, [5, 1, 2, 4]), ("t.all", 2, [5, 4])]
)
async def test_late_messages_do_not_push_out_a_newer_one_behind_a_subject_transform(chain, dest, limit, kept):
    source, mirror, end = chain
    source.publish(FOR_ALL)
    await recreate(mirror, max_msgs=1)
    await recreate(end, max_msgs_per_subject=limit, subject_transform={"src": "s.*", "dest": dest})
    await write(source, [0], "s.b")
    await copy_through(source, end, 1)
    await write(source, [1, 2], "s.b")
    await write(source, [3, 4, 5])
    await copy_through(source, mirror, 6)
    source.reachable = False
    async with mirroring(mirror, source), end.following(source, "s.>", also=(2,)) as reader:
        await holds(end, [0, 5])
        source.reachable = True
        await until(lambda: reader.copies["S"].confirmed, equals=6)
    assert await numbers(end) == kept


@pytest.mark.release
@pytest.mark.parametrize(("cause", "subject"), [("purge", "s.a"), ("skip", "s.>"), ("rhio", "s.>")])
async def test_a_chain_reports_once_what_its_mirror_lacks(chain, cause, subject):
    source, mirror, end = chain
    await recreate(mirror, max_msg_size=2000)
    await write(source, [0])
    await write(source, [1], padding=3000 * (cause == "skip"))
    if cause == "rhio":
        client = await mirror.connection.client()
        await client.request("s.a", b"1", timeout=30, headers={"X-Rhio-PublicKey": source.author.hex()})
    await write(source, [2])
    async with mirror.following(source, "s.>", readers=None, skip_oversized=True) as near:
        mirror.publish(followers=[near])
        await until(lambda: near.streams.get("S") and near.streams["S"].sequence == 3 and not near.last_error)
        if cause == "purge":
            await mirror.connection.api("STREAM.MSG.DELETE.S", {"seq": 2})
        async with end.following(source, subject, also=(2,)) as reader:
            await until(lambda: reader.skipped()["total"])
        await write(source, [9], "s.b")
        async with end.following(source, subject, also=(2,)) as reader:
            for number in (3, 4):
                await write(source, [number])
                await holds_number(end, number)
        assert reader.skipped()["total"] == 1


async def holds_number(side, number):
    async def is_stored():
        return number in await numbers(side)

    await until(is_stored)


@pytest.mark.ci_rows("file")
@pytest.mark.parametrize("storage", ["file", "memory"])
async def test_late_messages_do_not_push_a_newer_one_over_the_limit_on_bytes(chain, storage):
    source, mirror, end = chain
    source.publish(FOR_ALL)
    await recreate(mirror, max_msgs=1)
    await recreate(end, max_bytes=12_500, storage=storage)
    await write(source, [0], padding=3000)
    await copy_through(source, end, 1)
    await write(source, range(1, 9), padding=3000)
    await copy_through(source, mirror, 9)
    source.reachable = False
    async with mirroring(mirror, source), end.following(source, "s.>", also=(2,)) as reader:
        await holds(end, [0, 8])
        source.reachable = True
        await until(lambda: reader.copies["S"].confirmed, equals=9)
    await holds(end, [8, 6, 7])
    assert reader.skipped()["total"] == 5


@pytest.mark.release
async def test_a_mirrors_response_and_its_bookmark_are_saved_together(chain, monkeypatch):
    source, mirror, end = chain
    async with mirroring(mirror, source), end.following(source, "s.>", also=(2,)) as reader:
        await write(source, [0])
        await holds(end, [0])
        saved = []
        save = reader.copies["S"]._record.save

        async def recording(text):
            await save(text)
            saved.append(progress.Progress.from_text(text))

        monkeypatch.setattr(reader.copies["S"]._record, "save", recording)
        for number in (1, 2):
            await write(source, [number])
            await until(lambda number=number: saved and number + 1 in saved[-1].ahead)
    assert len([one for one in saved if one.reached.sequence == 2]) == 1
