"""The service's end of a stream on a real Redis, for orders of events that a real network rarely has."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from rmb_peer.gateway.access_control.access import Access
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.pb.stream_pb2 import StreamAck, StreamFrame
from rmb_peer.queues import keys
from rmb_peer.queues.codec.messages import OutgoingResponse
from rmb_peer.queues.records.journal import Journal
from rmb_peer.store.address import StoreAddress
from rmb_peer.streaming.core import limits
from rmb_peer.streaming.service_side import ServiceSide
from rmb_peer.streaming.store import StreamStore, request_mark, stream_id
from tests.support.endpoints import lone_gate
from tests.support.services import emptied
from tests.support.waiting import PATIENCE_S


@pytest.mark.parametrize("is_complete", [False, True])
async def test_a_cancellation_counts_a_stream_that_its_caller_has_just_closed(store_of_worker, is_complete):
    """The caller's gateway closes a cancelled stream by itself, and that may overtake `rmb.cancel`."""
    caller, wire = Address(7), SimpleNamespace(counts=Counter(), gate=lone_gate(), send=lambda *_: None)
    outbox = SimpleNamespace(acknowledge=lambda _: None, flush=lambda: asyncio.sleep(0))
    part = OutgoingResponse("uid", b"first", caller, None, 0, None)._replace(more=True)
    async with emptied(store_of_worker) as redis:
        await redis.set(keys.SEEN_PREFIX + request_mark(stream_id(caller, "uid")), "")
        store = StreamStore(StoreAddress.of(redis))
        async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as tasks:
            side = ServiceSide(wire, store, outbox, tasks, Journal())
            side.add("1-0", part)
            side.add("2-0", part._replace(more=not is_complete))
            side.on_ack(caller, "uid", StreamAck(stored=2, closed=True))
        await store.close()
    assert side.end(caller, "uid", 499, "cancelled") is not is_complete
    assert not side.end(Address(8), "uid", 499, "cancelled")
    assert side.owns(part._replace(more=False))


async def test_a_name_that_comes_to_mean_another_twin_ends_the_stream_before_its_next_part(store_of_worker):
    caller, ids, frames = Address(7), {"porto": 7}, asyncio.Queue()
    wire = SimpleNamespace(
        counts=Counter(), gate=lone_gate(), send=lambda _to, _uid, data, _done: frames.put_nowait(data)
    )
    outbox = SimpleNamespace(acknowledge=lambda _: None, flush=lambda: asyncio.sleep(0))
    part = OutgoingResponse("uid", b"first", caller, None, 0, None)._replace(more=True)
    async with emptied(store_of_worker) as redis:
        await redis.set(keys.SEEN_PREFIX + request_mark(stream_id(caller, "uid")), keys.command_list("log"))
        await redis.hset(keys.STREAM_COMMANDS, "ended under an earlier release", "log")
        store = StreamStore(StoreAddress.of(redis))
        async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as tasks:
            side = ServiceSide(wire, store, outbox, tasks, Journal())
            await side.resume()
            wire.gate.enforce(Access.read(["porto:log"], [], []).resolved_by(ids.get).policy(1))
            side.add("1-0", part)
            assert b"first" in await frames.get()
            ids["porto"] = 8
            side.add("2-0", part)
            assert StreamFrame.FromString(await frames.get()).abort.code == 403
            side.on_ack(caller, "uid", StreamAck(stored=1, closed=True))
        await store.close()
        assert wire.counts["denied"] == 1 and not await redis.exists(keys.STREAM_COMMANDS)


async def test_a_copy_of_a_delivered_request_is_not_rejected_at_the_limit(store_of_worker, monkeypatch):
    """Its caller would take error 429 to mean that the request has not run."""
    monkeypatch.setattr(limits, "STREAMS_MAX", 0)
    caller = Address(7)
    async with emptied(store_of_worker) as redis:
        await redis.set(keys.SEEN_PREFIX + request_mark(stream_id(caller, "delivered")), "")
        store = StreamStore(StoreAddress.of(redis))
        side = ServiceSide(None, store, None, None, Journal())
        new, copy = await side.rejection(caller, "new"), await side.rejection(caller, "delivered")
        await store.close()
    assert (new.code, copy) == (429, None)


async def test_parts_wait_for_the_caller_even_if_a_relay_takes_them_at_once(store_of_worker):
    caller = Address(7)
    frames = asyncio.Queue()

    def send(_to, _uid, data, done):
        frames.put_nowait(data)
        done(None)

    wire = SimpleNamespace(counts=Counter(), gate=lone_gate(), send=send)
    outbox = SimpleNamespace(acknowledge=lambda _: None, flush=lambda: asyncio.sleep(0))
    async with emptied(store_of_worker) as redis:
        await redis.set(keys.SEEN_PREFIX + request_mark(stream_id(caller, "uid")), "")
        store = StreamStore(StoreAddress.of(redis))
        async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as tasks:
            side = ServiceSide(wire, store, outbox, tasks, Journal())
            for entry in ("1-0", "2-0"):
                side.add(entry, OutgoingResponse("uid", bytes(2**16), caller, None, 0, None, more=True))
            first = StreamFrame.FromString(await frames.get())
            side.on_ack(caller, "uid", StreamAck(closed=True))
        await store.close()
    assert len(first.parts.parts) == 1


@pytest.mark.parametrize(("other_twin", "other_stored", "parts"), [(7, 0, [2]), (7, 1, range(4, 9)), (8, 0, [4])])
async def test_only_busy_streams_to_one_twin_share_a_first_window(store_of_worker, other_twin, other_stored, parts):
    """The window holds four parts. An acknowledgement can also widen it."""
    caller, other, frames = Address(7), Address(other_twin), asyncio.Queue()
    wire = SimpleNamespace(
        counts=Counter(), gate=lone_gate(), send=lambda _to, uid, data, _done: frames.put_nowait((uid, data))
    )
    deleted = asyncio.Queue()
    outbox = SimpleNamespace(acknowledge=deleted.put_nowait, flush=lambda: asyncio.sleep(0))
    async with emptied(store_of_worker) as redis:
        for address, uid in ((other, "other"), (caller, "uid")):
            await redis.set(keys.SEEN_PREFIX + request_mark(stream_id(address, uid)), "")
        store = StreamStore(StoreAddress.of(redis))
        async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as tasks:
            side = ServiceSide(wire, store, outbox, tasks, Journal())
            side.add("1-0", OutgoingResponse("other", bytes(3 * 2**13), other, None, 0, None, more=True))
            await frames.get()
            if other_stored:
                side.on_ack(other, "other", StreamAck(stored=other_stored, timeout_s=600))
                await deleted.get()
            for number in range(8):
                side.add(f"2-{number}", OutgoingResponse("uid", bytes(2**13), caller, None, 0, None, more=True))
            while (sent := await frames.get())[0] != "uid":
                pass
            burst = [sent, *(frames.get_nowait() for _ in range(frames.qsize()))]
            side.on_ack(caller, "uid", StreamAck(closed=True))
            side.on_ack(other, "other", StreamAck(closed=True))
        await store.close()
    assert sum(len(StreamFrame.FromString(data).parts.parts) for uid, data in burst if uid == "uid") in parts
