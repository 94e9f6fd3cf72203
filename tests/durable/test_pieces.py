"""Large messages travel in pieces, and resume."""

import asyncio
import random
import re
from functools import partial
from pathlib import Path

import pytest

from rmb_peer.durable import keys, wire
from rmb_peer.durable.backlog import find_ids
from rmb_peer.durable.receiving.signers import Signers
from rmb_peer.durable.receiving.stuck_services import StuckServices
from rmb_peer.durable.sending.fetching import waiting_reports
from rmb_peer.durable.sending.transfer import LOSSES_MAX, Shared
from rmb_peer.durable.sending.upload import Upload
from rmb_peer.endpoint.outsiders import Outsiders
from rmb_peer.protocol import pieces
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.pb.durable_pb2 import Ack, Batch, Message, Piece
from rmb_peer.protocol.pieces import Pieces
from rmb_peer.protocol.shares import share_of
from tests.durable.test_fetching import fetch, uids
from tests.durable.test_transfer import always, call_of, waits_because
from tests.support.durable_pair import FAST, OFFLINE, SOURCE, TWIN, durable_pair
from tests.support.durable_parts import NO

PHOTO = random.Random(0).randbytes(400_000)


@pytest.fixture
async def pair(store_of_worker, monkeypatch):
    monkeypatch.setattr("rmb_peer.durable.sending.upload.PIECE_BYTES_MAX", 4096)
    async with durable_pair(store_of_worker) as made:
        made.receiver.pieces = Pieces(made.counts)
        yield made


def sent_bytes(pair):
    return sum(len(payload) for _, payload in pair.requests)


def at_half(pair, action):
    """Run `action` before the first piece of the second half arrives."""

    async def route(command, payload):
        if pair.route is route and Batch.FromString(payload).piece.offset > len(PHOTO) / 2:
            pair.route = pair.deliver
            await action()
        return await pair.deliver(command, payload)

    pair.route = route


async def photo_arrives(pair):
    await pair.drained()
    assert await pair.redis.lrange("msgbus.work", 0, -1) == [b"photo " + PHOTO]
    assert await pair.outcomes() == [("photo", "delivered")]


async def receive(pair, offset, data, signers=None, **fields):
    message = Message(**{"uid": "u", "command": "work", "number": 1, "keep_s": 60} | fields)
    batch = Batch(version=wire.VERSION, piece=Piece(message=message, size=5, offset=offset, data=data))
    return Ack.FromString(await pair.receiver.receive(SOURCE, batch.SerializeToString(), True, signers=signers))


async def test_the_example_of_the_specification(pair):
    text = (Path(__file__).parents[2] / "docs/protocol/durable.md").read_text()
    lines = list(map(bytes.fromhex, re.findall(r"^(?:piece|ack)  +(.*)", text, re.MULTILINE)))
    await pair.add("u", payload=b"hello", number=1)
    ids = await find_ids(call_of(pair), "u")
    upload = Upload(ids[0], *await pair.queue.records(ids), resumes=False)
    upload.head.message.keep_s = 60
    for request, response in (lines[:2], lines[2:]):
        batch = Batch(version=1, series=7, messages=[upload.head.message])
        upload.cut(batch, 3)
        assert batch.SerializeToString() == request
        assert await pair.deliver(wire.COMMAND, request) == response
    assert await pair.redis.lrange("msgbus.work", 0, -1) == [b"u hello"]


@pytest.mark.parametrize("failure", [None, OFFLINE], ids=["lost", "offline"])
async def test_a_message_resumes_after_each_break_and_after_a_lost_result(pair, failure):
    breaks = [len(PHOTO) * n // (LOSSES_MAX + 1) for n in range(1, LOSSES_MAX + 2)]

    async def route(command, payload):
        response = await pair.deliver(command, payload)
        piece = Batch.FromString(payload).piece
        if breaks and piece.offset + len(piece.data) >= breaks[0]:
            del breaks[0]
            return failure
        return response

    pair.route = route
    await pair.add("photo", payload=PHOTO)
    await pair.start_sender()
    await photo_arrives(pair)
    assert not breaks
    assert sent_bytes(pair) < 1.1 * len(PHOTO)


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.long_simulation) for n in range(1, 10))])
async def test_messages_arrive_whole_once_and_in_order_over_an_unreliable_link(pair, seed):
    chance = random.Random(seed)
    payloads = [chance.randbytes(size) for size in (100_000, 10, 70_000, 200_000, 10)]
    pair.unreliable(chance, loss=0.05)
    for uid, payload in enumerate(payloads):
        await pair.add(uid, payload=payload)
    await pair.start_sender()
    await pair.drained()
    assert (await pair.redis.lrange("msgbus.work", 0, -1))[::-1] == [b"%d %b" % one for one in enumerate(payloads)]


@pytest.mark.parametrize("event", ["restart", "rollback", "no room"])
async def test_a_message_arrives_although_the_receiver_loses_its_pieces(pair, monkeypatch, event):
    async def change():
        pair.receiver.pieces = None if event == "rollback" else Pieces(pair.counts)
        if event == "no room":
            monkeypatch.setattr(pieces, "BYTES_MAX", 0)

    at_half(pair, change)
    await pair.add("photo", payload=PHOTO)
    await pair.start_sender()
    await photo_arrives(pair)
    assert any(len(payload) > len(PHOTO) for _, payload in pair.requests) == (event != "restart")


async def test_a_full_list_costs_no_second_transfer(pair):
    pair.receiver.is_held = lambda _: True
    await pair.add("photo", payload=PHOTO)
    await pair.start_sender()
    await waits_because(pair, "unread")
    pair.receiver.is_held = lambda _: False
    await photo_arrives(pair)
    assert sent_bytes(pair) < 1.1 * len(PHOTO)


async def test_a_withdrawn_message_is_not_completed(pair):
    await pair.add("photo", payload=PHOTO)
    await pair.add("next")
    ids = await find_ids(call_of(pair), "photo")
    at_half(pair, lambda: pair.sender.fail(ids, 499, "cancelled"))
    await pair.start_sender()
    await pair.drained()
    assert await pair.delivered() == ["next"]


async def test_another_ordering_key_passes_between_the_pieces(pair):
    at_half(pair, partial(pair.add, "order", to=f"{TWIN}/1"))
    await pair.add("photo", payload=PHOTO * 2)
    await pair.add("next")
    await pair.start_sender()
    await pair.drained()
    assert await pair.delivered() == ["order", "photo", "next"]


async def test_large_messages_pass_a_larger_one_if_memory_allows(pair, monkeypatch):
    monkeypatch.setattr("tests.support.durable_pair.FAST", FAST._replace(timeout_s=3600, overdue_s=3600))
    monkeypatch.setattr("rmb_peer.durable.sending.transfer.WINDOW_BYTES", wire.WHOLE_BYTES_MAX)
    monkeypatch.setattr("rmb_peer.durable.sending.transfer.PASSING_BYTES_MAX", 100_000)
    begun = set()

    async def route(command, payload):
        begun.add(uid := Batch.FromString(payload).piece.message.uid)
        return None if uid == "photo" else await pair.deliver(command, payload)

    pair.route = route
    await pair.add("photo", payload=PHOTO)
    await pair.start_sender()
    await pair.until(lambda: "photo" in begun)
    await pair.add("video", to=f"{TWIN}/1", payload=PHOTO)
    await pair.add("a", "b", to=f"{TWIN}/2", payload=bytes(80_000))
    await pair.until(lambda: "b" in begun)
    assert "video" not in begun


async def test_a_denied_message_is_neither_kept_nor_sent_to_its_end(pair):
    await pair.add("photo", command="secret", payload=PHOTO)
    await pair.start_sender()
    await pair.drained()
    assert await pair.outcomes() == [("photo", "403")]
    assert (pair.receiver.pieces.payloads, pair.counts["durable rejected"]) == ({}, 1)
    assert sent_bytes(pair) < len(PHOTO) / 4


async def test_an_outsider_gets_room_only_for_an_awaited_report(pair):
    pair.receiver.outsiders = Outsiders(lambda _: None, lambda: 0, includes={SOURCE}.__contains__, share=share_of)
    await receive(pair, 0, b"hel", kind=Message.RESPONSE)
    assert not pair.receiver.pieces.payloads
    await pair.redis.zadd(keys.AWAITED_DEADLINES, {f"{SOURCE} u": 1})
    assert (await receive(pair, 0, b"hel", kind=Message.RESPONSE)).received == 3


async def test_pieces_of_two_signing_keys_are_not_joined(pair):
    thief, owner = (Signers(name * 12, name * 12) for name in (b"t", b"o"))
    await receive(pair, 0, b"bad", thief)
    await receive(pair, 0, b"hel", owner)
    await receive(pair, 3, b"lo", owner)
    assert await pair.redis.lrange("msgbus.work", 0, -1) == [b"u hello"]


@pytest.mark.parametrize(("offset", "number"), [(3, 1), (0, 0), (0, 2**60)])
async def test_a_malformed_piece_is_rejected(pair, offset, number):
    with pytest.raises(InvalidPayloadData):
        await receive(pair, offset, b"hel", number=number)


async def test_a_large_report_is_fetched_only_if_pieces_cannot_reach_the_twin(pair):
    pair.receiver.on_fetch = partial(waiting_reports, Shared(pair.queue, pair, pair, FAST), StuckServices(NO))
    await pair.add("photo", to=f"{TWIN}/reports", kind=Message.RESPONSE, payload=PHOTO)
    assert uids(await fetch(pair, source=TWIN)) == []
    pair.route = always(OFFLINE)
    assert uids(await fetch(pair, source=TWIN)) == ["photo"]


async def test_a_busy_queue_is_bulk_with_its_probes_until_all_is_acknowledged(pair, monkeypatch):
    monkeypatch.setattr("rmb_peer.durable.sending.transfer.BULK_BYTES", 10_000)
    released = asyncio.Event()

    async def route(command, payload):
        if (batch := Batch.FromString(payload)).in_order or batch.HasField("piece"):
            await released.wait()
        return await pair.deliver(command, payload)

    def bulk_of(is_meant):
        sent = zip(pair.requests, pair.bulk, strict=True)
        return {bulk for (name, data), bulk in sent if name == wire.COMMAND and is_meant(Batch.FromString(data))}

    pair.route = route
    await pair.add("photo", payload=PHOTO)
    await pair.add("next")
    await pair.start_sender()
    await pair.until(lambda: True in bulk_of(lambda batch: batch.in_order))
    await pair.add("order", to=f"{TWIN}/1")
    await pair.until(lambda: "order" in pair.reported)
    released.set()
    await pair.drained()
    assert bulk_of(lambda batch: batch.messages) == {False}
