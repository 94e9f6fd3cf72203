"""A backlog waits packed, in order and within its quota."""

import asyncio

from rmb_peer.gossip.core.events import Delivered
from rmb_peer.gossip.core.messages import Stamp
from rmb_peer.gossip.membership import JoinedTopic
from rmb_peer.gossip.packed_batches import PackedBatches
from rmb_peer.gossip.quota import ENTRY_BYTES, Quota


def batch(*stamp):
    return Delivered(**dict.fromkeys(Delivered._fields) | {"id": Stamp(*stamp), "payload": b""})


async def test_batches_wait_for_room_and_hold_back_no_other_author():
    topic = JoinedTopic("news", bytes(32))
    crowded = {7}
    unpacked = []
    async with asyncio.TaskGroup() as tasks:
        quota = Quota(4 * ENTRY_BYTES, lambda _: False)
        packed = PackedBatches(
            lambda _, one: unpacked.append(one.id), lambda _, who, life: who in crowded, quota, tasks
        )
        for stamp in ((7, 2, 1), (7, 1, 9), (7, 2, 2), (8, 1, 1)):
            packed.add(topic, batch(*stamp))
        await asyncio.sleep(0)
        assert unpacked == [(8, 1, 1)]
        crowded.clear()
        packed.add(topic, batch(7, 2, 3))
        assert unpacked[1:] == [(7, 1, 9)]
    assert unpacked[2:] == [(7, 2, 1), (7, 2, 2), (7, 2, 3)]
    assert not packed.holds(topic, 7)
