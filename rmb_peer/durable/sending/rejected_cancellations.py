"""Repeats a site's rejected cancellations for as long as it responds, and before its durable messages.

Those messages may need the keys that the cancellations free. A repeat takes the path of a batch, so it needs no room in
a mailbox. Its entry stays in `PAUSED_CANCELLATIONS` until the site has processed it.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from rmb_peer.durable.link import Link
from rmb_peer.durable.wire import LIFETIME_S, TRANSIENT_CODES
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.protocol.cancellation import CANCEL_COMMAND, read_cancel_request, read_outcome
from rmb_peer.protocol.errors import BadRequest, RmbError
from rmb_peer.queues.codec.messages import MalformedMessage, parse_request
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.keys import PAUSED_CANCELLATIONS
from rmb_peer.queues.records.journal import Journal
from rmb_peer.runtime.concurrency.tasks import TaskGroup, is_set_within

AT_ONCE = 256
"""Maximum number of requests in flight to one site."""

RETRY_S = 1.0
STALL_S_MAX = 10.0
"""Seconds between attempts that all fail, and seconds of such attempts after which the messages no longer wait."""


def is_from_site(result: bytes | RmbError) -> bool:
    """Return whether the site itself has responded, and so is online."""
    return isinstance(result, bytes) or (isinstance(result, ErrorAnswer) and not result.from_relay)


def has_decided(result: bytes | RmbError) -> bool:
    """Return whether a site has processed a cancellation, or would reject every repeat of it."""
    if not isinstance(result, RmbError):
        return True
    return isinstance(result, ErrorAnswer) and not result.from_relay and result.code not in TRANSIENT_CODES


class _Rejected(NamedTuple):
    entry: bytes
    payload: bytes


@dataclass(slots=True)
class _Site:
    """A site with rejected cancellations.

    Attributes:
        rejected: those, by uid.
        progress: set and replaced when one of them ends.
        heard_s: the monotonic time of the last sign that the site is online.
        is_served: whether a task repeats its cancellations, or is about to.
    """

    name: str
    rejected: dict[str, _Rejected] = field(default_factory=dict)
    progress: asyncio.Event = field(default_factory=asyncio.Event)
    heard_s: float = -math.inf
    is_served: bool = False


class RejectedCancellations:
    """An index in memory of `PAUSED_CANCELLATIONS`, and of the entries that have left it for another attempt."""

    def __init__(
        self,
        store: RetryingStore,
        link: Link,
        journal: Journal,
        *,
        resolve: Callable[[str], Awaitable[int]],
        pace: Callable[[], Awaitable[None]],
        on_ended: Callable[[str, str], None],
    ) -> None:
        """For `resolve` and `pace`, see `Sender`. `on_ended` gets the site and uid of a repeat that was decided."""
        self._store = store
        self._link = link
        self._journal = journal
        self._resolve = resolve
        self._pace = pace
        self._on_ended = on_ended
        self._sites: dict[str, _Site] = {}
        self._to_serve: asyncio.Queue[_Site] = asyncio.Queue()

    async def run(self) -> None:
        """Repeat cancellations until this task is cancelled."""
        async with TaskGroup() as tasks:
            while True:
                tasks.create_task(self._serve(tasks, await self._to_serve.get()))

    def add(self, entries: Iterable[bytes]) -> None:
        """Remember entries of the list, and try whether their sites are online."""
        for entry in entries:
            with suppress(MalformedMessage, BadRequest):  # applications can write the list
                request = parse_request(entry)
                uid = read_cancel_request(request.payload).uid
                for name in map(str, request.sites):
                    site = self._sites.setdefault(name, _Site(name))
                    site.rejected[uid] = _Rejected(entry, request.payload)
                    self._wake(site)

    def discard(self, name: str, uid: str) -> None:
        """Forget the cancellation of a message at one site. The site has probably responded, so the others follow."""
        if (site := self._sites.get(name)) is None:
            return
        if site.rejected.pop(uid, None):
            site.progress.set()
            site.progress = asyncio.Event()
        if not site.rejected:
            del self._sites[name]
        self.heard_from([name])

    def heard_from(self, names: Iterable[str]) -> None:
        """Repeat the cancellations for these names and twin ids, because their site is online."""
        for site in filter(None, map(self._sites.get, names)):
            site.heard_s = time.monotonic()
            self._wake(site)

    async def until_repeated(self, twin: int, name: str) -> None:
        """Send a twin that is online the cancellations for its id and for `name`, and wait while they make progress."""
        names = {str(twin), name}
        self.heard_from(names)
        for site in filter(None, map(self._sites.get, names)):
            while site.rejected and await is_set_within(site.progress, STALL_S_MAX):
                pass

    def _wake(self, site: _Site) -> None:
        if not site.is_served:
            site.is_served = True
            self._to_serve.put_nowait(site)

    async def _serve(self, tasks: asyncio.TaskGroup, site: _Site) -> None:
        """Send one cancellation, and many once the site has decided one. End when there is no recent sign of it."""
        await self._pace()
        count = 1
        while site.rejected:
            began_s = time.monotonic()
            if await self._attempt(tasks, site, count):
                count = AT_ONCE
                continue
            count = 1
            await asyncio.sleep(RETRY_S)
            if site.heard_s < began_s - STALL_S_MAX:
                break
        site.is_served = False

    async def _attempt(self, tasks: asyncio.TaskGroup, site: _Site, count: int) -> bool:
        """Send the first cancellations, wait while responses come, and return whether the site has decided any."""
        try:
            twin = int(site.name) if site.name.isdecimal() else await self._resolve(site.name)
        except RmbError:
            return False  # the list's next round reports that
        sent = [tasks.create_task(self._send(twin, site, *one)) for one in islice(site.rejected.items(), count)]
        is_decided = False
        with suppress(TimeoutError):
            async with asyncio.timeout(STALL_S_MAX) as stall:
                for response in asyncio.as_completed(sent):
                    is_decided |= await response
                    stall.reschedule(asyncio.get_running_loop().time() + STALL_S_MAX)
        return is_decided

    async def _send(self, twin: int, site: _Site, uid: str, rejected: _Rejected) -> bool:
        """Return whether the twin has decided. After a lasting error, the list's next round ends the cancellation."""
        try:
            result = await asyncio.wait_for(self._link.request(twin, CANCEL_COMMAND, rejected.payload), LIFETIME_S)
        except TimeoutError:
            return False
        if is_from_site(result):
            self.heard_from([site.name])
        if not isinstance(result, RmbError):
            self._journal.note(uid, "cancel-result", twin=site.name, outcome=read_outcome(result) or "unconfirmed")
            await self._store.call(("LREM", PAUSED_CANCELLATIONS, 1, rejected.entry))
        elif not has_decided(result):
            return False
        self.discard(site.name, uid)
        self._on_ended(site.name, uid)
        return True
