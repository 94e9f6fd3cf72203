"""Finds cancelled requests that the gateway has not processed yet, and removes them from `msgbus.system.local`."""

import time
from collections.abc import AsyncIterator, Collection
from contextlib import suppress

from rmb_peer.protocol.cancellation import CANCELLED, CANCELLED_TEXT
from rmb_peer.queues import keys
from rmb_peer.queues.codec.destinations import with_destination
from rmb_peer.queues.codec.messages import MalformedMessage, OutgoingRequest, local_error, parse_request
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.received.search import STEP_BYTES, STEP_ENTRIES, pause_after
from rmb_peer.queues.scripts import lua
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.store.connection import LARGE_BYTES
from rmb_peer.store.script import Script

STEPS_MAX = 100
"""Maximum number of steps of one search: it reads the newest 25,000 requests, or about 100 MiB."""

_LISTS = keys.LOCAL_REQUESTS, keys.TAKING_REQUESTS
_SCRIPT = Script(lua("cancel_input.lua"), (), (keys.UNREAD_ERROR_S,))


class TooManyRequests(Exception):
    """A search has ended after `STEPS_MAX`, before the end of a list."""


async def waiting_requests(store: RetryingStore) -> AsyncIterator[bytes]:
    """Yield the requests in the input list and the outbox, along their way, so that one which moves is still found.

    Raises:
        TooManyRequests: the list is too long.
    """
    for name in _LISTS:
        async for entries in _pages(store, name, keys.ENTRY_BYTES_MAX):
            for raw in entries:
                yield raw
    start = b"-"
    while rows := await store.call(("XRANGE", keys.OUTBOX, start, "+", "COUNT", STEP_ENTRIES)):
        start = b"(" + rows[-1][0]
        for entry, (kind, raw, *_) in rows:
            if kind == b"Q":  # a large one has a key of its own
                yield await store.call(("LINDEX", keys.OUTBOX_LARGE_PREFIX.encode() + entry, -1)) or b""
            elif kind == b"q":
                yield raw
        if len(rows) < STEP_ENTRIES:
            return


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

    for name in _LISTS if reply_addresses else ():
        with suppress(TooManyRequests):
            async for entries in _pages(store, name, entry_bytes_max):
                async with TaskGroup() as tasks:  # concurrently, so that the removals are pipelined
                    for raw in entries:
                        with suppress(MalformedMessage):  # the outbound path reports it
                            if _address_of(request := parse_request(raw)) in reply_addresses:
                                tasks.create_task(remove(name, raw, request))
                if len(removed) == len(reply_addresses):
                    return removed
    return removed


async def _pages(store: RetryingStore, name: str, entry_bytes_max: int) -> AsyncIterator[list[bytes]]:
    """Yield the entries of an input list, the newest first. Raise `TooManyRequests` after `STEPS_MAX` pages."""
    unread = -1  # all
    for _ in range(STEPS_MAX):
        began_s = time.monotonic()
        unread, entries = await store.run(_SCRIPT, (name, "read", unread, STEP_ENTRIES, STEP_BYTES, entry_bytes_max))
        yield entries
        if not unread:
            return
        await pause_after(began_s)
    raise TooManyRequests


def _address_of(request: OutgoingRequest) -> tuple[str, str]:
    return request.reply_to, request.reference or ""
