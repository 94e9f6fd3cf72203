"""The search for requests that a receiver has acknowledged and then lost (docs/protocol/durable.md, section 9).

A receiver owes a report for each such request, or has one queued. If it has neither, its Redis was restored or emptied.
The same question in the other direction tells a receiver which requests their sender has given up.
"""

import asyncio
from collections.abc import Sequence

from rmb_peer.durable import keys, wire
from rmb_peer.durable.base import MessageId
from rmb_peer.durable.link import Link
from rmb_peer.durable.sending.transfer import new_run
from rmb_peer.protocol.bounded_parser import BoundedParser
from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.pb.durable_pb2 import Batch, Message
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.keys import OWED_ONE_WAY_PREFIX, OWED_PREFIX
from rmb_peer.store.address import Command

ASK_S_MAX = 10.0
"""Timeout in seconds of `ask_about`."""

HELD_COUNT = 100
"""The usual number of requests that `held_requests` reads."""

_REQUESTS = BoundedParser(Message, fields_max=32)


async def still_awaited(link: Link, twin: int, uids: Sequence[str]) -> set[str]:
    """Ask `twin` on which of these requests it awaits or owes a report, or raise `RmbError` or `TimeoutError`.

    The question has a new run, so that the twin audits too, and finds the reports that could not be sent to it.
    """
    if not uids:
        return set()
    response = await ask_about(link, twin, uids, new_run())
    return set(uids).difference(response.unknown)


async def ask_about(link: Link, twin: int, uids: Sequence[str], run: int) -> Batch:
    """Return the response of `twin` to an audit of these requests, or raise `RmbError` or `TimeoutError`."""
    question = Batch(version=wire.VERSION, fetch=True, check=uids, run=run)
    async with asyncio.timeout(ASK_S_MAX):
        result = await link.request(twin, wire.COMMAND, question.SerializeToString())
    if isinstance(result, RmbError):
        raise result
    return wire.parse_batch(result)


async def unknown_requests(store: RetryingStore, twin: int, uids: Sequence[str], *, is_own: bool = False) -> list[str]:
    """Return those of the requests from or to `twin` for which this gateway neither owes nor awaits a report.

    If `twin` `is_own`, the wait is that of the caller, and proves nothing.
    """
    commands: list[Command] = []
    for uid in uids:  # in the order in which a request passes through them, so that a concurrent report is not missed
        commands.append(("EXISTS", f"{OWED_PREFIX}{twin} {uid}"))
        commands.append(("ZRANGE", keys.INDEX, f"[{uid} {twin}", f"({uid} {twin}0", "BYLEX", "LIMIT", 0, 8))
        commands.append(("EXISTS", f"{keys.AWAITED_PREFIX}{twin} {uid}"))
    found = await store.call_many(commands) if uids else []
    return [
        uid
        for uid, is_owed, queued, is_awaited in zip(uids, found[::3], found[1::3], found[2::3], strict=True)
        if not (is_owed or (is_awaited and not is_own)) and not any(MessageId.parse(one).uid == uid for one in queued)
    ]


async def held_requests(store: RetryingStore, twin: int, cursor: int) -> Batch:
    """Return a page of the keyed one-way requests from `twin` that are owed a report, for `lost_versions.py`."""
    cursor, found = await store.call(("ZSCAN", f"{OWED_ONE_WAY_PREFIX}{twin}", cursor, "COUNT", HELD_COUNT))
    commands = [("HGET", OWED_PREFIX.encode() + name, "request") for name in found[::2]]
    requests = map(_REQUESTS.parse, filter(None, await store.call_many(commands) if commands else ()))
    held = [Message(uid=one.uid, command=one.command, key=one.key) for one in requests if one.key]
    return Batch(version=wire.VERSION, held=held, held_from=int(cursor))
