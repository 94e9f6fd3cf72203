"""Our own record in the registry: written at start, and looked after while we run.

A registry can lose what it knew of us: its host is restored from a backup, or set up anew. Nobody reaches us then, and
relays refuse us. So we look again whenever a relay comes back or refuses us, and whenever the registry was away.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable, Sequence

from rmb_peer.gateway.registration import DesiredRecord, settle_own_record
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.names import RELAYS_MAX
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues.base import LocalQueues
from rmb_peer.registry.base import Registry, RegistryUnavailable
from rmb_peer.registry.persistent_cache import decode_twin, encode_twin
from rmb_peer.registry.tfchain.errors import WrongChain
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.tasks import end_tasks
from rmb_peer.transport.outgoing_envelope import LinkStatus

RETRY_S_FIRST, RETRY_S_MAX = 0.5, 15.0
"""Pauses while the registry is away: relays and gateways are often started together."""

KNOWN_PATIENCE_S = 10.0
"""Wait for the registry at start when our record is known from an earlier run: messages wait meanwhile."""

LOOK_S = 1.0
"""How often the links are looked at, and the shortest time from one question to the registry to the next."""

_LOG = get_logger("gateway")


class NewTwinId(Exception):
    """The registry knows us by another id than before."""


class OwnRecord:
    """The record of one gateway."""

    def __init__(
        self, registry: Registry, queues: LocalQueues, identity: Identity, wish: DesiredRecord, label: str
    ) -> None:
        """Set up.

        Args:
            registry: where the record is.
            queues: keep a copy for a start while the registry is away.
            identity: our keys.
            wish: what the record should say.
            label: names the registry; a copy from another one does not count.
        """
        self._registry = registry
        self._queues = queues
        self._identity = identity
        self._wish = wish
        self._label = label
        self._settling: asyncio.Task[Twin] | None = None
        self._returned = asyncio.Event()
        registry.on_return(self._returned.set)

    async def find(self) -> Twin:
        """Find or write our record, however long the registry is away (spec rmb 7.3).

        When it is known from an earlier run, the wait ends after a while, and `look_after` catches up.

        Raises:
            OtherError: the registry refuses us; the text says what to do.
        """
        known = decode_twin(await self._queues.own_record(), self._label)
        if known is not None and self._identity.account not in known.signers(int(time.time())):
            known = None  # another key was used before
        if known is not None:
            self._registry.recall(known)
        self._settling = asyncio.create_task(self._settle(self._wish, logging.WARNING), name="own record")
        await asyncio.wait({self._settling}, timeout=None if known is None else KNOWN_PATIENCE_S)
        if known is None or self._settling.done():
            twin = self._settling.result()
            if known is not None and twin.id != known.id:
                _warn_of_new_id(twin, known)
            return twin
        text = "the registry of twins does not answer: going on with our record as it was last seen"
        event(_LOG, logging.WARNING, text, twin=known.id)
        return known

    async def look_after(self, twin: Twin, links: Callable[[], Sequence[LinkStatus]]) -> None:
        """Keep the record as it should be, until cancelled.

        Raises:
            NewTwinId: we have another id by now.
            OtherError: the registry refused us when it answered for the first time.
        """
        if self._settling is not None:
            twin = _told(twin, await self._settling)
        seen = _changes_of(links())
        while True:
            await asyncio.sleep(LOOK_S)
            now = _changes_of(links())
            if now == seen and not self._returned.is_set():
                continue
            seen = now
            self._returned.clear()
            try:
                twin = _told(twin, await self._settle(self._wish.without_fee(), logging.DEBUG))
            except OtherError as error:
                event(_LOG, logging.WARNING, "our record may be wrong", twin=twin.id, reason=error.detail)

    async def close(self) -> None:
        """Break off what is under way. Idempotent."""
        if self._settling is not None:
            await end_tasks([self._settling])

    async def _settle(self, wish: DesiredRecord, level: int) -> Twin:
        backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        while True:
            try:
                twin = await settle_own_record(self._registry, self._identity, wish)
                break
            except WrongChain:
                raise  # waiting makes no other chain of it
            except RegistryUnavailable as error:
                event(_LOG, level, "waiting for the registry of twins", reason=str(error))
            await asyncio.sleep(backoff.next_s())
        await self._queues.keep_own_record(encode_twin(twin, self._label))
        return twin


def _warn_of_new_id(now: Twin, before: Twin) -> None:
    text = "the registry knows us by another id: tell those who send to this gateway"
    event(_LOG, logging.WARNING, text, twin=now.id, before=before.id)


def _told(before: Twin, now: Twin) -> Twin:
    """Our record as it is now; the log says what has changed."""
    if now.id != before.id:
        _warn_of_new_id(now, before)
        raise NewTwinId
    if now != before:
        event(_LOG, logging.INFO, "our record in the registry is new", twin=now.id, relays=sorted(now.relays))
    return now


def urls_of_record(twin: Twin, urls: Sequence[str], wish: DesiredRecord) -> list[str]:
    """The relays to connect to: those that we were given, and the others of our record, which people use to reach us.

    A record has names only. The others are taken to speak as the first relay does, with or without TLS. If the record
    has no name that we were given, we may know one of its relays by another address: a second connection would end the
    first.
    """
    if not twin.relays & wish.relays:
        return list(urls)
    scheme = urls[0].partition(":")[0]
    others = sorted(twin.relays - wish.relays)[: RELAYS_MAX - len(urls)]
    return [*urls, *(f"{scheme}://{name}" for name in others)]


def _changes_of(links: Sequence[LinkStatus]) -> list[tuple[str, bool, float]]:
    """Differs when a relay was connected, lost, or has refused us."""
    return sorted((link.url, link.connected, link.last_error[0] if link.last_error else 0.0) for link in links)
