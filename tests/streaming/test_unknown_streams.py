"""A frame is parsed only if its sender and uid belong to a stream."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.names import STREAM_UID_PREFIX
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.pb.stream_pb2 import StreamAck, StreamFrame, StreamPart, StreamParts
from rmb_peer.queues import keys
from rmb_peer.queues.base import PendingRequest
from rmb_peer.queues.records.journal import Journal
from rmb_peer.store.address import StoreAddress
from rmb_peer.streaming.core.sending import Saved
from rmb_peer.streaming.store import StreamStore, stream_id
from rmb_peer.streaming.streams import Streams
from tests.support.endpoints import lone_gate
from tests.support.services import emptied
from tests.support.waiting import PATIENCE_S

SERVICE, CALLER, STRANGER = 7, 8, 9
PARTS = StreamFrame(parts=StreamParts(parts=[StreamPart(payload=b"one", more=True)])).SerializeToString()
ACK = StreamFrame(ack=StreamAck(closed=True)).SerializeToString()
MALFORMED = b"\xff"
"""Appended to a frame, it makes a parser count the frame as unusable."""


@asynccontextmanager
async def gateway(store_of_worker):
    """Yield a gateway's streams: it has sent the request `asked` to `SERVICE`, and serves `served` to `CALLER`."""
    sent, settled = asyncio.Queue(), asyncio.Queue()
    request = PendingRequest("asked", "ref", "ret", 60, (SERVICE,), stream=True)

    async def recall(uids):
        return [request if uid == request.uid else None for uid in uids]

    async def receive(twin, uid, payload):
        envelope = Envelope(uid=STREAM_UID_PREFIX + uid)
        streams.on_frame(
            SimpleNamespace(
                source=Address(twin),
                envelope=envelope,
                kind="response",
                payload=payload,
                settle=lambda: settled.put_nowait(None),
            )
        )
        await settled.get()

    def create_task(work):
        tasks.append(asyncio.create_task(work))

    def send(draft):
        if (frame := StreamFrame.FromString(draft.envelope.plain)).HasField("ack"):
            sent.put_nowait((draft.envelope.destination.twin, frame.ack))

    async with emptied(store_of_worker) as redis, asyncio.timeout(PATIENCE_S):
        await redis.zadd(keys.DEADLINES, {"asked": 0})
        store, tasks = StreamStore(StoreAddress.of(redis)), []
        await store.save_sent(stream_id(Address(CALLER), "served"), Address(CALLER), "served", Saved())
        owner = SimpleNamespace(create_task=create_task)
        endpoint = SimpleNamespace(send=send, gate=lone_gate())
        streams = Streams(endpoint, store, None, recall, lambda _: None, owner, Journal())
        await streams.resume()
        try:
            yield streams, receive, sent
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await store.close()


def events(streams):
    return [line.partition("{event=")[2] for line in streams.metrics() if "{event=" in line]


@pytest.mark.parametrize(("twin", "uid"), [(STRANGER, "asked"), (SERVICE, "unknown"), (CALLER, "served")])
async def test_parts_of_no_stream_are_counted_and_closed_without_being_parsed(store_of_worker, twin, uid):
    async with gateway(store_of_worker) as (streams, receive, sent):
        await receive(twin, uid, PARTS + MALFORMED)
        assert events(streams) == ['"frame of no stream"} 1']
        assert await sent.get() == (twin, StreamAck(closed=True))


async def test_an_acknowledgement_of_no_stream_is_neither_parsed_nor_acknowledged(store_of_worker):
    async with gateway(store_of_worker) as (streams, receive, sent):
        await receive(STRANGER, "served", ACK + MALFORMED)
        assert events(streams) == ['"frame of no stream"} 1']
        assert sent.empty()


async def test_only_the_twin_at_the_other_end_of_an_open_stream_is_expected(store_of_worker):
    async with gateway(store_of_worker) as (streams, receive, sent):
        await receive(SERVICE, "asked", PARTS)
        assert (await sent.get())[1].stored == 1
        pairs = [(uid, twin) for uid in ("asked", "served", "other") for twin in (SERVICE, CALLER, STRANGER)]
        expected = [(uid, twin) for uid, twin in pairs if streams.expects(STREAM_UID_PREFIX + uid, twin)]
        assert expected == [("asked", SERVICE), ("served", CALLER)]
