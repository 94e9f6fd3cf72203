"""Asks relays, without credentials, whether the network has a new signing key (spec directory 8)."""

import asyncio
import random
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.directory.keys import OtherRecoveryKey
from rmb_peer.protocol.directory.relay_entries import ENTRIES_MAX, RelayEntries, about_relays
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.network.copy import DirectoryCopy
from rmb_peer.registry.network.relay_entries import fetch_relay_entries, return_entry
from rmb_peer.registry.urls import http_of_relay
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.network.relay_trust import RelayTrust

AGAIN_S = 5.0
"""Minimum seconds between two searches, and between questions that one relay's entries cause."""

SEARCH_S_MAX = 300.0
METERED_SEARCH_S_MAX = 3600.0
"""Maximum seconds between two searches at the addresses that the directory no longer lists."""


class KeyChanges:
    """Finds a new signing key, also if forged entries have led the site away from its relays."""

    def __init__(self, configured: Sequence[str], copy: DirectoryCopy, trust: RelayTrust, *, metered: bool) -> None:
        self._configured = configured
        self._copy = copy
        self._view = copy.view
        self._trust = trust
        self._pauses = Backoff(AGAIN_S, (METERED_SEARCH_S_MAX if metered else SEARCH_S_MAX) - AGAIN_S, random.random)
        self._asking = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._again_at_s: dict[str, float] = {}
        self._doubted: set[str] = set()
        self._is_due = asyncio.Event()
        self._searched_under: bytes | None = None

    async def ask(self, url: str) -> RelayEntries:
        """Add what a relay states about itself and the keys. One with a former key is given the present one.

        Raises:
            RegistryUnavailable: no relay with the present or a later signing key responds there.
        """
        view = self._view
        with self._trust.applied():
            try:
                told = await fetch_relay_entries(url, view.keys)
            except RegistryUnavailable as error:
                view.has_other_recovery_key |= isinstance(error.__context__, OtherRecoveryKey)
                if view.keys.generation and isinstance(error.__context__, InvalidSignature):
                    await return_entry(url, *about_relays(view.signed)[:ENTRIES_MAX])
                raise
        if view.keys.after(told.entries) != told.keys:
            raise RegistryUnavailable("the network's keys have just changed: try again")
        self._doubted.discard(url)
        is_new = view.pending is not None or told.keys.signing != view.keys.signing
        # A relay of another address may be a removed one, of whose removal this site has not heard.
        if is_new or has_name(told.relay, relay_of_url(url)):
            await self._copy.add(told.entries)
        return told

    async def ask_rarely(self, url: str) -> None:
        """Like `ask`, but ignore a failure, and do nothing if the last call for this relay was in vain just now."""
        async with self._asking[url]:
            if time.monotonic() >= self._again_at_s.get(url, 0.0):
                before = self._view.keys
                with suppress(RegistryUnavailable):
                    await self.ask(url)
                if self._view.keys == before:
                    self._again_at_s[url] = time.monotonic() + AGAIN_S

    async def prove(self, url: str) -> None:
        """Raise `RegistryUnavailable` if a stolen TLS key would pass at an address: its thief could omit entries."""
        listed = (await self.ask(url)).relay.tls_pin
        if listed and (pins := self._trust.pins_of(relay_of_url(url))) and listed not in pins:
            raise RegistryUnavailable(f"the relay at {url} has the TLS key {listed} now: change relay-pin")

    def doubt(self, url: str) -> None:
        """Include a relay in the searches until it responds, because it may have stopped for a replacement."""
        if url not in self._doubted:
            self._doubted.add(url)
            self.wake()

    def wake(self) -> None:
        """Search soon, because the relays have changed."""
        self._is_due.set()

    async def find_relays(self) -> None:
        """Look for further relays, because none responds. Only the first call under a signing key searches."""
        await self._copy.read_from_gateway()
        if self._searched_under != self._view.keys.signing:
            self._searched_under = self._view.keys.signing
            await self._search(self._unlisted())

    async def run(self) -> None:
        """Search with growing pauses, until cancelled."""
        while True:
            await asyncio.sleep(AGAIN_S)
            self._is_due.clear()
            self._doubted &= {*self._configured, *(one.url for one in self._view.directory.relays.values())}
            await self._search(self._unlisted() | self._doubted)
            if await is_set_within(self._is_due, self._pauses.next_s()):
                self._pauses.reset()

    def _unlisted(self) -> set[str]:
        known = {*self._configured, *(() if self._view.configured_only else self._copy.addresses)}
        listed = {http_of_relay(one.url) for one in self._view.directory.relays.values()}
        return {url for url in known if http_of_relay(url) not in listed}

    async def _search(self, urls: set[str]) -> None:
        async def ask(url: str) -> None:
            with suppress(RegistryUnavailable):
                await self.ask(url)

        if self._view.keys.recovery is not None:
            await asyncio.gather(*map(ask, urls))


def has_name(relay: Relay, name: str) -> bool:
    """Return whether a relay has or had the address `HOST[:PORT]`."""
    return any(one.removesuffix(":443") == name for one in (relay.name, *relay.aliases))
