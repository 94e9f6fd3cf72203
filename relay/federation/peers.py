"""A cache of other relays' public keys, fetched on demand and refetched when they appear to have changed.

An incoming federation POST names its sending relay, whose key is then fetched from that host. Untrusted clients could
thus make this relay send requests to any host. Fetches are therefore limited: one at a time per relay, a backoff after
a failure, a rate per client address, and a global rate. A cached key needs no fetch, so these limits cannot lock out a
known relay. `outbound/well_known.py` does the fetching.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from relay.limits.address_rates import AddressRates
from rmb_peer.protocol.errors import PeerError
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.lru import Lru

FRESH_S = 600.0
"""Age after which another relay's cached public key is refetched in the background.

It is refetched earlier if a signature from that relay fails to verify.
"""

STALE_S = 24 * 3600.0
"""Age in seconds after which another relay's cached public key must be fetched again before use.

It is long enough to cover an outage of that relay.
"""

REFETCH_S = 10.0
"""Minimum age of another relay's cached public key before a signature that fails to verify triggers a refetch.

This limits the requests that an attacker can cause with bad signatures.
"""

FAILED_S = 10.0
"""Seconds before a failed fetch of another relay's public key is retried: about the duration of a restart."""

KEYS_MAX = 5000
"""Maximum number of other relays' public keys that are cached, 0.2 KiB each.

The existing network has tens of relays.
"""

FAILURES_MAX = 5000
"""Maximum number of relays for which a failed fetch of their public key is remembered, with LRU eviction."""

ASKING_MAX = 16
"""Maximum number of HTTP requests for other relays' public keys that run at the same time."""

NEW_PER_MINUTE = 10.0
"""Maximum fetches of other relays' public keys that one client IP address may trigger per minute.

A host runs only one or a few relays.
"""

ALL_PER_MINUTE = 120.0
"""Maximum fetches of other relays' public keys per minute, in total: a negligible load for any web server."""

ADDRESSES_MAX = 10_000
"""Maximum number of client addresses tracked by the per-address rate limit on fetching other relays' public keys."""


class KeyUnknown(PeerError):
    """A relay's public key is unavailable. The message is safe to show to an untrusted client.

    Attributes:
        final: the failure is permanent: the relay publishes no key, or the address policy forbids it.
        after_s: the retry delay.
    """

    code = 401

    def __init__(self, text: str, *, final: bool, after_s: float = FAILED_S) -> None:
        super().__init__(text)
        self.final = final
        self.after_s = after_s


@dataclass(frozen=True, slots=True)
class _Known:
    key: bytes
    at: float


@dataclass(frozen=True, slots=True)
class _Failed:
    error: KeyUnknown
    at: float


class RelayKeyStore(Protocol):
    """The interface of a persistent cache for other relays' public keys."""

    async def read(self, name: str) -> bytes | None:
        """Return the public key cached for relay `name` within the last day, or `None`."""
        ...

    async def keep(self, name: str, key: bytes) -> None:
        """Cache the public key of relay `name`. An empty `key` invalidates the entry."""
        ...


class RelayKeys:
    """A cache of other relays' public keys, by relay name, with rate-limited fetching."""

    def __init__(
        self,
        fetch: Callable[[str], Awaitable[bytes]],
        clock: Callable[[], float],
        *,
        kept: RelayKeyStore | None = None,
        keys_max: int = KEYS_MAX,
        failures_max: int = FAILURES_MAX,
        asking_max: int = ASKING_MAX,
        new_per_minute: float = NEW_PER_MINUTE,
        all_per_minute: float = ALL_PER_MINUTE,
    ) -> None:
        """Create an empty cache of other relays' public keys.

        Args:
            fetch: fetches a relay's key within time and size limits; raises `KeyUnknown`.
            clock: returns monotonic seconds.
            kept: the persistent cache, so that after a restart untrusted clients cannot lock out known relays by
                exhausting the rate limits.
            keys_max, failures_max: how many keys, and how many failed fetches, are remembered.
            asking_max: the maximum number of concurrent fetches.
            new_per_minute, all_per_minute: the rate limits of fetches, per client address and in total.
        """
        self._fetch = fetch
        self._clock = clock
        self._kept = kept
        self._known: Lru[str, _Known] = Lru(keys_max)
        self._failed: Lru[str, _Failed] = Lru(failures_max)
        self._fetches: dict[str, asyncio.Task[bytes | KeyUnknown]] = {}
        self._fetches_max = asking_max
        self._per_address = AddressRates(new_per_minute, ADDRESSES_MAX)
        self._global_rate = AddressRates(all_per_minute, 1)

    def __len__(self) -> int:
        """Return the number of cached keys."""
        return len(self._known)

    async def key(self, name: str, asker: str) -> bytes:
        """Return a relay's public key, from the cache if possible.

        Args:
            name: the relay's normalised name.
            asker: the IP address of the client that needs the key; a fetch counts against its rate limit.

        Raises:
            KeyUnknown: the key cannot be fetched.
        """
        known = self._known.get(name) or await self._load_persisted(name)
        age_s = 0.0 if known is None else self._clock() - known.at
        if known is None or age_s >= STALE_S:
            return await self._await_fetch(name, asker)
        if age_s >= FRESH_S:
            with suppress(KeyUnknown):  # a later call retries
                self._fetch_task(name, asker)
        return known.key

    async def newer_key(self, name: str, than: bytes, asker: str) -> bytes | None:
        """Return a relay's new key after a signature failed with the old one, or `None` if the key is unchanged.

        Args:
            name: the relay's normalised name.
            than: the key with which verification failed.
            asker: the IP address of the client that needs the key; a fetch counts against its rate limit.

        Raises:
            KeyUnknown: a refetch was needed and failed.
        """
        known = self._known.get(name)
        if known is not None and known.key != than:
            return known.key
        if known is not None and self._clock() - known.at < REFETCH_S:
            return None
        key = await self._await_fetch(name, asker)
        return None if key == than else key

    async def close(self) -> None:
        """Cancel the running HTTP requests for other relays' public keys."""
        await end_tasks(list(self._fetches.values()))

    async def _load_persisted(self, name: str) -> _Known | None:
        """Load the public key of relay `name` from the persistent cache into memory; return `None` if there is none.

        The key is marked as old enough to be fetched again in the background.
        """
        if self._kept is None or self._failed.get(name) is not None:
            return None
        key = await self._kept.read(name)
        if key is None:
            return None
        known = self._known.get(name) or _Known(key, self._clock() - FRESH_S)
        self._known.put(name, known)
        return known

    async def _await_fetch(self, name: str, client_address: str) -> bytes:
        found = await asyncio.shield(self._fetch_task(name, client_address))  # shared with other callers
        if isinstance(found, KeyUnknown):
            raise KeyUnknown(str(found), final=found.final, after_s=found.after_s)
        return found

    def _fetch_task(self, name: str, client_address: str) -> "asyncio.Task[bytes | KeyUnknown]":
        """Return the running task that fetches the public key of relay `name`, starting it if there is none.

        A new fetch counts against the rate limit of `client_address`. Raise `KeyUnknown` if a fetch for that
        relay failed too recently to retry.
        """
        now = self._clock()
        failed = self._failed.get(name)
        if failed is not None and now - failed.at < FAILED_S:
            raise KeyUnknown(str(failed.error), final=failed.error.final, after_s=failed.at + FAILED_S - now)
        return self._fetches.get(name) or self._start(name, client_address, now)

    def _start(self, name: str, client_address: str, now: float) -> "asyncio.Task[bytes | KeyUnknown]":
        if wait_s := self._per_address.take(client_address, now):
            raise KeyUnknown("too many relays with unknown keys from your address", final=False, after_s=wait_s)
        if wait_s := self._global_rate.take("", now):
            raise KeyUnknown("too many relays with unknown keys", final=False, after_s=wait_s)
        if len(self._fetches) >= self._fetches_max:
            raise KeyUnknown("too many relays with unknown keys", final=False, after_s=1.0)
        task = self._fetches[name] = asyncio.create_task(self._fetch_key(name))
        task.add_done_callback(lambda _: self._fetches.pop(name, None))
        return task

    async def _fetch_key(self, name: str) -> bytes | KeyUnknown:
        try:
            key = await self._fetch(name)
        except KeyUnknown as error:
            self._failed.put(name, _Failed(error, self._clock()))
            if error.final:
                self._known.drop(name)
                if self._kept is not None:
                    await self._kept.keep(name, b"")
            return error
        self._failed.drop(name)
        self._known.put(name, _Known(key, self._clock()))
        if self._kept is not None:
            await self._kept.keep(name, key)
        return key
