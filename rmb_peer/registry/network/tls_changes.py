"""Follows a relay to another TLS key, or to a CA, after its certificate was rejected."""

import asyncio
import logging
import time
from collections import defaultdict
from contextlib import suppress

from rmb_peer.protocol.names import relay_of_url
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.http import JsonClient
from rmb_peer.registry.network.copy import DirectoryCopy
from rmb_peer.registry.network.key_changes import KeyChanges, has_name
from rmb_peer.registry.network.relay_entries import FETCH_S_MAX, return_entry
from rmb_peer.registry.network.relays import NetworkHosts
from rmb_peer.registry.urls import WELL_KNOWN_PATH, http_of_relay
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.relay_trust import RelayTrust

AGAIN_S = 5.0
"""Seconds for which an address is not asked again, if asking has changed nothing."""

_LOG = get_logger("registry")


class TlsChanges:
    """The `RelayTrust.recheck` of a site in a named network."""

    def __init__(self, hosts: NetworkHosts, copy: DirectoryCopy, trust: RelayTrust, keys: KeyChanges) -> None:
        self._hosts = hosts
        self._copy = copy
        self._trust = trust
        self._keys = keys
        self._asking = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._again_at_s: dict[str, float] = {}

    async def recheck(self, name: str) -> None:
        """Update the directory and the trust for the server `HOST[:PORT]`, if it is a relay that has changed."""
        url = next((one.url for one in self._hosts.addresses if relay_of_url(one.url) == name), None)
        if url is None:
            return
        before = self._trust.pins_of(name)
        async with self._asking[name]:
            if self._trust.pins_of(name) != before or time.monotonic() < self._again_at_s.get(name, 0.0):
                return
            await self._merge_entries(url, name)
            is_unpinned = any(
                has_name(one, name) and not one.tls_pin for one in self._copy.view.directory.relays.values()
            )
            if is_unpinned and self._trust.pins_of(name) and await self._is_certified(url):
                await self._copy.end_pins(name)
            if (pins := self._trust.pins_of(name)) == before:
                self._again_at_s[name] = time.monotonic() + AGAIN_S
            else:
                event(_LOG, logging.INFO, "a relay has changed its TLS", relay=url, accepted_by=" ".join(pins) or "CA")

    async def _merge_entries(self, url: str, name: str) -> None:
        await self._copy.prepare()
        await self._copy.read_from_gateway()  # so that an entry which the gateway has seen replaced cannot win
        with suppress(RegistryUnavailable), self._trust.applied():  # the caller reports the rejected certificate
            told = await self._keys.ask(url)
            held = self._copy.view.signed.get(told.relay.place)
            if has_name(told.relay, name) and held and held.replaces(told.entries[0]):
                await return_entry(url, held)

    async def _is_certified(self, url: str) -> bool:
        """Return whether a trusted CA vouches for the server. If none does, only the pin can ever connect to it."""
        with self._trust.without_pins().applied():
            client = JsonClient(http_of_relay(url), total_s=FETCH_S_MAX, terse=True)
        try:
            await client.request("HEAD", WELL_KNOWN_PATH)
        except RegistryUnavailable:
            return False
        finally:
            await client.close()
        return True
