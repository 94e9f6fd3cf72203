"""Repeats a site's rejected cancellations before its durable messages, which may need the keys that those free.

Such a request takes the path of a batch, so it needs no room in a mailbox. Its entry stays in `PAUSED_CANCELLATIONS`
until the site has processed it.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from rmb_peer.durable.link import Link
from rmb_peer.durable.wire import TRANSIENT_CODES
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.protocol.cancellation import CANCEL_COMMAND, read_cancel_request, read_outcome
from rmb_peer.protocol.errors import BadRequest, RmbError
from rmb_peer.queues.codec.messages import MalformedMessage, parse_request
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.keys import PAUSED_CANCELLATIONS
from rmb_peer.queues.records.journal import Journal

AT_ONCE = 256
"""Maximum number of requests in flight to one site."""

RETRY_S = 1.0
STALL_S_MAX = 10.0
"""Seconds between attempts that all fail, and seconds of such attempts after which the messages no longer wait."""


def has_decided(result: bytes | RmbError) -> bool:
    """Return whether a site has processed a cancellation, or would reject every repeat of it."""
    if not isinstance(result, RmbError):
        return True
    return isinstance(result, ErrorAnswer) and not result.from_relay and result.code not in TRANSIENT_CODES


class _Rejected(NamedTuple):
    entry: bytes
    payload: bytes


class RejectedCancellations:
    """An index in memory of `PAUSED_CANCELLATIONS`, and of the entries that have left it for another attempt."""

    def __init__(self, store: RetryingStore, link: Link, journal: Journal) -> None:
        self._store = store
        self._link = link
        self._journal = journal
        self._by_site: dict[str, dict[str, _Rejected]] = {}

    def add(self, entries: Iterable[bytes]) -> None:
        """Remember entries of the list."""
        for entry in entries:
            with suppress(MalformedMessage, BadRequest):  # applications can write the list
                request = parse_request(entry)
                uid = read_cancel_request(request.payload).uid
                for site in request.sites:
                    self._by_site.setdefault(str(site), {})[uid] = _Rejected(entry, request.payload)

    def discard(self, site: str, uid: str) -> None:
        """Forget the cancellation of a message at one site."""
        rejected = self._by_site.get(site, {})
        if rejected.pop(uid, None) and not rejected:
            del self._by_site[site]

    async def repeat(self, twin: int, name: str) -> list[tuple[str, str]]:
        """Send a twin that is online the cancellations for its id and for `name`, and wait while they make progress.

        Return the site and uid of each that has ended.
        """
        sites = {str(twin), name} & self._by_site.keys()
        before = [(site, uid) for site in sites for uid in self._by_site[site]]
        for site in sites:
            with suppress(TimeoutError):
                async with asyncio.timeout(STALL_S_MAX) as stall:
                    while first := list(islice(self._by_site.get(site, {}).items(), AT_ONCE)):
                        if any(await asyncio.gather(*(self._send(twin, site, uid, one) for uid, one in first))):
                            stall.reschedule(asyncio.get_running_loop().time() + STALL_S_MAX)
                        else:
                            await asyncio.sleep(RETRY_S)
        return [(site, uid) for site, uid in before if uid not in self._by_site.get(site, ())]

    async def _send(self, twin: int, site: str, uid: str, rejected: _Rejected) -> bool:
        """Return whether the twin has decided. After a lasting error, the list's next round ends the cancellation."""
        result = await self._link.request(twin, CANCEL_COMMAND, rejected.payload)
        if not isinstance(result, RmbError):
            self._journal.note(uid, "cancel-result", twin=site, outcome=read_outcome(result) or "unconfirmed")
            await self._store.call(("LREM", PAUSED_CANCELLATIONS, 1, rejected.entry))
        elif not has_decided(result):
            return False
        self.discard(site, uid)
        return True
