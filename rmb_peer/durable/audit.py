"""The search for requests that a receiver has acknowledged and then lost (docs/protocol/durable.md, section 9).

A receiver owes a report for each such request, or has one queued. If it has neither, its Redis was restored or emptied.
"""

from collections.abc import Sequence

from rmb_peer.durable import keys
from rmb_peer.durable.base import MessageId
from rmb_peer.queues.retrying_store import RetryingStore
from rmb_peer.store.address import Command


async def unknown_requests(store: RetryingStore, twin: int, uids: Sequence[str]) -> list[str]:
    """Return those of the requests of `twin` on which this gateway will never report."""
    commands: list[Command] = []
    for uid in uids:  # in the order in which a request passes through them, so that a concurrent report is not missed
        commands.append(("EXISTS", f"{keys.OWED_PREFIX}{twin} {uid}"))
        commands.append(("ZRANGE", keys.INDEX, f"[{uid} {twin}", f"({uid} {twin}0", "BYLEX", "LIMIT", 0, 8))
    found = await store.call_many(commands) if uids else []
    return [
        uid
        for uid, is_owed, queued in zip(uids, found[::2], found[1::2], strict=True)
        if not is_owed and not any(MessageId.parse(one).uid == uid for one in queued)
    ]
