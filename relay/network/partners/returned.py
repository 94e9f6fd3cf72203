"""Returns to a partner's relay what it may hear from nobody else: the entry of a copy of it, or a later key."""

import math
import time
from contextlib import suppress
from typing import Any

import orjson

from relay.directory.live import LiveDirectory
from relay.network.partners.extract import read_entries
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE
from rmb_peer.protocol.directory.partner_facts import PartnerRelay
from rmb_peer.protocol.errors import BadRequest, InvalidSignature

RENEW_EVERY_S = 600.0
"""Minimum seconds between two entries that one partner can make this relay sign."""


async def newer_entry(
    redis: Any, partner: NetworkKeys, relay: PartnerRelay, request: dict[str, Any]
) -> dict[str, Any] | None:
    """Keep the latest entries that a relay has sent about itself and its keys. Return its own if `request` is behind.

    The entries in `request` must have been verified.
    """
    entries = {one.place: one for one in read_entries(request)}
    if partner.generation and (stated := entries.get(KEYS_PLACE)):
        await _keep(redis, partner, KEYS_PLACE.key, stated)
    own = entries.get(Relay(relay.key, "").place)
    return newer.to_json() if own and (newer := await _keep(redis, partner, relay.key.hex(), own)) else None


def is_behind(relay: PartnerRelay, request: dict[str, Any]) -> bool:
    """Return whether a relay is known by a later entry than the one that it sends about itself."""
    place = Relay(relay.key, "").place
    return any(entry.place == place and entry.version < relay.stated for entry in read_entries(request))


async def present_keys(redis: Any, partner: NetworkKeys) -> list[Entry]:
    """Return the entry that states a partner's keys, if it has replaced its signing key."""
    return [held] if partner.generation and (held := await _held(redis, partner, KEYS_PLACE.key)) else []


async def _held(redis: Any, partner: NetworkKeys, name: str) -> Entry | None:
    stored = await answer_of(redis.hget(keys.PARTNER_RELAY_ENTRIES, f"{partner.network.hex()}:{name}"))
    with suppress(ValueError, BadRequest):
        return Entry.from_json(orjson.loads(stored or b""))
    return None


async def _keep(redis: Any, partner: NetworkKeys, name: str, sent: Entry) -> Entry | None:
    """Store an entry, or return the stored one if that is later and not void."""
    if (held := await _held(redis, partner, name)) == sent:
        return None
    if held is not None and held.replaces(sent):
        with suppress(InvalidSignature):
            partner.verify(held)
            return held
    field = f"{partner.network.hex()}:{name}"
    await answer_of(redis.hset(keys.PARTNER_RELAY_ENTRIES, field, orjson.dumps(sent.to_json())))
    return None


async def take_returned(live: LiveDirectory, page: dict[str, Any]) -> None:
    """Merge this relay's entry, if a page of an extract returns it, or raise `BadRequest` or `InvalidSignature`."""
    if (sent := page.get("newer_entry")) and (entry := Entry.from_json(sent)).place == Relay(live.relay_key, "").place:
        live.network.keys.verify(entry)
        await live.store.receive([entry])


class EntryRenewal:
    """Signs the primary's entry again for a partner that has followed a later one, and has lost that entry."""

    def __init__(self, live: LiveDirectory) -> None:
        self._live = live
        self._allowed_at_s = -math.inf

    async def take(self, page: dict[str, Any]) -> None:
        """Act on `is_behind` in a page. The partner cannot prove it, so only the entry's version changes."""
        if page.get("is_behind") is True and self._live.is_primary and time.monotonic() >= self._allowed_at_s:
            self._allowed_at_s = time.monotonic() + RENEW_EVERY_S
            await self._live.writer.change(self._own_fact)
            await self._live.sync()

    async def _own_fact(self) -> list[Relay]:
        await self._live.sync()
        own = self._live.directory.relays.get(self._live.relay_key)
        return [] if own is None else [own]
