"""A read-through cache in front of any registry.

The hot path calls `peek`, which never blocks. Concurrent misses for one twin share one query, and a slow query delays
only messages for that twin (spec rmb 7.4, 10.10). During a registry outage, stale records are served for a limited
time. A record that the registry has contradicted is dropped instead.
"""

import asyncio
import logging
import math
import time
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Final

from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable, TwinChanged
from rmb_peer.registry.exclusions import Exclusion, Exclusions
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru

if TYPE_CHECKING:
    from rmb_peer.protocol.twin_record import SignedTwin
    from rmb_peer.registry.known_twins import KnownTwins
    from rmb_peer.registry.name_pins import NamePins
    from rmb_peer.registry.network_view import NetworkView
    from rmb_peer.registry.persistent_cache import (
        PersistentTwinCache,  # imports redis, which only gateways need
    )

FRESH_S = 300.0
"""TTL of a cached record: 5 minutes, as in the Rust gateway (spec rmb 7.4)."""

OWN_FRESH_S = 6 * 3600.0
"""TTL of a site's own record in a named network, whose feed reports both changes and gaps."""

ABSENT_S = 10.0
"""TTL of a cached "no such twin" result. Short, because the twin may be about to register."""

FAILURE_S = 1.0
"""Backoff per twin after a failed query, so that a dead registry is not queried once per message."""

REFRESH_S = 10.0
"""Minimum seconds between registry queries for one twin that bypass the cache.

A failed signature check triggers such a query, so without a limit bad signatures could flood the registry.
"""

HURRY_S = 2.0
"""Seconds to wait for the registry to refresh an expired twin record. After that, the expired record is used.

This is several times a normal response time, and far less than `lookup_queue.LOOKUP_S_MAX`. A record that is older
than `STALE_S` needs evidence of an outage instead: a failed query, or the registry's own report.
"""

STALE_S = 24 * 3600.0
"""Maximum age in seconds of a cached twin record that is still used during a registry outage.

A day is enough for an operator to notice the outage. If a twin changes its key meanwhile, its signatures fail
verification.
"""

ENTRIES_MAX = 10_000
"""Maximum number of cached records (about 5 MB).

Negative results, failures and refresh times have separate tables of this size, so that a flood of unknown ids cannot
evict known twins.
"""

LOOKUPS_MAX = 1_000
"""Maximum number of twins that are looked up in the registry at once.

Further lookups fail with `RegistryUnavailable`.
"""

WARNING_PAUSE_S = 60.0
"""Minimum seconds between log warnings that the registry is unavailable.

If queries fail for only some twins, each failure could otherwise look like a new outage.
"""

EXCLUSIONS_S_MAX = 5.0
"""Seconds for which a starting program waits for the registry's exclusions, before it uses the stored ones alone."""

_LOG = get_logger("registry")


def stale_s_of(registry: Registry) -> float:
    """Return the age up to which a registry's records are used during an outage: its own limit, or `STALE_S`."""
    return getattr(registry, "stale_s", STALE_S)


class NotCached(Enum):
    """The type of the `NOT_CACHED` sentinel, so that type checkers can distinguish it from `None`."""

    NOT_CACHED = "not cached"


NOT_CACHED: Final = NotCached.NOT_CACHED
"""The sentinel that `peek` returns on a cache miss."""


class _TooManyLookups(RegistryUnavailable):
    """The limit of concurrent registry queries is reached."""


@dataclass(slots=True)
class _Known:
    twin: Twin
    confirmed_at: float
    """When the registry last returned this record, by the monotonic clock."""
    fresh_until: float


@dataclass(frozen=True, slots=True)
class _Failed:
    detail: str
    until: float
    kind: type[RegistryUnavailable] = RegistryUnavailable


class CachedRegistry(Registry):
    """A read-through cache that wraps another registry, and closes it on `close`.

    Attributes:
        listeners: called with each record that the registry reports as changed, cached or not.
        record_listeners: called with each record that enters the cache.
        exclusions: the deleted and suspended twins; see `load_exclusions` and `follow`.
    """

    def __init__(
        self,
        inner: Registry,
        *,
        clock: Callable[[], float] = time.monotonic,
        fresh_s: float = FRESH_S,
        absent_s: float = ABSENT_S,
        failure_s: float = FAILURE_S,
        refresh_s: float = REFRESH_S,
        hurry_s: float = HURRY_S,
        stale_s: float | None = None,
        entries_max: int = ENTRIES_MAX,
        lookups_max: int = LOOKUPS_MAX,
        kept: "PersistentTwinCache | None" = None,
    ) -> None:
        """Wrap `inner` in a cache. The module's constants of the same names describe the times and limits.

        `kept` is a cache in Redis that survives restarts. During a registry outage, it supplies the twins that this
        process has not looked up yet.
        """
        self.listeners: list[Callable[[Twin], None]] = []
        self.record_listeners: list[Callable[[Twin], None]] = []
        self.exclusions = Exclusions()
        self.exclusions.listeners.append(lambda twin_id: self.expire([twin_id]))
        self._inner = inner
        self._clock = clock
        self._fresh_s = fresh_s
        self._absent_s = absent_s
        self._failure_s = failure_s
        self._refresh_s = refresh_s
        self._hurry_s = hurry_s
        self._stale_s = stale_s_of(inner) if stale_s is None else stale_s
        self._lookups_max = lookups_max
        self._kept = kept
        self._known: Lru[int, _Known] = Lru(entries_max)
        self._absent_until: Lru[int, float] = Lru(entries_max)
        self._failed: Lru[int, _Failed] = Lru(entries_max)
        self._refreshed_at: Lru[int, float] = Lru(entries_max)
        self._lookups: dict[int, asyncio.Task[Twin | _Failed | None]] = {}
        self._overtaken: dict[int, Twin] = {}
        self._expiry_generation = 0
        self._outage = False
        self._warn_at = -math.inf
        self._closed = False
        self.on_contradiction(self._forget)
        if hasattr(inner, "compare_with_cache"):
            inner.compare_with_cache(self._age_s)
        if (view := self.network()) is not None:
            view.void_listeners.append(lambda twins, names: self._drop(twins))

    def __len__(self) -> int:
        """Return the number of cached records."""
        return len(self._known)

    def peek(self, twin_id: int) -> Twin | NotCached | None:
        """Return the cached twin, `None` if it is known not to exist, or `NOT_CACHED`. Never blocks."""
        known = self._known.get(twin_id)
        if known is not None:
            return known.twin if self._clock() < known.fresh_until else NOT_CACHED
        absent_until = self._absent_until.get(twin_id)
        if absent_until is not None and self._clock() < absent_until:
            return None
        return NOT_CACHED

    async def get(self, twin_id: int) -> Twin | None:
        """Return the twin with this id, from the cache if possible, or `None` if there is none.

        Raises:
            RegistryUnavailable: the query failed, now or within the last second, and no stale record is usable.
            TwinChanged: the registry's record contradicts the twin's pin.
        """
        found = self.peek(twin_id)
        if found is not NOT_CACHED:
            return found
        old = self._usable(twin_id)
        if old is not None:
            return await self._look_up_or_use_stale(old)
        if self._kept is not None:
            return await self._look_up_or_use_persisted(twin_id, self._kept)
        return await self._look_up_unless_failed(twin_id)

    async def refresh(self, twin_id: int) -> Twin | None:
        """Query the registry for a twin even if it is cached, for example after a signature or decryption failure.

        Sends at most one query per twin in `refresh_s`; within that time, or during an outage, it behaves like `get`.

        Raises:
            RegistryUnavailable: as for `get`.
        """
        now = self._clock()
        last = self._refreshed_at.get(twin_id)
        if last is not None and now - last < self._refresh_s:
            return await self.get(twin_id)
        self._refreshed_at.put(twin_id, now)
        try:
            return await self._look_up(twin_id)
        except _TooManyLookups:
            if (old := self._usable(twin_id)) is None:
                raise
            return old.twin

    async def pin(self, twin_id: int) -> bool:
        """Query the registry for a twin, which pins it, and return whether it exists.

        Nothing is cached: a twin that registers a moment later must not count as absent when it calls.

        Raises:
            RegistryUnavailable: the query failed.
        """
        return await self._inner.get(twin_id) is not None

    def invalidate(self, twin: Twin) -> None:
        """Replace a twin's cached record with the changed record `twin`, and notify the listeners.

        It also replaces the result of a query in flight for that twin. A twin that was never looked up is not added to
        the cache.
        """
        if twin.id in self._lookups:
            self._overtaken[twin.id] = twin
        if self._known.get(twin.id) is not None or self._absent_until.get(twin.id) is not None:
            self._remember(twin)
        elif self._kept is not None:
            self._kept.replace(twin, self._scope(twin.id))
        for tell in self.listeners:
            tell(twin)

    def expire(self, twin_ids: Iterable[int]) -> None:
        """Mark the cached records of these twins as expired, so that they are queried again before use.

        During a registry outage they are still served. The results of queries in flight also count as expired.
        """
        now = self._clock()
        self._expiry_generation += 1
        for twin_id in twin_ids:
            self._absent_until.drop(twin_id)
            known = self._known.get(twin_id)
            if known is not None:
                known.fresh_until = min(known.fresh_until, now)

    def expire_all(self) -> None:
        """Mark all cached twin records as expired, so that the registry is queried again before they are used."""
        self._absent_until.clear()
        self.expire(list(self._known))

    async def load_exclusions(self) -> None:
        """Read the exclusions that are stored beside the pins, and then the registry's, if it responds in time.

        Call it before `follow`, and before any message is handled: a relay may hold some of an excluded twin.
        """
        if (known := self._inner.known_twins()) is not None:
            await self.exclusions.load(known.excluded_table())
        try:
            async with asyncio.timeout(EXCLUSIONS_S_MAX):
                excluded = await self._inner.excluded()
        except (RegistryUnavailable, TimeoutError) as error:
            self._warn_of_outage(str(error) or f"no answer within {EXCLUSIONS_S_MAX:g} s")
        else:
            await self.exclusions.replace(excluded)

    async def follow(self) -> None:
        """Watch the registry for changed twin records and exclusions, and apply them, until cancelled.

        Run it as a task.
        """
        self._inner.report_exclusions(self.exclusions)
        if (view := self.network()) is not None:
            view.gap_listeners.append(self.expire_all)
            view.guests.listeners.append(self._guest_changed)
        async for twin in self._inner.watch():
            self.invalidate(twin)

    async def get_by_account(self, account: bytes) -> Twin | None:
        """Ask the registry for the twin of an account; return `None` if there is none.

        The cache is not consulted, because this lookup is needed only at startup and on the command line.
        """
        twin = await self._inner.get_by_account(account)
        if twin is not None:
            self._remember(twin)
        return twin

    async def put(self, signer: Signer, relays: frozenset[str], public_key: bytes | None) -> Twin:
        twin = await self._inner.put(signer, relays, public_key)
        self._remember(twin)
        return twin

    async def put_prekey(self, twin_id: int, prekey: bytes) -> Twin | None:
        twin = await self._inner.put_prekey(twin_id, prekey)
        if twin is not None:
            self._remember(twin)
        return twin

    async def put_keys(self, record: "SignedTwin", *, follows: int | None = None) -> None:
        await self._inner.put_keys(record, follows=follows)
        self._remember(record.twin)

    async def put_name(self, signer: Signer, name: str) -> None:
        await self._inner.put_name(signer, name)

    async def get_by_name(self, name: str) -> Twin | None:
        return await self._inner.get_by_name(name)

    async def name_of(self, twin_id: int) -> str | None:
        return await self._inner.name_of(twin_id)

    def watch(self) -> AsyncIterator[Twin]:
        return self._inner.watch()

    async def listed(self, after: int, limit: int) -> list[int]:
        return await self._inner.listed(after, limit)

    async def excluded(self) -> list[Exclusion]:
        return await self._inner.excluded()

    def report_exclusions(self, exclusions: Exclusions) -> None:
        self._inner.report_exclusions(exclusions)

    def network(self) -> "NetworkView | None":
        return self._inner.network()

    def recall(self, twin: Twin) -> None:
        self._inner.recall(twin)

    def remember(self, known: "KnownTwins", names: Sequence[str] = ()) -> None:
        self._inner.remember(known, names)

    def known_twins(self) -> "KnownTwins | None":
        return self._inner.known_twins()

    def name_pins(self) -> "NamePins | None":
        return self._inner.name_pins()

    def on_contradiction(self, call: Callable[[int], None]) -> None:
        self._inner.on_contradiction(call)

    def on_return(self, call: Callable[[], None]) -> None:
        self._inner.on_return(call)

    async def close(self) -> None:
        """Cancel the queries in flight, then close the wrapped registry."""
        self._closed = True
        lookups = list(self._lookups.values())
        for lookup in lookups:
            lookup.cancel()
        await asyncio.gather(*lookups, return_exceptions=True)
        if self._kept is not None:
            await self._kept.close()
        await self._inner.close()

    async def _look_up_or_use_stale(self, old: _Known) -> Twin | None:
        """Query the registry for a twin whose cached record `old` has expired, and return the current record.

        Return the expired record instead if the query takes longer than `hurry_s`, or too many queries are in flight.
        """
        while True:
            try:
                async with asyncio.timeout(self._hurry_s):
                    return await self._look_up(old.twin.id)
            except _TooManyLookups:  # a flood of unknown ids must not affect a known twin
                return old.twin
            except TimeoutError:
                if self._known.get(old.twin.id) is not old:  # dropped or replaced meanwhile
                    return await self._look_up_unless_failed(old.twin.id)
            has_failed = old.twin.id not in self._lookups
            if has_failed or self._may_hurry(self._clock() - old.confirmed_at):
                break
        old.fresh_until = max(old.fresh_until, self._clock() + self._refresh_s)
        self._warn_of_outage(f"no answer within {self._hurry_s:g} s")
        return old.twin

    async def _look_up_or_use_persisted(self, twin_id: int, kept: "PersistentTwinCache") -> Twin | None:
        """Query an uncached twin; if the registry is slow or unavailable, fall back to the persistent cache."""
        try:
            async with asyncio.timeout(self._hurry_s):
                return await self._look_up_unless_failed(twin_id)
        except TimeoutError:
            reason = None
        except TwinChanged:
            raise
        except RegistryUnavailable as error:
            reason = error.detail
        found = await kept.read(twin_id, self._scope(twin_id))
        if found and (pins := self.known_twins()) is not None and await pins.rules_out(found[0]):
            found = None
        if found and (view := self.network()) is not None and view.guests.is_outdated(twin_id, found[0].version):
            found = None
        if found is None or self._known.get(twin_id) is not None:  # the registry may have responded meanwhile
            return await self._look_up_unless_failed(twin_id)
        twin, age_s = found
        now = self._clock()
        old = _Known(twin, now - age_s, now)
        self._known.put(twin_id, old)
        self._failed.drop(twin_id)
        if reason is None and not self._may_hurry(age_s):
            return await self._look_up_or_use_stale(old)
        old.fresh_until += self._failure_s
        self._warn_of_outage(reason or f"no answer within {self._hurry_s:g} s")
        return twin

    async def _age_s(self, twin_id: int) -> float:
        """Return the age of the record that would serve in an outage; infinity if there is none."""
        if (known := self._usable(twin_id)) is not None:
            return self._clock() - known.confirmed_at
        found = None if self._kept is None else await self._kept.read(twin_id, self._scope(twin_id))
        return math.inf if found is None else found[1]

    def _may_hurry(self, age_s: float) -> bool:
        """Return whether a record of this age may be used while its query is still running."""
        if age_s < STALE_S or (hasattr(self._inner, "is_unreachable") and self._inner.is_unreachable()):
            return True
        return any(self._inner.problems())

    def _drop(self, twin_ids: Iterable[int]) -> None:
        """Expire all records, and never use those of these twins again, not even during an outage."""
        self.expire_all()
        self._failed.clear()
        for twin_id in twin_ids:
            self._forget(twin_id)

    def _forget(self, twin_id: int) -> None:
        """Drop a twin's record, so that it is not used during an outage either."""
        self._known.drop(twin_id)
        if self._kept is not None:
            self._kept.drop(twin_id)

    def _guest_changed(self, twin_id: int) -> None:
        """Expire a guest's record. Drop one that has been replaced, since it may list a revoked key."""
        self.expire([twin_id])
        self._failed.drop(twin_id)
        view = self.network()
        known = self._known.get(twin_id)
        if view is not None and known is not None and view.guests.is_outdated(twin_id, known.twin.version):
            self._known.drop(twin_id)

    async def _look_up_unless_failed(self, twin_id: int) -> Twin | None:
        """Return a twin from the cache, or else from the registry; `None` if there is no such twin.

        If a query for this twin failed within the last `failure_s` seconds, raise `RegistryUnavailable` without
        querying.
        """
        found = self.peek(twin_id)
        if found is not NOT_CACHED:
            return found
        failed = self._failed.get(twin_id)
        if failed is not None and self._clock() < failed.until:
            raise failed.kind(failed.detail)
        return await self._look_up(twin_id)

    def _usable(self, twin_id: int) -> _Known | None:
        """Return a twin's cache entry, which may have expired.

        Return `None` if it is missing or older than `stale_s`.
        """
        known = self._known.get(twin_id)
        return known if known is not None and self._clock() < known.confirmed_at + self._stale_s else None

    async def _look_up(self, twin_id: int) -> Twin | None:
        lookup = self._lookups.get(twin_id) or self._start_lookup(twin_id)
        try:
            outcome = await asyncio.shield(lookup)  # cancelling one caller must not cancel the shared query
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if (
                lookup.cancelled() and task is not None and not task.cancelling()
            ):  # cancelled by `close`, not by the caller
                raise RegistryUnavailable("the registry was closed") from None
            raise
        if isinstance(outcome, _Failed):
            raise outcome.kind(outcome.detail)
        return outcome

    def _start_lookup(self, twin_id: int) -> "asyncio.Task[Twin | _Failed | None]":
        if self._closed:
            raise RegistryUnavailable("the registry was closed")
        if len(self._lookups) >= self._lookups_max:
            raise _TooManyLookups(f"{self._lookups_max} look-ups already wait for the registry: try again later")
        lookup = asyncio.create_task(self._query(twin_id), name=f"registry look-up {twin_id}")
        self._lookups[twin_id] = lookup
        return lookup

    async def _query(self, twin_id: int) -> Twin | _Failed | None:
        doubts = self._expiry_generation
        try:
            twin = await self._inner.get(twin_id)
        except TwinChanged as error:
            self._forget(twin_id)
            failed = _Failed(error.detail, self._clock() + self._failure_s, TwinChanged)
            self._failed.put(twin_id, failed)
            return failed
        except (RegistryUnavailable, RegistryRefused) as error:
            return self._on_query_failed(twin_id, error.detail)
        finally:
            del self._lookups[twin_id]
            newer = self._overtaken.pop(twin_id, None)
        if self._outage:
            self._outage = False
            event(_LOG, logging.INFO, "the registry answers again")
        doubtful = newer is None and doubts != self._expiry_generation  # the result may predate an `expire`
        twin = newer or twin
        if twin is not None:
            self._remember(twin, 0.0 if doubtful else None)
        else:
            self._forget(twin_id)
            if not doubtful:
                self._absent_until.put(twin_id, self._clock() + self._absent_s)
        return twin

    def _remember(self, twin: Twin, fresh_s: float | None = None) -> None:
        view = self.network()
        if fresh_s is None:
            fresh_s = OWN_FRESH_S if view is not None and view.twin_id == twin.id else self._fresh_s
        now = self._clock()
        self._known.put(twin.id, _Known(twin, now, now + fresh_s))
        self._absent_until.drop(twin.id)
        self._failed.drop(twin.id)
        if self._kept is not None:
            self._kept.note(twin, self._scope(twin.id))
        self.on_record(twin)

    def on_record(self, twin: Twin) -> None:
        """Tell `record_listeners` that a record has entered the cache."""
        for listener in self.record_listeners:
            listener(twin)

    def _scope(self, twin_id: int) -> str:
        """Mark a guest's persisted record, or a run with an older directory would take it for that of an own site."""
        guest = None if (view := self.network()) is None else view.guests.known.get(twin_id)
        return "" if guest is None else f"guest {guest.account.hex()} "

    def _on_query_failed(self, twin_id: int, detail: str) -> Twin | _Failed | None:
        now = self._clock()
        known = self._usable(twin_id)
        if known is not None:
            known.fresh_until = max(known.fresh_until, now + self._failure_s)
            self._warn_of_outage(detail)
            return known.twin
        absent_until = self._absent_until.get(twin_id)
        if absent_until is not None and now < absent_until:
            return None
        failed = _Failed(detail, now + self._failure_s)
        self._failed.put(twin_id, failed)
        return failed

    def _warn_of_outage(self, reason: str) -> None:
        now = self._clock()
        if not self._outage and now >= self._warn_at:
            self._outage = True
            self._warn_at = now + WARNING_PAUSE_S
            event(_LOG, logging.WARNING, "the registry is unavailable; using cached records", reason=reason)
