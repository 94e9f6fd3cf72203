"""The client of a relay-hosted registry's change feed, which carries changed records and exclusions."""

import asyncio
import logging
import math
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.registry.errors import NotAdmitted, RateLimited, RegistryUnavailable
from rmb_peer.registry.exclusions import ACTIVE, Exclusion, Exclusions
from rmb_peer.registry.hosts import RegistryHosts
from rmb_peer.registry.http import Reply
from rmb_peer.registry.read_limits import failing_alone
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.logs import event, get_logger

POLL_S = 5.0
"""Seconds between the requests with which `watch` asks the registry for changed twin records."""

METERED_POLL_S = 3600.0
"""Seconds between polls for changed twin records on a metered network connection.

Cached records expire sooner, and are read again on use.
"""

RETRY_S_FIRST = 1.0
POLL_S_MAX = 60.0
"""Range of the exponential backoff between polls that the registry rejects, and between reads of a copy.

A registry that is down is polled every `POLL_S`, so that its exclusions apply soon after it is back.
"""

HELD_BACK_S = 50
"""Seconds for which the registry server may delay its response to a long poll for changed twin records.

It is the maximum that servers allow.
"""

HELD_BACK_PAUSE_S = 0.2
"""Seconds between two long polls for changed twin records.

The pause lets a burst of changes arrive in few responses.
"""

BACKGROUND_PAUSE_S = 4.0
"""Seconds between a gateway's long polls. It is the longest time for which an exclusion waits to be fetched."""

DOUBT_PAUSE_S = 60.0
"""Seconds after which a client that polls rarely asks again, if an exclusion has affected a message meanwhile."""

EXCLUDED_MAX = 1_000_000
"""Maximum number of exclusions that are read from a registry; about 250 MB."""

RECORD_BYTES_MAX = 8192
"""Maximum size of a twin's record as JSON, with the maximum of working keys and former roots."""

_BATCH = 500
_LOG = get_logger("registry")


class Page(NamedTuple):
    """A response of the feed. `records` and the directory's `entries` are unverified JSON."""

    feed: str
    next: int
    records: list[Any]
    excluded: list[Exclusion]
    entries: Sequence[Any] = ()
    more: bool = False


@dataclass(slots=True)
class FeedClient:
    """Polls one registry for changes. `RelayHostedRegistry` describes the settings.

    Attributes:
        unusable: returns the error for a response with an unexpected status.
        exclusions: is kept up to date by `records`; `None` to ask for no exclusions.
    """

    hosts: RegistryHosts
    unusable: Callable[[Reply], RegistryUnavailable]
    poll_s: float
    held_back_s: int
    background: bool
    routine: bool
    exclusions: Exclusions | None = None

    async def records(self, on_recovery: Callable[[], None]) -> AsyncIterator[Any]:
        """Yield each changed record as unverified JSON, forever. `on_recovery` is called after an outage or a reset."""
        feed: str | None = None
        after: int | None = None
        pauses = Backoff(min(self.poll_s, RETRY_S_FIRST), POLL_S_MAX, random.random)
        retries = Backoff(min(self.poll_s, RETRY_S_FIRST), min(max(self.poll_s, POLL_S), POLL_S_MAX), random.random)
        available = True
        read_copy_at = 0.0
        clock = asyncio.get_running_loop().time
        # Records change most at startup, when gateways register and publish their prekeys.
        eager_until = clock() + self.poll_s if self.background else math.inf
        routine_until = math.inf if self.routine else clock() + min(self.poll_s, POLL_S)
        caught_up = False  # within a series of pages, the host cannot tell which changes this client has missed
        copied: set[int] = set()
        while True:
            asked_at = clock()
            try:
                # After an outage there is no long poll, because the registry may have been restored or upgraded.
                with failing_alone(self.hosts.base):
                    page = await self._page(after, not caught_up or asked_at < routine_until, may_wait=available)
                await self._update_exclusions(page.excluded, has_gap=page.feed != feed or not available)
            except RegistryUnavailable as error:
                if available:
                    event(_LOG, logging.WARNING, "changes of twins cannot be read", reason=error.detail)
                available = False
                is_down = not isinstance(error, NotAdmitted | RateLimited)
                if is_down and clock() >= read_copy_at:
                    await self._learn_from_copy(copied)
                    read_copy_at = clock() + pauses.next_s()
                await self._back_off((retries if is_down else pauses).next_s())
                continue
            was_reset = feed not in (None, page.feed)
            has_recovered = not available
            if was_reset or has_recovered:
                on_recovery()
            available = True
            read_copy_at = 0.0
            copied.clear()
            retries.reset()
            pauses.reset()
            if was_reset:  # the feed was reset: read it from the start
                feed = page.feed
                after = 0
                caught_up = False
                continue
            first = after is None
            feed = page.feed
            after = page.next
            caught_up = len(page.records) + len(page.excluded) < _BATCH and not page.more
            for record in page.records:
                yield record
            if caught_up:
                was_held = clock() - asked_at >= self.poll_s  # older hosts lack long polls
                has_news = page.records or page.excluded or page.entries
                if self.held_back_s and (first or has_recovered or has_news or was_held):
                    eager = clock() < eager_until
                    await asyncio.sleep(HELD_BACK_PAUSE_S if eager else self._pause_s())
                else:
                    await self._pause()

    async def _back_off(self, pause_s: float) -> None:
        await asyncio.sleep(pause_s)

    def _pause_s(self) -> float:
        return min(self.poll_s, BACKGROUND_PAUSE_S)

    async def _get_changes(self, query: dict[str, str], **options: Any) -> Reply:
        return await self.hosts.request("GET", "/changes", query=query, **options)

    async def _update_exclusions(self, changes: list[Exclusion], *, has_gap: bool) -> None:
        if self.exclusions is None:
            return
        if has_gap or (changes and len(self.exclusions.current) + len(changes) > EXCLUDED_MAX):
            await self.exclusions.replace(await self.excluded())
        else:
            await self.exclusions.apply(changes)

    async def _learn_from_copy(self, copied: set[int]) -> None:
        """Add the exclusions of a copy of the registry. It may lag, so it ends only those that it added (`copied`)."""
        if self.exclusions is not None:
            with suppress(RegistryUnavailable):
                listed = await self._excluded(self.hosts.read_copy)
                current = self.exclusions.current
                ended = copied - {one.twin_id for one in listed}
                new = [one for one in listed if one.twin_id not in current]
                copied.update(one.twin_id for one in new)
                await self.exclusions.apply([*new, *(Exclusion(twin_id, b"", ACTIVE) for twin_id in ended)])

    async def excluded(self) -> list[Exclusion]:
        """Return all deleted and suspended twins."""
        return await self._excluded(partial(self.hosts.request, "GET"))

    async def _excluded(self, get: Callable[..., Awaitable[Reply]]) -> list[Exclusion]:
        found: list[Exclusion] = []
        after = 0
        while len(found) <= EXCLUDED_MAX:
            query = {"after": str(after), "limit": str(_BATCH)}
            reply = await get("/excluded", query=query, answer_bytes_max=_BATCH * 256)
            if reply.status != 200:
                raise self.unusable(reply)
            match reply.body:
                case {"excluded": list(entries), "next": None}:
                    return [*found, *map(Exclusion.from_json, entries)]
                case {"excluded": list(entries), "next": int(following)} if entries and following > after:
                    found += map(Exclusion.from_json, entries)
                    after = following
                case _:
                    break
        raise RegistryUnavailable(f"{self.hosts.base} sent an unusable list of deleted and suspended twins")

    async def _pause(self) -> None:
        """Wait for `poll_s`. A long pause ends early if the exclusions are in doubt."""
        if self.exclusions is None or self.poll_s <= DOUBT_PAUSE_S:
            await asyncio.sleep(self.poll_s)
            return
        await asyncio.sleep(DOUBT_PAUSE_S)
        await is_set_within(self.exclusions.in_doubt, self.poll_s - DOUBT_PAUSE_S)
        self.exclusions.in_doubt.clear()

    async def _page(self, after: int | None, routine: bool = True, *, may_wait: bool = True) -> Page:
        query = {"limit": str(_BATCH)} | ({} if routine else {"routine": "0"})
        if self.exclusions is not None:
            query["excluded"] = "1"
        held_back_s = 0
        if after is not None:
            query["after"] = str(after)
            if held_back_s := self.held_back_s if may_wait else 0:
                query["wait"] = str(held_back_s)
                if self.background:
                    query["background"] = "1"
        reply = await self._get_changes(query, answer_bytes_max=_BATCH * RECORD_BYTES_MAX, held_back_s=held_back_s)
        if reply.status != 200:
            raise self.unusable(reply)
        match reply.body:
            case {"feed": str(feed), "next": int(following), "twins": list(twins)} if len(twins) <= _BATCH:
                excluded = reply.body.get("excluded", [])
                entries = reply.body.get("entries", [])
                if isinstance(excluded, list) and isinstance(entries, list):
                    self.hosts.feed = feed
                    exclusions = [Exclusion.from_json(one) for one in excluded]
                    return Page(feed, following, twins, exclusions, entries, reply.body.get("more") is True)
        raise RegistryUnavailable(f"{self.hosts.base} offers no changes of twins")
