"""Removal of cancelled requests from `msgbus.system.local`, before the gateway has dequeued them."""

import time
from collections.abc import Collection

from rmb_peer.protocol.cancellation import CANCELLED, CANCELLED_TEXT
from rmb_peer.queues import keys
from rmb_peer.queues.codec.destinations import with_destination
from rmb_peer.queues.codec.messages import MalformedMessage, OutgoingRequest, local_error, parse_request
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.lists.cancel_search import STEP_BYTES, STEP_ENTRIES, pause_after
from rmb_peer.queues.scripts import with_size_check
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.store.connection import LARGE_BYTES
from rmb_peer.store.script import Script

STEPS_MAX = 100
"""Maximum number of steps of one search: it reads the newest 25,000 requests, or about 100 MiB."""

_SCRIPT = Script(with_size_check("cancel_input.lua"), (), (keys.UNREAD_ERROR_S,))


async def remove_unsent(
    store: RetryingStore, reply_addresses: Collection[tuple[str, str]], entry_bytes_max: int = keys.ENTRY_BYTES_MAX
) -> dict[tuple[str, str], OutgoingRequest]:
    """Remove the requests with these pairs of `ret` and `ref`, push error 499 for each destination, and return them."""
    removed: dict[tuple[str, str], OutgoingRequest] = {}

    async def remove(name: str, raw: bytes, request: OutgoingRequest) -> None:
        error = local_error(request.reference, CANCELLED, CANCELLED_TEXT)
        errors = [with_destination(error, site) for site in request.labels]
        if await store.run(_SCRIPT, (name, "remove", raw, request.reply_to, *errors), len(raw) >= LARGE_BYTES):
            removed[_address_of(request)] = request

    for name in (keys.LOCAL_REQUESTS, keys.TAKING_REQUESTS):
        unread = -1  # all
        for _ in range(STEPS_MAX):
            began_s = time.monotonic()
            if len(removed) == len(reply_addresses):
                return removed
            unread, entries = await store.run(
                _SCRIPT, (name, "read", unread, STEP_ENTRIES, STEP_BYTES, entry_bytes_max)
            )
            async with TaskGroup() as tasks:  # concurrently, so that the removals are pipelined
                for raw in entries:
                    try:
                        request = parse_request(raw)
                    except MalformedMessage:
                        continue  # the outbound path reports it
                    if _address_of(request) in reply_addresses:
                        tasks.create_task(remove(name, raw, request))
            if not unread:
                break
            await pause_after(began_s)
    return removed


def _address_of(request: OutgoingRequest) -> tuple[str, str]:
    return request.reply_to, request.reference or ""
