"""The caller's end of a stream on a real Redis, for what takes minutes in a real gateway."""

import asyncio
import json
from collections import Counter
from types import SimpleNamespace

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.pb.stream_pb2 import StreamFrame, StreamPart, StreamParts
from rmb_peer.queues import keys
from rmb_peer.queues.base import PendingRequest
from rmb_peer.queues.records.journal import Journal
from rmb_peer.store.address import StoreAddress
from rmb_peer.streaming.caller_side import CallerSide
from rmb_peer.streaming.core import receiving
from rmb_peer.streaming.store import StreamStore
from tests.support.services import emptied
from tests.support.waiting import PATIENCE_S


async def test_an_idle_reader_loses_its_unread_parts_and_gets_error_408(store_of_worker, monkeypatch):
    monkeypatch.setattr(receiving, "READER_IDLE_S", 0.01)
    monkeypatch.setattr(receiving, "POLL_S_MAX", 0.01)
    request, acks = PendingRequest("uid", "my-ref", "my-ret", 0, (7,), stream=True), []
    wire = SimpleNamespace(
        counts=Counter(),
        gate=SimpleNamespace(why_unreachable=lambda _: None),
        send_ack=lambda _to, _uid, frame: acks.append(frame.ack),
    )
    frame = StreamFrame(parts=StreamParts(parts=[StreamPart(payload=b"unread", more=True)] * 3))
    async with emptied(store_of_worker) as redis:
        await redis.zadd(keys.DEADLINES, {"uid": 0})
        store = StreamStore(StoreAddress.of(redis))
        async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as tasks:
            side = CallerSide(wire, store, lambda _: asyncio.sleep(0, [request]), lambda _: None, tasks, Journal())
            side.on_frame(SimpleNamespace(source=Address(7), settle=lambda: None), "uid", frame)
        await store.close()
        (entry,) = map(json.loads, await redis.lrange("my-ret", 0, -1))
        assert (entry["ref"], entry["err"]["code"]) == ("my-ref", 408)
        assert (acks[-1].stored, acks[-1].closed) == (3, True)
        assert await redis.keys() == [b"my-ret"]
        assert await redis.ttl("my-ret") > 0
