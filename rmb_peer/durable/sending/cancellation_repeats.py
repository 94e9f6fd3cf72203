"""Repeats the open cancellations on the path of a batch, which needs no mailbox, whenever their site may be online.

A cancellation names a uid, and is therefore safe to repeat.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import islice

from rmb_peer.durable.link import Link
from rmb_peer.durable.sending.open_cancellations import RETRY_S, STALL_S_MAX, OpenCancellations, Site
from rmb_peer.durable.wire import LIFETIME_S
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.protocol.cancellation import CANCEL_COMMAND, DENIAL_CODES
from rmb_peer.protocol.errors import RmbError
from rmb_peer.queues.codec.site_cancellations import SiteCancellation
from rmb_peer.runtime.concurrency.tasks import TaskGroup, is_set_within

AT_ONCE = 256
"""Maximum number of requests in flight to one site, and of those that are mailed again after a pause."""

PAUSE_S = 60.0
"""Minimum seconds between the attempts at a site that shows no sign of life."""

EXPIRY_S = 60.0

Report = Callable[[SiteCancellation, bytes], Awaitable[None]]
"""Gets a cancellation, and the payload of its site's response."""


def is_denial(result: bytes | RmbError) -> bool:
    """Return whether a site would reject every repeat of a cancellation."""
    return _is_from_site(result) and isinstance(result, RmbError) and result.code in DENIAL_CODES


def _is_from_site(result: bytes | RmbError) -> bool:
    return isinstance(result, bytes) or (isinstance(result, ErrorAnswer) and not result.from_relay)


class CancellationRepeats:
    """One task for each site with open cancellations."""

    def __init__(
        self,
        cancellations: OpenCancellations,
        link: Link,
        resolve: Callable[[str], Awaitable[int]],
        pace: Callable[[], Awaitable[None]],
        pause_s: float,
    ) -> None:
        """For `resolve` and `pace`, see `Sender`. `pause_s` is the longest delay between its probes."""
        self._cancellations = cancellations
        self._link = link
        self._resolve = resolve
        self._pace = pace
        self._pause_s = pause_s

    async def run(self, report: Report) -> None:
        """Repeat and expire cancellations until this task is cancelled."""
        cancellations = self._cancellations
        serving: dict[str, asyncio.Task[None]] = {}
        async with TaskGroup() as tasks:
            tasks.create_task(self._expire())
            while await cancellations.opened.wait():
                cancellations.opened.clear()
                serving = {name: task for name, task in serving.items() if not task.done()}
                for name in cancellations.sites.keys() - serving.keys():
                    serving[name] = tasks.create_task(self._serve(tasks, name, report))
                await asyncio.sleep(RETRY_S / 10)

    async def _expire(self) -> None:
        while True:
            await asyncio.sleep(EXPIRY_S)
            await self._cancellations.expire()

    async def _serve(self, tasks: asyncio.TaskGroup, name: str, report: Report) -> None:
        while (site := self._cancellations.sites.get(name)) and (uids := list(site.open)):
            await asyncio.sleep(RETRY_S)
            if uids[0] not in site.open:  # the responses to the mail are coming
                continue
            await self._pace()
            site.heard.clear()
            is_done = await self._repeat(tasks, site, uids, report)
            if not is_done and not await is_set_within(site.heard, max(PAUSE_S, self._pause_s)):
                unmailed = (uid for uid, entry in site.open.items() if not entry.is_mailed)
                await asyncio.gather(*[self._cancellations.mail(name, uid) for uid in islice(unmailed, AT_ONCE)])

    async def _repeat(self, tasks: asyncio.TaskGroup, site: Site, uids: Sequence[str], report: Report) -> bool:
        """Send cancellations while the site answers them, and return whether all have ended.

        It begins with one. If the link is only slow, the others have their responses by the time that one has.
        """
        count = 1
        while first := list(islice((uid for uid in uids if uid in site.open), count)):
            sent = [tasks.create_task(self._send(site, uid, report)) for uid in first]
            done, _ = await asyncio.wait(sent, timeout=STALL_S_MAX)
            if not (answered := sum(task.result() for task in done)):
                return False
            count = min(4 * answered, AT_ONCE)
        return True

    async def _send(self, site: Site, uid: str, report: Report) -> bool:
        """Repeat one cancellation, and return whether it has ended."""
        if (entry := site.open.get(uid)) is None:
            return True
        with suppress(RmbError, TimeoutError):
            twin = int(site.name) if site.name.isdecimal() else await self._resolve(site.name)
            request = self._link.request(twin, CANCEL_COMMAND, entry.request(uid).encode())
            result = await asyncio.wait_for(request, LIFETIME_S)
            if isinstance(result, bytes) and (entry := site.open.get(uid)):
                named = twin if site.name.isdecimal() else site.name
                await report(SiteCancellation(entry.request(uid), named, entry.confirm), bytes(result))
            if isinstance(result, bytes) or is_denial(result):
                await self._cancellations.end(site.name, uid, is_denied=is_denial(result))
                return True
            if _is_from_site(result):
                site.heard.set()
        return False
