"""Keeps a program's relay links and its twin record in step with the directory of its named network.

A relay stores messages for every twin whose record lists it. So a new relay is first connected and then listed, and an
old one is first unlisted, then read to the end, and only then disconnected.
"""

import asyncio
import logging
import random
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from rmb_peer.endpoint.relay_plan import RelayPlan, RelayPolicy
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.directory.facts import Fact, Relay, Retirement
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.network_view import NetworkView
from rmb_peer.runtime.concurrency.tasks import TaskGroup, is_set_within
from rmb_peer.runtime.concurrency.ticks import next_tick
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.relay_trust import current_trust
from rmb_peer.transport.outgoing_envelope import LinkStatus
from rmb_peer.transport.relay_choice import NetworkRelays, choose_relays, choose_spare, listed_urls, names_to_list
from rmb_peer.transport.relay_pool import RelayPool

LOOK_S = 0.25
"""Seconds between checks of the links."""

UNREACHABLE_S = 5.0
"""Seconds without a connection after which a relay counts as unreachable. A restart usually takes less."""

LINGER_S = 30.0
"""Seconds for which a relay is still read after it was unlisted or retired, in which the others learn of that."""

QUIET_S = 2.0
"""Seconds without a message from a connected relay after which its mailbox counts as read."""

RETIRED_S_MAX = 300.0
"""Seconds after which a retired relay is disconnected even if it still delivers messages."""

GONE_S = 3600.0
"""Seconds after which an unlisted relay that cannot be reached is given up."""

RECHECK_S = 10.0
"""Seconds from a change of the links to a lookup of the record, in case the change feed has missed a write."""

RETRY_S_FIRST = 0.5
RETRY_S_MAX = 15.0
"""First and maximum seconds between attempts to write the record."""

_LOG = get_logger("link")


@dataclass(slots=True)
class _Link:
    """What the follower has seen of one link of the pool. Times are monotonic seconds.

    Attributes:
        changed_at_s: when it was added or wanted again, or last connected or disconnected.
        active_at_s: when it last had messages to deliver.
        may_hold_messages: whether it was ever connected or listed.
        left_at_s: since when it is neither wanted nor listed.
    """

    changed_at_s: float
    active_at_s: float = 0.0
    is_connected: bool = False
    received: int = 0
    may_hold_messages: bool = False
    left_at_s: float | None = None

    def note(self, status: LinkStatus, now_s: float) -> bool:
        """Take in the link's status; return whether it has connected or disconnected."""
        if status.is_receiving or status.received != self.received:
            self.received = status.received
            self.active_at_s = now_s
        if status.let_in == self.is_connected:
            return False
        self.is_connected = status.let_in
        self.changed_at_s = now_s
        self.may_hold_messages = True
        return True

    def is_finished(self, now_s: float, *, is_retired: bool) -> bool:
        """Return whether a link that has left can be closed."""
        assert self.left_at_s is not None
        left_s = now_s - self.left_at_s
        if not self.is_connected:
            return is_retired or not self.may_hold_messages or left_s >= GONE_S
        is_read = left_s >= LINGER_S and now_s - max(self.active_at_s, self.changed_at_s) >= QUIET_S
        return is_read or (is_retired and left_s >= RETIRED_S_MAX)


class RelayFollower(RelayPlan):
    """The relays of a program in a named network."""

    def __init__(self, policy: RelayPolicy, view: NetworkView, registry: CachedRegistry, identity: Identity) -> None:
        super().__init__(policy)
        self._view = view
        self._registry = registry
        self._identity = identity
        if policy.configured_only and policy.follows_record:  # a direct client may share its registry with others
            view.configured_only = True
        self._trust = current_trust()
        self._relays = NetworkRelays(view.directory)
        self._twin: Twin | None = None
        self._links: dict[str, _Link] = {}
        self._failed_at_s: dict[str, float] = {}
        self._void: set[str] = set()
        """The URLs of links whose relays only a former signing key has listed."""
        self._wanted: list[str] = []
        self._spare: str | None = None
        self._written: set[frozenset[str]] = set()
        """The sets of names that were written since `_wanted` last changed."""
        self._write_error: str | None = None
        self._is_stale = True
        self._steered = asyncio.Event()
        self._linked_under = self._written_under = view.keys.signing
        """The signing keys that were in force when the links were made, and when the record was last checked."""

    async def names(self) -> frozenset[str]:
        if self._twin is None:
            with suppress(RegistryUnavailable, RegistryRefused):  # the write that follows reports or repairs it
                found = await self._registry.get_by_account(self._identity.account)
                self._twin = self._twin or found
        if self._twin is not None and self._twin.relays:
            return self._desired(self._twin) if self._may_write(self._twin) else self._twin.relays
        self._read_directory()
        return frozenset(map(relay_of_url, self._chosen(0, min(self._policy.wanted_count, 1))))

    def start(self, twin: Twin) -> list[str]:
        self._twin = twin
        self._read_directory()
        return self._plan(twin)[0]

    async def run(self, pool: RelayPool) -> None:
        self._links = {link.url: _Link(time.monotonic()) for link in pool.status()}
        self._read_directory()
        self._linked_under = self._written_under = self._view.keys.signing
        self._view.listeners.append(self._directory_changed)
        self._view.gap_listeners.append(self._steered.set)
        self._registry.listeners.append(self._record_changed)
        try:
            async with TaskGroup() as tasks:
                tasks.create_task(self._keep_record())
                while True:
                    await self._look(pool)
                    await next_tick(LOOK_S)
        finally:
            self._view.listeners.remove(self._directory_changed)
            self._view.gap_listeners.remove(self._steered.set)
            self._registry.listeners.remove(self._record_changed)

    def problem(self) -> str | None:
        if self._twin is None:
            return None
        if all(self._relays.is_retired(relay_of_url(url)) for url in self._wanted or self._policy.configured):
            return "all configured relays are retired: set `relay` to one that `rmb-relay relays` lists"
        names = self._desired(self._twin)
        if names == self._twin.relays:
            return None
        differs = f"its record lists {', '.join(sorted(self._twin.relays))} instead of {', '.join(sorted(names))}"
        if self._may_write(self._twin):
            return self._write_error and f"{differs}; the update is retried: {self._write_error}"
        flags = " ".join(f"--relay {url}" for url in self._wanted)
        command = f"rmb-peer twin update --config FILE {flags}"
        return f"{differs}, and this gateway cannot change it: run `{command}` with the root key"

    # --- the choice ---------------------------------------------------------------------------------------------------

    def _directory_changed(self, facts: Sequence[Fact]) -> None:
        if not facts or any(isinstance(fact, Relay | Retirement) for fact in facts):
            self._read_directory()
        self._is_stale = True

    def _read_directory(self) -> None:
        self._relays = NetworkRelays(self._view.directory)
        self._trust.learn(self._relays.current)

    def _record_changed(self, twin: Twin) -> None:
        if self._twin is not None and twin.id == self._twin.id and twin.version >= self._twin.version:
            self._is_stale |= twin.relays != self._twin.relays
            self._twin = twin

    def _chosen(self, twin_id: int, count: int) -> list[str]:
        configured = self._policy.configured
        return choose_relays(self._relays, configured, twin_id, count) or list(configured)

    def _plan(self, twin: Twin) -> tuple[list[str], list[str]]:
        """Choose the wanted relays. Return the URLs to be connected to, and those of them that the record lists."""
        policy = self._policy
        relays = self._relays
        chosen = self._chosen(twin.id, policy.wanted_count)
        listed = listed_urls(relays, twin.relays, policy.configured) if policy.follows_record else []
        # A spare that is listed by now must not count as a reason to do without one.
        in_use = relays.present_urls([*chosen, *(url for url in listed if url != self._spare)])
        self._spare = None if policy.configured_only else choose_spare(relays, in_use, twin.id, self._failed_at_s)
        wanted = chosen if self._spare is None else [*chosen, self._spare]
        if wanted != self._wanted:
            self._wanted = wanted
            self._written = set()
        return relays.present_urls([*self._wanted, *listed]) or chosen, listed

    # --- the links ----------------------------------------------------------------------------------------------------

    async def _look(self, pool: RelayPool) -> None:
        now_s = time.monotonic()
        if self._linked_under != self._view.keys.signing and self._view.pending is None:
            self._linked_under = self._view.keys.signing
            self._void = {url for url in self._links if self._relays.find(relay_of_url(url)) is None}
            pool.reconnect()
        for status in pool.status():
            link = self._links[status.url]
            url = status.url
            self._is_stale |= link.note(status, now_s)
            if link.is_connected:
                self._failed_at_s.pop(url, None)
            elif now_s - link.changed_at_s >= UNREACHABLE_S > self._failed_at_s.get(url, 0) - link.changed_at_s:
                self._failed_at_s[url] = now_s
                self._is_stale = True
        if self._is_stale:
            self._is_stale = False
            await self._steer(pool, now_s)
            self._steered.set()
        for url, link in tuple(self._links.items()):
            if link.left_at_s is not None:
                is_retired = url in self._void or self._relays.is_retired(relay_of_url(url))
                if link.is_finished(now_s, is_retired=is_retired):
                    await self._drop(pool, url, "it is retired" if is_retired else "it is no longer needed")

    async def _steer(self, pool: RelayPool, now_s: float) -> None:
        assert self._twin is not None
        relays = self._relays
        (urls, listed) = self._plan(self._twin)
        names = set(map(relay_of_url, urls))
        moved = []
        for url, link in self._links.items():
            link.may_hold_messages |= url in listed
            if url not in urls and relays.present_name(relay_of_url(url)) in names:
                moved.append(url)
            if url not in urls:
                link.left_at_s = link.left_at_s or now_s
            elif link.left_at_s is not None:
                link.left_at_s = None
                link.changed_at_s = now_s
        for url in urls:
            if url not in self._links:
                event(_LOG, logging.INFO, "adding a relay of the network", relay=url)
                self._links[url] = _Link(now_s, may_hold_messages=url in listed)
                pool.add(url)
        for url, link in self._links.items():
            pool.set_leaving(url, link.left_at_s is not None)
            if (relay := relays.find(relay_of_url(url))) is not None:
                pool.set_names(url, relays.names_of(relay), relays.names_of_others(relay))
        for url in moved:
            await self._drop(pool, url, "it has moved")

    async def _drop(self, pool: RelayPool, url: str, reason: str) -> None:
        event(_LOG, logging.INFO, "dropping a relay", relay=url, reason=reason)
        del self._links[url]
        self._void.discard(url)
        await pool.remove(url)

    # --- the record ---------------------------------------------------------------------------------------------------

    def _may_write(self, twin: Twin) -> bool:
        role = self._policy.role
        has_duty = role == "gateway" or (role == "registers" and self._desired(twin) not in self._written)
        return has_duty and twin.account == self._identity.account

    def _desired(self, twin: Twin) -> frozenset[str]:
        if not self._links or COMMON not in self._view.loaded:
            return twin.relays
        connected = [url for url, link in self._links.items() if link.is_connected]
        return names_to_list(self._relays, twin.relays, self._wanted, connected)

    async def _keep_record(self) -> None:
        backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        wait_s = None
        while True:
            is_changed = await is_set_within(self._steered, wait_s)
            self._steered.clear()
            assert self._twin is not None
            try:
                if not is_changed and (twin := await self._registry.refresh(self._twin.id)) is not None:
                    self._record_changed(twin)
                await self._write(self._twin)
            except (RegistryUnavailable, RegistryRefused) as error:
                event(_LOG, logging.DEBUG, "cannot update the relays of our record", reason=error.detail)
                self._write_error = error.detail
                wait_s = backoff.next_s()
            else:
                backoff.reset()
                self._write_error = None
                wait_s = RECHECK_S if is_changed else None

    async def _write(self, twin: Twin) -> None:
        names = self._desired(twin)
        signing = self._view.keys.signing
        if may_be_lost := signing != self._written_under:  # by a forged removal, or at a thief's relay
            self._written.clear()
        if (names != twin.relays or may_be_lost) and self._may_write(twin):
            self._record_changed(await self._registry.put(self._identity.signer, names, self._identity.public_key))
            if names != twin.relays:
                event(_LOG, logging.INFO, "our record lists other relays now", relays=sorted(names))
        self._written.add(names)
        self._written_under = signing
