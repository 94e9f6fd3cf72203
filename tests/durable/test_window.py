"""The window of a transfer follows the speed of its link."""

import asyncio

from rmb_peer.durable import wire
from rmb_peer.durable.sending.transfer import PROBE, WINDOW_BYTES_MIN
from rmb_peer.protocol.pb.durable_pb2 import Batch
from tests.support.durable_pair import durable_pair


async def test_a_backlog_does_not_fill_a_link_of_unknown_speed(store_of_worker):
    released, overdue, sent = asyncio.Event(), asyncio.Event(), set()

    async def route(command, payload):
        if command == wire.COMMAND and payload != PROBE:
            batch = Batch.FromString(payload)
            sent.update(message.uid for message in batch.messages)
            if batch.in_order:
                overdue.set()
            await released.wait()
        return await pair.deliver(command, payload)

    async with durable_pair(store_of_worker) as pair:
        pair.route = route
        await pair.add(*range(100), payload=bytes(2000))
        await pair.start_sender()
        await pair.until(overdue.is_set)
        assert 0 < len(sent) * 2000 < 2 * WINDOW_BYTES_MIN
        released.set()
        await pair.drained()
        assert await pair.delivered() == list(map(str, range(100)))
