"""Reads the channels of the history from Redis, and prepares the records for a write."""

import asyncio
from collections.abc import Collection, Sequence

from relay.directory.history.records import BY_COMMANDS, BY_PARTNERS, BY_RELAY, KEPT, Record, sign_record
from relay.directory.history.wording import DERIVED, describe_all, fact_at, named_places, relay_name
from relay.directory.store import DirectoryStore
from rmb_peer.protocol.directory.entry import Entry, Place, digest_of
from rmb_peer.protocol.directory.facts import Relay, fact_of
from rmb_peer.protocol.directory.state import Directory


class History:
    """A cache of the history's entries. Any method may raise `RegistryUnavailable`."""

    def __init__(self, store: DirectoryStore) -> None:
        self._store = store
        self._entries: dict[str, dict[Place, Entry]] = {channel: {} for channel in KEPT}
        self._after = dict.fromkeys(KEPT, 0)
        self._digests = dict.fromkeys(KEPT, 0)
        self._reading = asyncio.Lock()

    async def entries(self, channels: Collection[str] = KEPT) -> list[Entry]:
        """Return the entries that Redis has in some of the history's channels."""
        async with self._reading:
            for channel, digest in (await self._store.digests(list(channels))).items():
                if digest != self._digests[channel]:
                    await self._read(channel, self._entries[channel], self._after[channel])
                if digest != self._digests[channel]:  # Redis may have gone back, or have a new signing key
                    await self._read(channel, {}, 0)
            return [entry for channel in channels for entry in self._entries[channel].values()]

    async def _read(self, channel: str, held: dict[Place, Entry], after: int) -> None:
        more = True
        while more:
            numbered, after, more = await self._store.page(channel, after)
            held.update((entry.place, entry) for _, entry in numbered)
        self._entries[channel], self._after[channel], self._digests[channel] = held, after, digest_of(held.values())

    async def records_for(self, entries: Sequence[Entry], blank: Record, relay_key: bytes, seed: bytes) -> list[Entry]:
        """Return the entries that record a write. `blank` lacks the lines, and may lack the relay's name."""
        facts = [fact for entry in entries if (fact := fact_of(entry))]
        places = {place for fact in facts for place in (fact.place, *named_places(fact))}
        names = Directory(await self._store.get({*places, Relay(relay_key, "").place}))
        changes = [(fact, fact_at(names, fact.place)) for fact in facts]
        for entry in entries:
            names.merge(entry)
        lines = [line for line in describe_all(changes, names, seed) if line]
        record = blank._replace(relay=blank.relay or relay_name(names, relay_key) or "", lines=lines)
        is_derived = all(isinstance(fact, DERIVED) for fact in facts)
        channel = BY_COMMANDS if record.user else BY_PARTNERS if is_derived else BY_RELAY
        return sign_record(record, channel, await self.entries([channel]), entries[-1].version, seed)
