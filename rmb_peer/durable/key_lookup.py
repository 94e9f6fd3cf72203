"""Lookup of durable messages by their idempotency key, for `where` and the status page."""

import asyncio
from collections.abc import Collection, Sequence
from itertools import chain

from rmb_peer.durable import keys
from rmb_peer.durable.backlog import Call
from rmb_peer.durable.ending.key_search import messages_with_key
from rmb_peer.durable.generations import Generations, SiteKey, journal_hash, without_suffix
from rmb_peer.durable.lanes import site_of
from rmb_peer.inspection.retries import waiting_retries
from rmb_peer.inspection.store_reader import Letter, StoreReader
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.codec import json_fields

RECEIVERS_MAX = 1000
"""Number of the latest receivers whose delivered messages a search without sites reads."""


def uids_with_key(store: StoreReader, sites: Sequence[str] | None, key: str) -> list[str]:
    """Return the uids of the messages with this key to or from `sites`: unfinished ones first, then the newest.

    `sites` has each site's name and its twin id in decimal, as far as they are known. `None` stands for all sites.
    The messages of the key's current generation precede those without a generation.
    """

    async def call(*words: object) -> object:
        return store.call(*words)

    def is_wanted(site: object) -> bool:
        return sites is None or str(site) in sites

    sent = asyncio.run(_unfinished(call, _destinations(store) if sites is None else sites, key.encode()))
    received = [one.uid for one in waiting_retries(store) if _is_of(one.key, key) and is_wanted(one.source)]
    events = store.journal([journal_hash(one) for one in {key.encode(), *sent}])
    noted = [one.uid for one in events if is_wanted(one.fields.get("twin") or one.fields.get("source"))]
    letters = [one for one in store.letters() if one.uid and any(map(is_wanted, _sites_with_key(one, key)))]
    letters.sort(key=lambda one: one.at_s, reverse=True)
    return list(dict.fromkeys(chain(*sent.values(), received, noted, (one.uid for one in letters))))


def _destinations(store: StoreReader) -> set[str]:
    """Return the sites for which messages wait, or to which they were delivered lately."""
    queues = store.call("SMEMBERS", keys.DESTINATIONS)
    receivers = store.call("ZRANGE", keys.RECEIVERS, -RECEIVERS_MAX, -1)
    return {site_of(name.decode()) for name in (*queues, *receivers)}


async def _unfinished(call: Call, sites: Collection[str], key: bytes) -> dict[bytes, list[str]]:
    """Return the uids of the sent messages without an outcome, the newest first, by the key that they carry."""
    site_keys = [SiteKey((site,), key) for site in sites]
    generations = await Generations.read(call, site_keys)
    carried = [*sorted(set(map(generations.current, site_keys)) - {key}), key]
    return {one: [message.uid for message in reversed(await messages_with_key(call, sites, one))] for one in carried}


def _sites_with_key(letter: Letter, key: str) -> list[object]:
    """Return the destinations or the source of a dead letter, if it has this key."""
    try:
        fields = json_fields.object_of(letter.raw)
    except BadRequest:
        return []
    if not _is_of(fields.get("key"), key) and not _is_of(fields.get("former_key"), key):
        return []
    return fields["dst"] if isinstance(fields.get("dst"), list) else [fields.get("dst"), fields.get("src")]


def _is_of(found: object, key: str) -> bool:
    """Return whether a message's key is `key`, with or without the suffix of a generation."""
    return isinstance(found, str) and key in (found, without_suffix(found))
