"""Lookup of durable messages by site and idempotency key, for `where`."""

import asyncio
from collections.abc import Sequence

from rmb_peer.durable.backlog import Call
from rmb_peer.durable.generations import Generations, SiteKey, journal_hash, without_suffix
from rmb_peer.durable.key_search import messages_with_key
from rmb_peer.inspection.retries import waiting_retries
from rmb_peer.inspection.store_reader import Letter, StoreReader
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.codec import json_fields


def uids_with_key(store: StoreReader, sites: Sequence[str], key: str) -> list[str]:
    """Return the uids of the messages with this key to or from `sites`: unfinished ones first, then the newest.

    `sites` has each site's name and its twin id in decimal, as far as they are known. The messages of the key's
    current generation precede those without a generation.
    """

    async def call(*words: object) -> object:
        return store.call(*words)

    site_keys = [SiteKey((site,), key.encode()) for site in sites]
    generations = asyncio.run(Generations.read(call, site_keys))
    used_keys = [*sorted({generations.current(one).decode() for one in site_keys} - {key}), key]
    return list(dict.fromkeys(uid for one in used_keys for uid in _uids(store, call, sites, one)))


def _uids(store: StoreReader, call: Call, sites: Sequence[str], key: str) -> list[str]:
    sent = [one.uid for one in asyncio.run(messages_with_key(call, sites, key.encode()))]
    received = [one.uid for one in waiting_retries(store) if _is_of(one.key, key) and one.source in sites]
    events = store.journal([journal_hash(key.encode())])
    noted = [one.uid for one in events if str(one.fields.get("twin") or one.fields.get("source")) in sites]
    letters = [one for one in store.letters() if one.uid and _matches(one, sites, key)]
    letters.sort(key=lambda one: one.at_s, reverse=True)
    return [*reversed(sent), *received, *noted, *(one.uid for one in letters)]


def _matches(letter: Letter, sites: Sequence[str], key: str) -> bool:
    try:
        fields = json_fields.object_of(letter.raw)
    except BadRequest:
        return False
    others = fields["dst"] if isinstance(fields.get("dst"), list) else [fields.get("dst"), fields.get("src")]
    has_key = _is_of(fields.get("key"), key) or _is_of(fields.get("former_key"), key)
    return has_key and any(str(site) in sites for site in others)


def _is_of(found: object, key: str) -> bool:
    """Return whether a message's key is `key`, with or without the suffix of a generation."""
    return isinstance(found, str) and key in (found, without_suffix(found))
