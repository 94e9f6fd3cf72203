"""A comparison of KV buckets deletes only the publisher's own keys, on its leader's word, and not after a restore."""

import asyncio
from dataclasses import replace

import pytest
from nacl.signing import SigningKey

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.requests import Reply
from rmb_peer.bridges.core.start import ALL
from rmb_peer.bridges.identity.earlier_keys import add_earlier_key
from rmb_peer.bridges.kv import key_server
from rmb_peer.bridges.messages.stream_commands import confirm, rewind
from rmb_peer.bridges.nats import scan
from rmb_peer.bridges.nats.cursor import Cursor
from rmb_peer.bridges.state.positions import FilePositions
from rmb_peer.protocol.errors import BadRequest
from tests.bridges.test_discontinuities import KEYS, buckets, compact, copy_through, put, values
from tests.bridges.test_replication import back_up, pair, restore, short_pauses
from tests.support.waiting import until

__all__ = ["buckets", "pair", "short_pauses"]

pytestmark = pytest.mark.slow


class LaggingCursor(Cursor):
    """A consumer on a replica that has only the first message."""

    @property
    def pending(self):
        return 0 if self.position else super().pending

    async def read(self, *limits):
        return [message for message in await super().read(*limits) if message.sequence == 1]


@pytest.mark.ci_rows("source")
@pytest.mark.parametrize("reader", [key_server, scan], ids=["source", "target"])
async def test_the_leader_completes_the_list_of_a_lagging_replica(buckets, monkeypatch, reader):
    source, target = buckets
    monkeypatch.setattr(reader, "Cursor", LaggingCursor)
    await compact(source, "b")
    follower = await copy_through(source, target, 3, KEYS, "KV_b")
    assert await values(target) == {"a": 1, "c": 1}
    assert not follower.key_checks["KV_b"].warning


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("is_older", [False, True])
async def test_after_an_unconfirmed_list_the_leader_is_asked_about_the_key(buckets, monkeypatch, is_older):
    source, target = buckets
    answer = source.server.answer

    async def unconfirmed(twin, data):
        reply = Reply.from_bytes(response := await answer(twin, data))
        if reply.keys and (is_older or reply.keys.filters == (KEYS,)):
            return replace(reply, keys=reply.keys._replace(is_confirmed=False)).to_bytes()
        return response

    monkeypatch.setattr(source.server, "answer", unconfirmed)
    await compact(source, "b")
    follower = await copy_through(source, target, 3, KEYS, "KV_b")
    assert ("b" in await values(target)) == is_older
    assert ("are kept" in follower.key_checks["KV_b"].warning) == is_older
    async with target.following(source, KEYS) as follower:
        await until(lambda: not follower.last_error)
        assert await confirm(follower, "KV_b") == (0, is_older)


async def test_confirming_deletes_only_reported_keys_that_the_source_still_lacks(buckets, monkeypatch):
    source, target = buckets
    await put(source, d=1, e=1)
    await copy_through(source, target, 5, KEYS, "KV_b")
    for key in "abc":
        await compact(source, key)
    await put(source, d=2, e=2)  # no older message shows that the others were deleted
    await copy_through(source, target, 10, KEYS, "KV_b")
    async with target.following(source, KEYS) as follower:
        await until(lambda: not follower.last_error)
        checks = follower.key_checks["KV_b"]
        assert checks.kept == 3
        monkeypatch.setattr(checks, "compare_if_due", lambda progress: asyncio.sleep(0))
        source.reachable = False
        with pytest.raises(BadRequest, match="cannot compare KV_b with its source"):
            await confirm(follower, "KV_b")
        await put(source, b=3)
        await put(target, c=7)
        await source.connection.api("STREAM.PURGE.KV_b", {"filter": "$KV.b.d"})
        source.reachable = True
        assert await confirm(follower, "KV_b") == (1, 1)
        await until(lambda: values(target), equals={"b": 3, "c": 7, "d": 2, "e": 2})
        assert "$KV.b.d" in checks.warning


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("is_recorded", [False, True])
async def test_only_values_that_a_recorded_key_signed_are_deleted(buckets, is_recorded):
    source, target = buckets
    if is_recorded:
        await add_earlier_key(FilePositions(target.folder / "positions.json"), source.twin, source.author)
    source.key = SigningKey(bytes(32))
    source.author = bytes(source.key.verify_key)
    source.publish(Publication(KEYS, "KV_b", None))
    await compact(source, "b")
    await copy_through(source, target, 3, KEYS, "KV_b")
    assert ("b" not in await values(target)) == is_recorded


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("is_position_lost", [False, True])
async def test_what_a_restore_undid_outlives_later_gaps_until_the_operator_decides(buckets, is_position_lost):
    source, target = buckets
    back_up(source)
    await put(source, c=2, d=2)
    await copy_through(source, target, 5, KEYS, "KV_b")
    await restore(source)
    await copy_through(source, target, 3, KEYS, "KV_b")
    if is_position_lost:
        (target.folder / "positions.json").unlink()
    for number in range(5):
        await put(source, e=number)
    await copy_through(source, target, 8, KEYS, "KV_b")
    async with target.following(source, KEYS) as follower:
        await until(lambda: not follower.last_error)
        checks = follower.key_checks["KV_b"]
        assert "2 keys" in checks.warning
        assert (await values(target))["c"] == 2
        await rewind(follower, "KV_b", ALL)
        await until(lambda: "1 keys" in checks.warning)
        assert await values(target) == {"a": 1, "b": 1, "c": 1, "d": 2, "e": 4}
        client = await target.connection.client()
        await client.request("$KV.b.d", b"", timeout=20, headers={"KV-Operation": "DEL"})
        await until(lambda: not checks.warning)


@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize("setting", [{"max_age": 3600 * 10**9}, {"allow_msg_ttl": True}], ids=["bucket", "key"])
async def test_a_key_that_will_expire_in_the_copy_is_reported_only_after_a_restore(buckets, setting, is_restored):
    source, target = buckets
    for side in buckets:
        config = (await side.connection.api("STREAM.INFO.KV_b"))["config"]
        await side.connection.api("STREAM.UPDATE.KV_b", config | setting)
    back_up(source)
    client = await source.connection.client()
    await client.request("$KV.b.d", b"1", timeout=20, headers=None if "max_age" in setting else {"Nats-TTL": "1h"})
    await copy_through(source, target, 4, KEYS, "KV_b")
    if is_restored:
        await restore(source)
    else:  # like an expiry, this leaves no marker
        await source.connection.api("STREAM.PURGE.KV_b", {} if "max_age" in setting else {"filter": "$KV.b.d"})
    follower = await copy_through(source, target, 3 if is_restored else 4, KEYS, "KV_b")
    assert "d" in await values(target)
    assert bool(follower.key_checks["KV_b"].warning) == is_restored


@pytest.mark.release
async def test_the_warning_stops_naming_a_key_that_the_source_has_again(buckets):
    source, target = buckets
    await source.connection.api("STREAM.PURGE.KV_b")
    async with target.following(source, KEYS) as follower:
        await until(lambda: not follower.last_error)
        checks = follower.key_checks["KV_b"]
        await until(lambda: "3 keys" in checks.warning)
        await put(source, b=2)
        await until(lambda: "2 keys, such as $KV.b.a, $KV.b.c," in checks.warning)
        await put(source, a=2, c=2)
        await until(lambda: not checks.warning)


@pytest.mark.release
async def test_a_key_that_a_restore_of_the_copy_brings_back_is_not_deleted_again(buckets):
    source, target = buckets
    back_up(target)
    await compact(source, "b")
    await put(source, d=1)
    await copy_through(source, target, 5, KEYS, "KV_b")
    assert "b" not in await values(target)
    await restore(target)
    follower = await copy_through(source, target, 5, KEYS, "KV_b")
    assert await values(target) == {"a": 1, "b": 1, "c": 1, "d": 1}
    assert "are kept" in follower.key_checks["KV_b"].warning
