"""Cuts the extract for each partner into pages, and notices when it changes.

Sites are divided into `PARTS` by id. A cursor has a digest for each part that the partner has received, so only parts
that differ are sent, and a cursor is valid at every relay of the network, even after a restore.
"""

import asyncio
import hashlib
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

import orjson

from relay.directory.live import LiveDirectory
from relay.directory.store import PAGE
from relay.network.partners.extract import PAGE_BYTES_MAX, REVISION, SITES_PER_PAGE, head_entries
from relay.registry.responses import json_array
from relay.registry.store import RegistryStore
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import fact_of
from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner, PartnerRelay, Share
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.tasks import is_set_within

PARTS = 32

_RETRY_S = 1.0
_OTHER_FIELDS_BYTES = 4096


def _digest(values: Iterable[bytes]) -> str:
    return hashlib.blake2s(b"".join(values), digest_size=5).hexdigest()


def _json(entry: Entry) -> bytes:
    return orjson.dumps(entry.to_json())


class ExtractPages:
    """The extracts that one process serves. Any method but `run` may raise `RegistryUnavailable`.

    Attributes:
        registry: the own sites' records; set when the registry has opened.
        waiting: by partner and relay key, an event that is set when that partner's extract may have changed.
    """

    def __init__(self, live: LiveDirectory) -> None:
        self.waiting: dict[bytes, dict[bytes, asyncio.Event]] = {}
        self._directory = live.directory
        self._partners = live.directory.partners
        self.registry: RegistryStore
        self._digests: dict[bytes, list[str]] = {}
        self._position: tuple[str, int] | None = None
        live.listeners.append(self._note)

    def _note(self, entries: Sequence[Entry]) -> None:
        for fact in map(fact_of, entries):
            if isinstance(fact, Partner | Export):
                self._changed([fact.key if isinstance(fact, Partner) else fact.partner])
            elif not isinstance(fact, Guest | PartnerRelay | Share):
                self._changed(self._partners.known)

    def _changed(self, partners: Iterable[bytes]) -> None:
        for key in partners:
            self._digests.pop(key, None)
            for woken in self.waiting.get(key, {}).values():
                woken.set()

    async def run(self) -> None:
        """Follow the changes of records, from the first request on, until cancelled."""
        while True:
            changed = self.registry.next_change
            wait_s = _RETRY_S
            with suppress(RegistryUnavailable):  # the registry logs the outage
                await self._read_changes()
                wait_s = 0
            await is_set_within(changed, wait_s or None)

    async def _read_changes(self) -> None:
        while self._position is not None:
            feed, after = self._position
            changes = await self.registry.changes(after, PAGE)
            if changes.feed != feed:
                self._position = None
                self._changed(self._partners.known)
                return
            self._position = (feed, changes.next)
            ids = {twin_id for twin_id, _ in changes.numbers}
            self._changed([key for key, exports in self._partners.exports.items() if exports.keys() & ids])
            if not changes.more:
                return

    async def page(self, key: bytes, cursor: str) -> dict[str, Any]:
        """Return the page for a partner that follows `cursor`. Its own `cursor` is the same if nothing has changed."""
        digests = await self._digests_of(key)
        if (partner := self._partners.known.get(key)) is None:
            raise RegistryUnavailable("this network has replaced its signing key, and has not kept the partnership")
        head = list(map(_json, head_entries(self._directory, partner)))
        has = marks if len(marks := cursor.split(",")[1:]) == PARTS else [""] * PARTS
        entries = list(head)
        records = list[bytes]()
        room = PAGE_BYTES_MAX - _OTHER_FIELDS_BYTES - sum(map(len, head))
        for part in [at for at in range(PARTS) if has[at] != digests[at]]:
            sites = await self._sites(key, part)
            digest = _digest(value for site in sites for value in site)
            begun, _, count = has[part].partition(".")  # a part that did not fit on the last page
            sent = int(count) if begun == digest and count.isascii() and count.isdigit() else 0
            for entry, record in sites[sent:]:
                room -= len(entry) + len(record)
                if room < 0 or len(entries) - len(head) == SITES_PER_PAGE:
                    break
                entries.append(entry)
                records += [record] * bool(record)
                sent += 1
            has[part] = digest if sent >= len(sites) else f"{digest}.{sent}"
            if sent < len(sites):
                break
        fields = {"entries": json_array(entries), "twins": json_array(records), "revision": REVISION}
        return fields | {"cursor": ",".join([_digest(head), *has]), "more": has != digests}

    async def _digests_of(self, key: bytes) -> list[str]:
        if self._position is None:
            now = await self.registry.changes(None, 1)
            self._position = self._position or (now.feed, now.next)
        if not (digests := self._digests.get(key)):
            self._digests[key] = cached = list[str]()  # a change meanwhile drops this list
            digests = [_digest(one for site in await self._sites(key, part) for one in site) for part in range(PARTS)]
            cached[:] = digests
        return digests

    async def _sites(self, key: bytes, part: int) -> list[tuple[bytes, bytes]]:
        """Return the entry of each export in a part, with the site's record if it is shared now."""
        facts = self._partners.export_places[key].facts() if self._partners.is_active(key) else []
        places = sorted((one.twin_id, one.place) for one in facts if one.twin_id % PARTS == part)
        entries = [(one, self._directory.get(place)) for one, place in places]
        shared = [one for one, _ in places if self._partners.is_exported(one, key)]
        records = {orjson.loads(one)["id"]: one for one in await self.registry.records(shared)} if shared else {}
        return [(_json(entry), records.get(one, b"")) for one, entry in entries if entry is not None]
