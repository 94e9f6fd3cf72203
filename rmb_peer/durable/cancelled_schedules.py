"""The sender's memory of the scheduled messages that it has cancelled, for a receiver that is restored from a backup.

That a message is no longer awaited would prove nothing, since the sender may have lost data too.
"""

import time
from collections.abc import Sequence

from rmb_peer.durable import keys
from rmb_peer.durable.changes import Change
from rmb_peer.durable.wire import KEEP_S_MAX
from rmb_peer.protocol.pb.durable_pb2 import Message
from rmb_peer.queues.database.retrying_store import RetryingStore

REMEMBERED_MAX = 20_000

LIFE_S = 2 * KEEP_S_MAX
"""A message can wait for one `keep` until it is due, and then for another."""


def note_cancelled(change: Change, twin: int, request: Message) -> None:
    """Remember a cancelled, superseded or replaced request that `twin` may have had, if it is scheduled."""
    if request.not_before_s:
        change.note_cancelled_schedule(f"{twin} {request.uid}", int(time.time()), REMEMBERED_MAX, LIFE_S)


async def cancelled_among(store: RetryingStore, twin: int, uids: Sequence[str]) -> list[str]:
    """Return those of the requests to `twin` that are remembered as cancelled."""
    names = [f"{twin} {uid}" for uid in uids]
    times = await store.call(("ZMSCORE", keys.CANCELLED_SCHEDULES, *names)) if names else ()
    return [uid for uid, time_s in zip(uids, times, strict=True) if time_s is not None]
