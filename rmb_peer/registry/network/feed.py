"""The change feed of a network: one long poll at one relay, which also carries the directory's changes."""

import asyncio
import logging
import random
from collections.abc import Callable
from contextlib import suppress
from itertools import compress
from typing import Any

from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.registry.change_feed import HELD_BACK_PAUSE_S, HELD_BACK_S, METERED_POLL_S, POLL_S, FeedClient, Page
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.http import Reply
from rmb_peer.registry.network.copy import DirectoryCopy
from rmb_peer.registry.network.exchange import Compared, Exchange
from rmb_peer.registry.network.relays import Address, NetworkHosts
from rmb_peer.registry.relay_hosted import unusable
from rmb_peer.runtime.concurrency.tasks import Stopped, is_set_within, unless_stopped
from rmb_peer.runtime.logs import event, get_logger

PAUSE_S = 2.5
"""Seconds between long polls. With a second for each of two relays, a change arrives within five seconds."""

COMPARE_S = 6 * 3600.0
"""Average seconds between comparisons with the other relays, which reveal changes that one relay withholds."""

METERED_COMPARE_S = 48 * 3600.0
"""Replaces `COMPARE_S` on a link that is paid by volume."""

RETURN_S = 60.0
"""Average seconds between attempts to return to the primary, while the changes come from another relay."""

OTHERS_S = 1.0
"""Seconds for which waiting messages are held for the comparison with the other relays."""

_LOG = get_logger("registry")


class NetworkFeed(FeedClient):
    """A `FeedClient` that can change relays. Each relay numbers its changes itself, so this class keeps the position.

    Attributes:
        on_gap: called when changes of records may have been missed, or a relay may have lost records.
        on_doubt: called with each relay whose link has ended, unless the changes come from it.
    """

    def __init__(
        self,
        hosts: NetworkHosts,
        copy: DirectoryCopy,
        exchange: Exchange,
        *,
        metered: bool,
        on_gap: Callable[[], None],
        on_doubt: Callable[[str], None],
    ) -> None:
        poll_s, held_back_s = (METERED_POLL_S, 0) if metered else (POLL_S, HELD_BACK_S)
        super().__init__(hosts, lambda reply: unusable(hosts.base, reply), poll_s, held_back_s, not metered, False)
        self.on_gap = on_gap
        self._hosts = hosts
        self._copy = copy
        self._exchange = exchange
        self._view = copy.view
        self.on_doubt = on_doubt
        self.is_metered = metered
        self._view.source = self
        self._poll_is_due = asyncio.Event()
        self._view.overdue_s += 2 * METERED_POLL_S if metered else 0
        self._random = random.random
        self._at: Compared | None = None
        self._restart = asyncio.Event()
        """Set if the copy must be compared with a relay before the next poll."""
        self._has_connected = asyncio.Event()
        self._responds = asyncio.Event()
        self._had_entries = False

    def restart(self) -> None:
        """End the long poll, which may be on a dead connection, and go on at the best relay."""
        self._restart.set()

    def hurry(self) -> None:
        """Restart, and end any pause."""
        self.restart()
        self._poll_is_due.set()
        self._responds.set()

    def poll_often(self, is_wanted: bool) -> None:
        """On a metered link, turn the long polls on or off."""
        if is_wanted and not self.background:
            self.hurry()  # unlike a poll, a comparison soon moves on from a relay that does not respond
        self.poll_s, self.held_back_s = (POLL_S, HELD_BACK_S) if is_wanted else (METERED_POLL_S, 0)
        self.background = is_wanted

    def doubt(self, url: str) -> None:
        """Restart if the changes come from this relay."""
        if self._at is not None and self._at.address.url == url:
            self.restart()
        else:
            self.on_doubt(url)

    async def catch_up(self) -> None:
        """Compare the copy with the best relay, and with those others that respond soon: it may have been restored."""
        first = await self._exchange.catch_up()
        self._responds.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(OTHERS_S):
                await self._compare_all_but(first.address)

    def check_relay(self) -> None:
        """Restart if the relay in use has been retired, moved, promoted or demoted."""
        if self._at is not None and self._at.address not in self._hosts.addresses:
            self.restart()

    async def follow_groups(self) -> None:
        """Load the groups that the settings begin to use, until cancelled. A poll may be an hour away."""
        while True:
            await self._view.groups_changed.wait()
            self._view.groups_changed.clear()
            if not self._view.loaded.issuperset(self._view.channels):
                with suppress(RegistryUnavailable):  # the poll tries again, and logs the failure
                    await self._exchange.catch_up()
            if self._at is not None and self._at.channels != self._view.channels:
                self.restart()

    async def compare_others(self) -> None:
        """Compare the copy with the other relays after each connection, and rarely otherwise, until cancelled."""
        while True:
            is_away = not self.is_metered and self._at is not None and not self._at.address.is_primary
            pause_s = RETURN_S if is_away else METERED_COMPARE_S if self.is_metered else COMPARE_S
            is_new = await is_set_within(self._has_connected, pause_s * (0.5 + self._random()))
            self._has_connected.clear()
            if (at := self._at) is not None:
                responding = await self._compare_all_but(at.address)
                if not (is_new or at.address.is_primary) and any(address.is_primary for address in responding):
                    self.restart()

    async def _compare_all_but(self, address: Address) -> list[Address]:
        """Compare the copy with the other relays, and return those with which that has worked."""
        others = [one for one in self._hosts.addresses if one.url != address.url]
        return list(compress(others, await asyncio.gather(*map(self._compare, others))))

    async def _compare(self, address: Address) -> bool:
        try:
            await self._exchange.compare_with(address)
        except RegistryUnavailable as error:
            event(_LOG, logging.DEBUG, "cannot compare the directory", relay=address.url, reason=error.detail)
            return False
        return True

    async def _connect(self) -> Compared:
        """Compare the copy with the best relay, and continue with that relay's changes."""
        self._restart.clear()
        self._poll_is_due.clear()
        before = self._at
        now = await self._exchange.catch_up()
        if self.exclusions is not None:
            await self.exclusions.replace(self._copy.excluded())
        if before is not None and before.feed == now.feed and before.next <= now.next:
            now = now._replace(next=before.next)
        elif before is not None:
            self.on_gap()
        if before is not None and before.address.url != now.address.url:
            event(_LOG, logging.INFO, "the directory now comes from another relay", relay=now.address.url)
        for address in self._hosts.addresses:  # the comparison may have shown which relay this is
            if address.url == now.address.url:
                now = now._replace(address=address)
        self._has_connected.set()
        return now

    async def _page(self, after: int | None, routine: bool = True, *, may_wait: bool = True) -> Page:
        """Return the next changes as a page of one endless feed. `after` is ignored."""
        try:
            while True:
                if self._at is None or self._restart.is_set():
                    self._at = await self._connect()
                with suppress(Stopped):
                    page = await unless_stopped(super()._page(self._at.next, routine, may_wait=may_wait), self._restart)
                    await self._apply(self._at, page)
                    return page._replace(feed=COMMON)
        except RegistryUnavailable:
            self._restart.set()
            raise

    async def _apply(self, at: Compared, page: Page) -> None:
        if page.feed != at.feed:
            raise RegistryUnavailable(f"{at.address.url} has begun to number its changes again")
        self._had_entries = bool(page.entries)
        try:
            if page.more and page.next <= at.next:
                raise RegistryUnavailable(f"{at.address.url} sent a list of changes that does not end")
            entries = await self._copy.verified(list(page.entries), at.address.url)
        except RegistryUnavailable:
            self._hosts.avoid(at.address)
            raise
        self._at = at._replace(next=page.next)
        await self._copy.add(entries)
        if not page.more:
            await self._copy.confirm(self._view.loaded.intersection(at.channels), page.feed, page.next)

    async def _get_changes(self, query: dict[str, str], **options: Any) -> Reply:
        assert self._at is not None
        query = {name: value for name, value in query.items() if name != "excluded"}
        query["directory"] = ",".join(self._at.channels)
        if self._view.twin_id is not None:
            query["site"] = str(self._view.twin_id)
        reply = await self._hosts.request_at(self._at.address, "GET", "/changes", query=query, **options)
        if reply.status != 200:
            self._hosts.avoid(self._at.address)
            await self._copy.add_attached(reply, self._at.address.url)
        return reply

    async def _back_off(self, pause_s: float) -> None:
        self._responds.clear()
        await is_set_within(self._responds, pause_s)

    async def _pause(self) -> None:
        with suppress(Stopped):
            await unless_stopped(super()._pause(), self._poll_is_due)

    def _pause_s(self) -> float:
        return HELD_BACK_PAUSE_S if self._had_entries else PAUSE_S

    async def _update_exclusions(self, changes: Any, *, has_gap: bool) -> None:
        """Do nothing: only signed entries add or end an exclusion."""

    async def _learn_from_copy(self, copied: set[int]) -> None:
        """Do nothing: all relays have been asked."""
