"""What a relay process keeps of the directory in memory: the relays, who is excluded, and spare entries for Redis."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from relay.directory.alarm import note_loss
from relay.directory.identity import NetworkIdentity, keep_network, read_network
from relay.directory.reset import reset_directory
from relay.directory.store import EVERY_CHANNEL, KEY_REPLACED, PAGE, DirectoryStore, KeyReplaced, Position
from relay.directory.writer import DirectoryWriter
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import DIGEST_MODULUS, Entry, Place
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE, Relay, fact_of, wins
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.keys import NetworkKeys, OtherRecoveryKey
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE
from rmb_peer.protocol.directory.relay_entries import ENTRIES_MAX
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.concurrency.ticks import until_tick_s
from rmb_peer.runtime.logs import event, get_logger

LOOK_S = 0.5
"""Seconds between two checks for entries that other processes have stored. Each costs two Redis commands."""

RIVAL_KEY = (
    "the network key has endorsed a second recovery key, so someone else may hold it: run `rmb-relay replace-key`. "
    "If that was done, this relay has pinned the wrong recovery key: join with a new invitation and a new --data"
)

_LOST = "Redis had lost entries of the directory: they are stored again"
_LOG = get_logger("relay.network")


class _Spare:
    """The entries outside the channel `all`. At a single relay, nobody else could return all of them to Redis."""

    def __init__(self) -> None:
        self.entries: dict[Place, Entry] = {}
        self.after = self._sum = 0

    async def read(self, store: DirectoryStore) -> bool:
        """Read one page, and return whether there may be more."""
        numbered, self.after, more = await store.page(EVERY_CHANNEL, self.after)
        for _, entry in numbered:
            if entry.place.channel != COMMON and wins(entry, before := self.entries.get(entry.place)):
                self.entries[entry.place] = entry
                self._sum += entry.checksum - (before.checksum if before else 0)
        return more

    def matches(self, digests: dict[str, int]) -> bool:
        """Return whether a copy with these digests has the same entries."""
        return (sum(digests.values()) - digests.get(COMMON, 0) - self._sum) % DIGEST_MODULUS == 0


class LiveDirectory:
    """Follows the directory in Redis. It never goes back: if Redis loses entries, they are stored again.

    Attributes:
        network: replaced when its keys change.
        directory: the entries of the channel `all`, changed in place.
        later: while the directory is void, the entry that states a later signing key, and relays that it has signed.
        on_later: called when `later` has been set or changed.
        on_reset: called when `directory` has become that of a later key. `listeners` then get all its entries.
        listeners: called with the entries that were added to `directory`.
        on_stored: called when this process has added entries of any channel to Redis.
        store: the whole directory.
        writer: changes the directory, if this relay is the primary.
    """

    def __init__(
        self,
        redis: Store,
        network: NetworkIdentity,
        relay_key: bytes,
        *,
        restore_keys: Callable[[], Awaitable[None]],
        shared: Callable[[Callable[[], None]], DirectoryStore] | None,
    ) -> None:
        """Follow the directory in `redis` as the relay with the public key `relay_key`. Call `sync` first.

        `restore_keys` is called first if Redis has lost the network, and stores the relay's own keys again.
        `shared` opens the directory of a px member, given the function to call after each of its changes.
        """
        self.network = network
        self.relay_key = relay_key
        self.directory = Directory()
        self.later: list[Entry] | None = None
        self.on_later: list[Callable[[], None]] = []
        self.on_reset: list[Callable[[], None]] = []
        self.listeners: list[Callable[[Sequence[Entry]], None]] = []
        self.on_stored: list[Callable[[], None]] = []
        self.store = DirectoryStore(redis, self._stored) if shared is None else shared(self._stored)
        self.writer = DirectoryWriter(self.store, network, relay_key)
        self._redis = redis
        self._restore_keys = restore_keys
        self._after = 0
        self._spare = _Spare()
        self._compared: Position | None = None
        self._has_log = shared is not None
        self._is_foreign = False
        self._changed = asyncio.Event()
        self._syncing = asyncio.Lock()

    @property
    def is_primary(self) -> bool:
        """Whether this relay writes the directory."""
        return self.directory.is_primary(self.relay_key)

    def is_retired(self) -> bool:
        """Return whether this relay has been removed from the network."""
        return self.relay_key in self.directory.retired

    async def run(self) -> None:
        """Stay up to date until cancelled. While Redis is unavailable, keep the known state."""
        while True:
            await is_set_within(self._changed, until_tick_s(LOOK_S))
            self._changed.clear()
            with suppress(RegistryUnavailable):  # the registry logs the outage
                await self.look()

    async def look(self) -> None:
        """Like `sync`, and then read a page of the other channels, unless a px log can restore them."""
        await self.sync()
        async with self._syncing:
            if self._has_log or (position := await self.store.position()) == self._compared:
                return
            await self._check_network()
            if await self._spare.read(self.store):
                self._changed.set()
                return
            if not self._spare.matches(await self.store.digests()) and position == await self.store.position():
                await self._repair()
            self._compared = position

    async def sync(self) -> None:
        """Read the new entries of the channel `all`.

        Raises:
            RegistryUnavailable: Redis is unavailable.
        """
        async with self._syncing:
            while (digest := await self._digest()) != self.directory.digest(COMMON):
                await self._check_network()
                await self._read()
                if self.directory.digest(COMMON) != digest == await self._digest():
                    await self._repair()
                    return

    async def learn(self, entries: Sequence[Entry]) -> NetworkKeys:
        """Take note of the keys that unverified entries state, and return the keys with which to verify them.

        Raises:
            RegistryUnavailable: the directory is void, or Redis is unavailable.
        """
        stated = next((one for one in entries if one.place == KEYS_PLACE), None)
        keys = self.network.keys
        if stated is not None and stated != self.directory.get(KEYS_PLACE) and not self._has_log:
            keys = keys.after(self.later or ()).after([stated])
            try:
                keys.verify(stated)
                if keys.is_later_than(self.network.keys):
                    await self._note_later(keys, stated, entries)
            except InvalidSignature as error:  # after a replacement, the leak is no news
                if isinstance(error, OtherRecoveryKey) and not keys.generation and await self.store.note_rival():
                    event(_LOG, logging.ERROR, RIVAL_KEY)
        if self.later is not None or keys.is_later_than(self.network.keys):
            raise KeyReplaced(KEY_REPLACED)
        return keys

    async def _note_later(self, keys: NetworkKeys, stated: Entry, entries: Sequence[Entry]) -> None:
        part = Directory()
        relays = [one for one in entries if isinstance(fact_of(one), Relay)][:ENTRIES_MAX]
        for entry in (stated, *(self.later or ()), *relays):
            with suppress(InvalidSignature):
                keys.verify(entry)
                part.merge(entry)
        if (later := list(part.entries(COMMON))[:ENTRIES_MAX]) != self.later:
            await self.store.note_later(keys, later)
        async with self._syncing:
            await self._check_network()

    async def _check_network(self) -> None:
        """Store the network again if Redis has lost it, and never mix its entries with those of another."""
        if (stored := await read_network(self._redis)) is None:
            await self._restore_keys()
            stored = await keep_network(self._redis, self.network)
        was_foreign, self._is_foreign = self._is_foreign, stored.key != self.network.key
        if self._is_foreign:
            text = "Redis now holds another network than the one that this relay started with: restart the relay"
            if not was_foreign:
                event(_LOG, logging.ERROR, text, network=stored.name)
            raise RegistryUnavailable(text)
        if not self._has_log:
            await self._check_keys(stored)

    async def _check_keys(self, stored: NetworkIdentity) -> None:
        """Bring this process and Redis to the later of their keys."""
        own = self.network.keys
        if stored.keys.is_later_than(own):
            await self._reset(stored)
        elif own.generation and self.directory.get(KEYS_PLACE) and not await self.store.has_key(own):
            if await reset_directory(self._redis, self.network, known := self._known()):
                event(_LOG, logging.WARNING, _LOST, count=len(known))
                await note_loss(self._redis)
        elif own.recovery is None:
            self.network = self.writer.network = replace(self.network, known=stored.known)
        if (later := await self.store.later()) and later != self.later:
            self.later = later
            for listener in self.on_later:
                listener()
        elif self.later and not later:
            await self.store.note_later(own.after(self.later), self.later)

    async def _reset(self, stored: NetworkIdentity) -> None:
        entries, self._after = await self.store.catch_up(Directory(), COMMON)
        self.network = self.writer.network = stored
        self.later = None
        self._spare = _Spare()
        self._compared = None
        self.directory.clear()
        for entry in entries:
            self.directory.merge(entry)
        for dropper in self.on_reset:
            dropper()
        for listener in self.listeners:
            listener(entries)
        self._stored()
        event(_LOG, logging.WARNING, "this relay now follows a new signing key", generation=stored.keys.generation)

    def _known(self) -> list[Entry]:
        known = [*self.directory.entries(COMMON), *self._spare.entries.values()]
        return sorted(known, key=lambda entry: entry.place == PRIMARY_PLACE)  # last: no site can join without it

    async def _digest(self) -> int:
        return (await self.store.digests([COMMON]))[COMMON]

    async def _read(self) -> None:
        more = True
        while more:
            numbered, self._after, more = await self.store.page(COMMON, self._after)
            if added := [entry for _, entry in numbered if self.directory.merge(entry)]:
                for listener in self.listeners:
                    listener(added)

    async def _repair(self) -> None:
        """Exchange all entries with a Redis that went back, whose change numbers therefore repeat."""
        self._after = self._spare.after = lost = 0
        known = self._known()
        for start in range(0, len(known), PAGE):
            lost += len(await self.store.merge(known[start : start + PAGE]) or ())
        await self._read()
        while not self._has_log and await self._spare.read(self.store):
            pass
        if lost:
            event(_LOG, logging.WARNING, _LOST, count=lost)
            await note_loss(self._redis)

    def _stored(self) -> None:
        self._changed.set()
        for listener in self.on_stored:
            listener()
