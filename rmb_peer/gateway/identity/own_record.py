"""The gateway's own registry record: written at startup and verified while the gateway runs.

A registry can lose the record when it is restored from a backup or reinstalled. The twin is then unreachable, and
relays reject it. The record is therefore checked whenever a relay connection changes state or fails, and after a
registry outage.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from rmb_peer.endpoint.own_twin import KNOWN_TIMEOUT_S, found_or_cached, recall_own_twin
from rmb_peer.gateway.identity.own_name import OwnName
from rmb_peer.gateway.identity.registration import DesiredRecord, decide, settle_own_record
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.names import RELAYS_MAX
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues.base import LocalQueues
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import AccountDeleted, RegistryUnavailable
from rmb_peer.registry.exclusions import Exclusions
from rmb_peer.registry.persistent_cache import decode_twin, encode_twin
from rmb_peer.registry.tfchain.errors import WrongChain
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.concurrency.ticks import next_tick
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.outgoing_envelope import LinkStatus

RETRY_S_FIRST = 0.5
RETRY_S_MAX = 15.0
"""First and maximum seconds between attempts to write the gateway's record while the registry is unavailable.

The first delay is short because relays and gateways are often started together.
"""


LOOK_S = 1.0
"""Seconds between checks of whether a relay connection has changed state.

A change triggers a check of the gateway's registry record, so this also limits how often the record is checked.
"""

_LOG = get_logger("gateway")


class NewTwinId(Exception):
    """The registry has assigned this gateway a different twin id."""


class OwnRecord:
    """The component that finds or writes a gateway's own registry record at startup, and keeps it up to date.

    Attributes:
        deletion: the registry's message while it says that this twin was deleted. Nothing is written meanwhile.
        refusal: why the registry rejected the last check of the record, if it did.
        latest: the record as the registry last returned it; `None` until the registration at startup has ended.
    """

    def __init__(
        self,
        registry: Registry,
        queues: LocalQueues,
        identity: Identity,
        wish: DesiredRecord,
        label: str,
        report: Callable[[str | None], Awaitable[None]] | None = None,
        name: OwnName | None = None,
    ) -> None:
        """Create the component that maintains the gateway's own registry record; `find` loads the record.

        Args:
            registry: holds the record.
            queues: the gateway's Redis, where the record is cached for starting while the registry is unavailable.
            identity: the twin's keys.
            wish: the desired contents of the record.
            label: identifies the registry; a cached record from another registry is ignored.
            report: is given the reason whenever the registry is unavailable, and `None` when it has responded.
            name: the site name, which is published whenever the record is checked.
        """
        self.deletion: str | None = None
        self.refusal: str | None = None
        self.latest: Twin | None = None
        self._being_replaced: Twin | None = None
        self._registry = registry
        self._queues = queues
        self._identity = identity
        self._desired = wish
        self._label = label
        self._report = report
        self._name = name
        self._registration: asyncio.Task[Twin] | None = None
        self._returned = asyncio.Event()
        registry.on_return(self._returned.set)

    async def find(self) -> Twin:
        """Return the gateway's own registry record, creating or updating it if needed, and retrying while the registry
        is unavailable (spec rmb 7.3).

        If an earlier run cached the record, return that copy after a timeout; `look_after` completes the lookup.
        A write to tfchain outlasts that timeout, so there the copy has the relays and key that are being written.

        Raises:
            OtherError: the registry rejects the gateway.
        """
        stored = decode_twin(await self._queues.own_record(), self._label)
        known = recall_own_twin(self._registry, self._identity, stored)
        self._registration = asyncio.create_task(self._register(self._desired, logging.WARNING), name="own record")
        try:
            twin = await found_or_cached(self._registration, known, KNOWN_TIMEOUT_S)
        except AccountDeleted:
            if known is None:
                raise
            return known  # keep running, to show the reason and to go on if the operator lets the twin back in
        if not self._registration.done():
            twin = self._provisional(twin)
        if known is not None and twin.id != known.id:
            _warn_of_new_id(twin, known)
        return twin

    async def look_after(
        self, twin: Twin, links: Callable[[], Sequence[LinkStatus]], *, on_change: Callable[[], None] = lambda: None
    ) -> None:
        """Keep our registry record up to date until cancelled.

        Check it, and rewrite it if necessary and allowed, whenever a relay link changes state or a registry outage
        ends. `on_change` is called when that yields a new version, which a relay that has rejected us may accept.

        Raises:
            NewTwinId: the twin id has changed.
            OtherError: the registry rejected the registration that `find` started.
        """
        if self._registration is not None:
            with suppress(AccountDeleted):
                twin = _check_change(twin, await self._registration)
        with_errors = not self._desired.costs_a_fee  # tfchain loses no record, and `RecordCheck` reads it regularly
        seen = _link_snapshot(links(), with_errors)
        while True:
            await next_tick(LOOK_S)
            now = _link_snapshot(links(), with_errors)
            if now == seen and not self._returned.is_set():
                if self._name is not None and self._name.retry_is_due:
                    await self._name.publish(twin.id)
                continue
            seen = now
            self._returned.clear()
            try:
                before = twin
                twin = _check_change(twin, await self._register(self._desired.without_fee(), logging.DEBUG))
                if twin != before:
                    on_change()
            except AccountDeleted:
                continue  # already logged
            except OtherError as error:
                event(_LOG, logging.WARNING, "our record may be wrong", twin=twin.id, reason=error.detail)
                self.refusal = error.detail
                if self._report is not None and not isinstance(error, RegistryUnavailable):
                    await self._report(None)

    async def close(self) -> None:
        """Cancel the registration if it is still in progress. Idempotent."""
        if self._registration is not None:
            await end_tasks([self._registration])

    def _provisional(self, cached: Twin) -> Twin:
        """Return the record to run with while the registration goes on."""
        twin = self._being_replaced or cached
        if self._being_replaced is None:
            text = "the registry of twins does not respond: continuing with our cached record"
            event(_LOG, logging.WARNING, text, twin=twin.id)
        else:
            event(_LOG, logging.INFO, "our record is still being written: continuing with the new one", twin=twin.id)
        if self._desired.no_update or not self._desired.costs_a_fee:
            return twin
        key = self._identity.public_key
        return replace(twin, relays=decide(twin, self._desired, key).relays, public_key=key)

    def _note_write(self, record: Twin) -> None:
        self._being_replaced = record

    async def _register(self, wish: DesiredRecord, level: int) -> Twin:
        backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        while True:
            try:
                twin = await settle_own_record(self._registry, self._identity, wish, before_write=self._note_write)
                break
            except AccountDeleted as error:
                if self.deletion is None:
                    event(
                        _LOG, logging.ERROR, "this site was deleted, and does not register again", reason=error.detail
                    )
                self.deletion = error.detail
                if self._report is not None:
                    await self._report(None)
                raise
            except WrongChain:
                raise  # a retry cannot fix this
            except RegistryUnavailable as error:
                event(_LOG, level, "waiting for the registry of twins", reason=str(error))
                if self._report is not None:
                    await self._report(error.detail)
            await asyncio.sleep(backoff.next_s())
        self.deletion = self.refusal = None
        self.latest = twin
        if self._report is not None:
            await self._report(None)
        await self._queues.keep_own_record(encode_twin(twin, self._label))
        if self._name is not None:
            await self._name.publish(twin.id)
        return twin


class OwnStanding:
    """Says whether the registry has deleted or suspended the gateway's own twin, and logs when that begins."""

    def __init__(self, twin_id: int, record: OwnRecord, exclusions: Exclusions) -> None:
        self._twin_id = twin_id
        self._record = record
        self._exclusions = exclusions
        exclusions.listeners.append(self._log)
        self._log(twin_id)

    def problem(self) -> str | None:
        """Return why this site is excluded; `None` if it is not known to be.

        A refusal comes before a suspension, because a gateway with a revoked key cannot learn that it has ended.
        """
        exclusion = self._exclusions.current.get(self._twin_id)
        return self._record.deletion or (None if exclusion is None else self._record.refusal or str(exclusion.error()))

    def _log(self, twin_id: int) -> None:
        if twin_id == self._twin_id and twin_id in self._exclusions.current:
            event(_LOG, logging.ERROR, "this site can neither send nor receive", reason=self.problem())


def _warn_of_new_id(now: Twin, before: Twin) -> None:
    text = "the registry knows us by another id: notify the peers that send to this gateway"
    event(_LOG, logging.WARNING, text, twin=now.id, before=before.id)


def _check_change(before: Twin, now: Twin) -> Twin:
    """Compare two versions of the gateway's registry record, log any change, and return the newer version, `now`.

    Raises:
        NewTwinId: the twin id has changed.
    """
    if now.id != before.id:
        _warn_of_new_id(now, before)
        raise NewTwinId
    if now != before:
        event(_LOG, logging.INFO, "our record in the registry is new", twin=now.id, relays=sorted(now.relays))
    return now


def urls_of_record(twin: Twin, urls: Sequence[str], wish: DesiredRecord) -> list[str]:
    """Return the relay URLs to connect to: the configured `urls`, plus the other relays in the twin's registry record.

    Peers send to every relay in the record. A record holds only names, so the other relays get the first URL's scheme.

    Nothing is added if the record lists none of the configured relays (`wish.relays`). In that case a listed name might
    be another address of a configured relay. A second connection to that relay would close the first.
    """
    if not twin.relays & wish.relays:
        return list(urls)
    scheme = urls[0].partition(":")[0]
    others = sorted(twin.relays - wish.relays)[: RELAYS_MAX - len(urls)]
    return [*urls, *(f"{scheme}://{name}" for name in others)]


def _link_snapshot(links: Sequence[LinkStatus], with_errors: bool) -> list[tuple[str, bool, float]]:
    """Return the state of each relay connection as (URL, whether connected, time of the last error or 0), sorted.

    Comparing two results shows whether a relay has connected, disconnected or rejected the gateway in between.
    """
    return sorted(
        (link.url, link.connected, link.last_error[0] if with_errors and link.last_error else 0.0) for link in links
    )
