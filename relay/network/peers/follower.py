"""Keeps this relay's directory and twin records as new as those of one other relay.

It applies that relay's change feed. Between two polls it does one page of repair work, if any is due: it exchanges the
channels whose digests differ, and compares all records after either side has lost its position.
"""

import asyncio
import logging
import random
import time
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus
from typing import Any

from relay.directory.live import LiveDirectory
from relay.directory.store import EVERY_CHANNEL
from relay.network.peer_state import PeerState, PeerStates
from relay.network.peers.client import PeerClient
from relay.network.peers.copying import NoSite, PeerRecords, merge_verified
from relay.registry.mirror.follower import COMPARE_EVERY_S, PAUSE_S, POLL_S, RETRY_S_FIRST
from relay.registry.mirror.pages import PAGE, list_in, position_in, read_page, read_twins
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.directory.entry import DIGEST_MODULUS, Entry, is_channel
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.errors import NotAdmitted, RegistryRefused, RegistryUnavailable
from rmb_peer.registry.network.relay_entries import fetch_relay_entries, return_entry
from rmb_peer.registry.read_limits import failing_alone
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.relay_trust import is_untrusted

RETRY_S_MAX = 2.0

CHECK_S = 30.0
"""Seconds between two comparisons of the digests."""

SETTLE_S = 3.0
"""Seconds for which a channel must differ before it is exchanged. Usually the change feeds close the gap first."""

REJECTED_MAX = 50
"""Number of invalid items in one step from which the follower pauses for `RETRY_S_MAX`."""

_LOG = get_logger("relay.network")


class PeerFollower:
    """The follower of one other relay. Several may run at once, which only repeats work."""

    def __init__(
        self,
        peer: PeerClient,
        live: LiveDirectory,
        records: PeerRecords,
        states: PeerStates,
        now_s: Callable[[], float] = time.time,
    ) -> None:
        self._peer = peer
        self._live = live
        self._records = records
        self._states = states
        self._now_s = now_s
        self._clock = asyncio.get_running_loop().time
        self._state = PeerState()
        self._in_contact = self._is_behind = False
        self._repair: AsyncIterator[bool] | None = None
        self._gaps: dict[str, int] = {}
        self._check_at_s = self._introduce_at_s = self._complain_at_s = 0.0
        self._rejected_in_step = 0
        self._logged = ""
        self._own_feed: str | None = None

    async def run(self) -> None:
        """Follow until cancelled."""
        pauses = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        while True:
            await self.step(POLL_S)
            if self._in_contact:
                pauses.reset()
            if self._live.is_retired():  # it is rejected, and only keeps its referral up to date
                await asyncio.sleep(CHECK_S)
            elif self._rejected_in_step >= REJECTED_MAX:
                await asyncio.sleep(RETRY_S_MAX)
            elif not self._is_busy():
                await asyncio.sleep(PAUSE_S if self._in_contact else pauses.next_s())

    async def catch_up(self) -> None:
        """Copy what the other relay has now. Return early if it cannot be read, or sends much invalid data."""
        await self.step()
        while self._is_busy() and self._rejected_in_step < REJECTED_MAX:
            await self.step()

    def _is_busy(self) -> bool:
        return self._in_contact and (self._is_behind or self._repair is not None)

    async def step(self, wait_s: int = 0) -> None:
        """Copy one page of changes, waiting up to `wait_s` for one; then repair one page, and store the state."""
        self._rejected_in_step = 0
        try:
            if not self._in_contact:
                self._state = (await self._states.read()).peers.get(self._peer.relay.key, self._state)
                self._repair = None
                self._check_at_s = 0.0
            try:
                wait_s = 0 if self._is_busy() else min(wait_s, int(self._check_at_s - self._clock() + 1))
                with failing_alone(self._peer.relay.name):
                    await self._advance(wait_s)
                self._in_contact = True
                if self._rejected_in_step:
                    await self._compare_keys()
            except RegistryUnavailable as error:
                self._in_contact = False
                self._state = replace(self._state, error=error.detail)
                if self._rejected_in_step or isinstance(error, NotAdmitted) or is_untrusted(error):
                    await self._compare_keys()
                if isinstance(error, NotAdmitted):
                    with failing_alone(self._peer.relay.name):
                        await self._introduce()
            await self._states.save(self._peer.relay.key, self._state)
        except RegistryUnavailable as error:  # this relay's Redis
            self._in_contact = False
            self._state = replace(self._state, error=error.detail)
        if (reason := self._state.error) != self._logged:
            self._logged = reason
            name = self._peer.relay.name
            if reason:
                event(_LOG, logging.WARNING, "cannot follow a relay of the network", relay=name, reason=reason)
            else:
                event(_LOG, logging.INFO, "following a relay of the network again", relay=name)

    async def _advance(self, wait_s: int) -> None:
        state = self._state
        position = {"after": state.after, "wait": max(0, wait_s)} if state.feed else {}
        page = await read_page(self._peer, "/changes", limit=PAGE, copy=1, directory=EVERY_CHANNEL, **position)
        feed, following = position_in(page, self._peer)
        if await self._has_lost_data() or state.feed not in ("", feed):
            event(_LOG, logging.INFO, "a relay was restored: comparing with it", relay=self._peer.relay.name)
            self._state = replace(state, feed="", after=0, compared_to=None, compared_s=0.0)
            self._repair = None
            self._check_at_s = 0.0
            return await self._advance(0)
        self._is_behind = await self._copy_entries(page) + await self._copy_twins(page) >= PAGE
        self._state = replace(self._state, feed=feed, after=following)
        if self._repair is None and not self._is_behind and self._clock() >= self._check_at_s:
            self._repair = self._repairs()
        if self._repair is not None and not await anext(self._repair, False):
            self._repair = None
        now_s = self._now_s()
        state = self._state
        is_current = state.compared_s and not self._is_behind and not self._gaps
        self._state = replace(state, error="", contact_s=now_s, current_s=now_s if is_current else state.current_s)
        return None

    async def _has_lost_data(self) -> bool:
        """Return whether this relay's Redis has begun a new feed since the last call. What was copied may be gone."""
        before = self._own_feed
        self._own_feed = (await self._records.changes(None, 1)).feed
        return before not in (None, self._own_feed)

    async def _repairs(self) -> AsyncIterator[bool]:
        """Do the repairs that are due, and yield true after each page."""
        before, self._gaps = self._gaps, await self._read_gaps()
        for channel in sorted(self._gaps, key=lambda channel: channel != COMMON):
            if channel == COMMON or not self._state.compared_s or before.get(channel) == self._gaps[channel]:
                held: set[bytes] = set()
                async for _ in self._pull(channel, held):
                    yield True
                async for _ in self._push(channel, held):
                    yield True
                del self._gaps[channel]
        self._check_at_s = self._clock() + (SETTLE_S if self._gaps else CHECK_S)
        while self._state.compared_to or not 0 <= self._now_s() - self._state.compared_s < COMPARE_EVERY_S:
            if self._state.compared_s and not self._state.compared_to:
                self._state = replace(self._state, rejected=0)  # what is still invalid is counted again
            page, reached = await read_twins(self._peer, self._state.compared_to or 0)
            await self._copy_twins(page)
            ended_s = self._state.compared_s if reached else self._now_s()
            self._state = replace(self._state, compared_to=reached, compared_s=ended_s)
            yield True

    async def _read_gaps(self) -> dict[str, int]:
        """Return the difference of the two digests for each channel that has one."""
        theirs = (await read_page(self._peer, "/network/digests")).get("digests")
        if not (isinstance(theirs, dict) and all(is_channel(one) and type(theirs[one]) is int for one in theirs)):
            raise RegistryUnavailable(f"{self._peer.base} serves no directory: is it a relay of this network?")
        ours = await self._live.store.digests()
        gaps = {one: (theirs.get(one, 0) - ours.get(one, 0)) % DIGEST_MODULUS for one in {*theirs, *ours}}
        return {channel: gap for channel, gap in gaps.items() if gap}

    async def _pull(self, channel: str, held: set[bytes]) -> AsyncIterator[None]:
        """Copy a channel page by page, and add the signatures of its valid entries to `held`."""
        after = 0
        while True:
            page = await read_page(self._peer, "/network/entries", channel=channel, after=after, limit=PAGE)
            held.update(entry.signature for entry in await self._merge(list_in(page, "entries", self._peer)))
            _, following = position_in(page, self._peer)
            if page.get("more") is not True or following <= after:
                return
            after = following
            yield

    async def _push(self, channel: str, held: set[bytes]) -> AsyncIterator[None]:
        """Send the entries of a channel that are not in `held`, page by page."""
        after = 0
        more = True
        while more:
            numbered, after, more = await self._live.store.page(channel, after)
            if entries := [entry.to_json() for _, entry in numbered if entry.signature not in held]:
                reply = await self._peer.request("POST", "/network/entries", body={"entries": entries})
                if reply.status != HTTPStatus.OK:
                    raise RegistryUnavailable(f"{self._peer.base} rejects directory entries: {reply.error}")
                yield

    async def _introduce(self) -> None:
        """Deal with a relay that does not know this one. Either this one was retired, or that one is behind."""
        if self._clock() < self._introduce_at_s:
            return
        self._introduce_at_s = self._clock() + CHECK_S
        try:
            if not await self._copy_entries(await read_page(self._peer, f"/network/relays/{self._peer.own_key.hex()}")):
                async for _ in self._push(COMMON, set()):
                    pass
        except RegistryUnavailable as error:
            self._state = replace(self._state, error=f"{self._state.error}; {error.detail}")

    async def _compare_keys(self) -> None:
        """Copy the other relay's own entry and signing key. If it proves neither, it may be behind: send it ours."""
        live = self._live
        url = self._peer.relay.url
        with suppress(RegistryUnavailable):  # the reason for this call is reported
            try:
                told = await fetch_relay_entries(url, live.network.keys)
            except RegistryUnavailable:
                if live.network.keys.recovery is not None:
                    await return_entry(url, *await live.store.get([KEYS_PLACE, Relay(live.relay_key, "").place]))
            else:
                await live.learn(told.entries)
                await live.store.receive(told.entries)

    async def copy_site(self, twin_id: int) -> None:
        """Copy one site's entries and record now."""
        page = await read_page(self._peer, f"/network/sites/{twin_id}")
        await self._copy_entries(page)
        if page.get("twin"):
            await self._copy_twins({"twins": [page["twin"]]})

    async def _copy_entries(self, page: dict[str, Any]) -> int:
        values = list_in(page, "entries", self._peer)
        await self._merge(values)
        return len(values)

    async def _merge(self, values: list[Any]) -> list[Entry]:
        return await merge_verified(self._live, values, self._reject)

    async def _copy_twins(self, page: dict[str, Any]) -> int:
        values = list_in(page, "twins", self._peer)
        for value in values:
            try:
                await self._copy_record(SignedTwin.from_json(value))
            except (BadRequest, InvalidSignature, RegistryRefused) as error:
                self._reject(error)
        for value in list_in(page, "names", self._peer):
            try:
                await self._records.copy_name(SignedName.from_json(value))
            except (BadRequest, InvalidSignature) as error:
                self._reject(error)
        return len(values)

    async def _copy_record(self, record: SignedTwin) -> None:
        primary = self._live.directory.primary
        from_primary = primary is not None and primary.relay == self._peer.relay.key
        try:
            await self._records.copy_record(record, from_primary=from_primary)
        except NoSite:  # a site that has been renamed comes after its record in the feed
            await self._copy_entries(await read_page(self._peer, f"/network/sites/{record.twin.id}"))
            await self._records.copy_record(record, from_primary=from_primary)

    def _reject(self, error: Exception) -> None:
        self._state = replace(self._state, rejected=self._state.rejected + 1)
        self._rejected_in_step += 1
        if self._clock() >= self._complain_at_s:  # `rmb-relay relays` shows the number
            self._complain_at_s = self._clock() + CHECK_S
            name = self._peer.relay.name
            event(_LOG, logging.ERROR, "data from a relay is not copied", relay=name, reason=str(error)[:200])
