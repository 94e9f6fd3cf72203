"""Compression and batch signatures between real NATS servers, and with bridges that know neither."""

from dataclasses import replace

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.records import SIGNATURE, block_at_target
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.core.signatures import Signing
from rmb_peer.bridges.messages import subscriber
from rmb_peer.bridges.messages.sources import LOOPS, SMALL_RECORD_BYTES, UNSIGNED
from rmb_peer.protocol.errors import NoAnswer
from tests.support.bridges import NETWORK, new_server, sides
from tests.support.nats import make_stream
from tests.support.waiting import until

PUBLICATION = Publication("s.>", "S", None)
PAYLOADS = [b"reading %d " % number * 20 for number in range(20)]


@pytest.fixture
async def pair(tmp_path):
    async with sides(tmp_path) as (a, b):
        for side in (a, b):
            await make_stream(side.connection, "S", "s.>", storage="memory")
            side.publish(PUBLICATION)
        for payload in PAYLOADS:
            await a.say("s.a", payload)
        await a.until_stored("S", 20)
        yield a, b


async def response(server, author, **fields):
    question = MessagesRequest(NETWORK, author, ("s.>",), "S", flow=repr(sorted(fields)).encode()[-32:], **fields)
    return Reply.from_bytes(await server.answer(9, question.to_bytes()))


@pytest.mark.slow
async def test_only_what_both_sides_allow_is_used(pair):
    a, _ = pair
    older = await response(a.server, a.author)
    assert (len(older.records), older.packed) == (20, None)
    assert not (await response(a.server, a.author, packed=True)).packed.plain_bytes
    assert (await response(a.server, a.author, packed=True, zstd=True)).packed.plain_bytes
    off = new_server(a.key, a.connection, [PUBLICATION], compression=False)
    assert not (await response(off, a.author, packed=True, zstd=True)).packed.plain_bytes


@pytest.mark.slow
async def test_large_groups_are_for_small_messages_and_subscribers_that_ask(pair):
    a, b = pair
    assert (await response(a.server, a.author, packed=True)).packed.signing == Signing.GROUPS
    async with b.following(a, "s.>"):
        await b.until_stored("S", 20)
    assert len({dict(one.headers)[SIGNATURE][:128] for one in await b.stored("S")}) == 1
    await a.say("s.a", bytes(SMALL_RECORD_BYTES))
    await a.until_stored("S", 21)
    assert (await response(a.server, a.author, packed=True, large_groups=True)).packed.signing == Signing.GROUPS


@pytest.mark.slow
@pytest.mark.parametrize("skip_oversized", [False, True])
async def test_messages_that_fit_only_in_small_groups_are_stored(pair, skip_oversized):
    a, b = pair
    reply = await response(a.server, a.author)
    answer, proofs = reply.verified(MessagesRequest(NETWORK, a.author, ("s.>",), "S"))
    size = max(len(block_at_target(one, proofs[one.sequence]) + one.payload) for one in answer.records)
    await b.connection.api("STREAM.DELETE.S")
    await make_stream(b.connection, "S", "s.>", storage="memory", max_msg_size=size)
    async with b.following(a, "s.>", skip_oversized=skip_oversized):
        await b.until_stored("S", 20)
    assert [one.payload for one in await b.stored("S")] == PAYLOADS


@pytest.mark.slow
async def test_an_older_publisher_signs_each_message(pair):
    a, b = pair
    answer = a.server.answer

    async def older(twin, data):
        question = replace(MessagesRequest.from_bytes(data), packed=False, gap_s=0, wire_bytes=0)
        return replace(Reply.from_bytes(await answer(twin, question.to_bytes())), turn=0, held_s=0).to_bytes()

    a.server.answer = older
    async with b.following(a, "s.>", batch_signatures=True):
        await b.until_stored("S", 20)
    assert all(b"X-Rhio-Signature" in dict(one.headers) for one in await b.stored("S"))


@pytest.mark.slow
async def test_messages_without_signatures_are_found_again_and_go_no_further(pair):
    a, b = pair
    async with b.following(a, "s.>", batch_signatures=True) as follower:
        await until(lambda: follower.counts["stored"] == 20)
    headers = dict((await b.stored("S"))[0].headers)
    names = [b"X-Rhio-PublicKey", b"X-Rhio-Digest", b"X-Rhio-Network", b"X-Rhio-Origin", b"Nats-Msg-Id"]
    assert list(headers) == names

    (b.folder / "positions.json").unlink(missing_ok=True)
    await a.say("s.a", b"new")
    async with b.following(a, "s.>", readers=None, batch_signatures=True) as follower:
        await until(lambda: "S" in follower.streams and follower.streams["S"].sequence == 21)
        assert follower.counts["stored"] == 1  # duplicates that the server drops would count, too
        b.publish(PUBLICATION, followers=[follower])
        assert (await response(b.server, a.author, bookmark=b"")).count == 0
        assert b.server.counts[UNSIGNED] == 21

    copied = {name.decode(): headers[name].decode() for name in names[:-1]}
    await (await b.connection.client()).publish("s.b", b"own", headers=copied)
    await b.until_stored("S", 22)
    assert (await response(b.server, b.author)).count == 1
    assert b.server.counts[LOOPS] == 21


@pytest.mark.slow
async def test_a_response_that_is_too_slow_gets_more_time(pair, monkeypatch):
    monkeypatch.setattr(subscriber, "RETRY_S_FIRST", 0.01)
    a, b = pair
    ask = b.ask
    expired = []

    async def slow(twin, command, payload, timeout_s):
        if MessagesRequest.from_bytes(payload).stream and timeout_s < 200:
            expired.append(timeout_s)
            raise NoAnswer(twin, int(timeout_s))
        return await ask(twin, command, payload, timeout_s)

    b.ask = slow
    async with b.following(a, "s.>"):
        await b.until_stored("S", 20)
    assert expired


def test_a_mirror_needs_a_signature_on_each_message():
    def read(**fields):
        entry = {"twin": 1, "subject": "s.>", "stream": "S", **fields}
        return toml_settings.read({"bridge": {"subscribe": {"subjects": [entry]}}}).subscribe[0].options

    assert (read().batch_signatures, read(signatures="batch").batch_signatures) == (False, True)
    for readers in ([2], "*"):
        with pytest.raises(BadSetting, match="signature on each message"):
            read(signatures="batch", readers=readers)
