"""Requeues the requests of a site whose removal or unsharing a new signing key has made void.

Each such dead letter notes its sender's account and, for a partner's site, the signing keys of that time. An own site
needs no keys, because only a replacement undoes its removal. The letters are the only stored state.
After any other return the letters stay, and the site is told that its durable requests have failed.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection

from rmb_peer.durable import wire
from rmb_peer.durable.link import EndpointLink
from rmb_peer.durable.sending.audit import still_awaited
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gateway.cancellation.cancel_marks import CancelMarks
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.partner_facts import VOID
from rmb_peer.protocol.errors import RmbError
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.database.rollbacks import Rollbacks
from rmb_peer.queues.dead.withheld import Letter, WithheldLetters
from rmb_peer.queues.keys import OWED_PREFIX
from rmb_peer.queues.received.formats import name_of, twin_of
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.network_view import NetworkView
from rmb_peer.runtime.concurrency.tasks import TaskGroup, is_set_within
from rmb_peer.runtime.logs import event, get_logger

HOLD_S = 60.0
"""Maximum seconds for which a site's later durable messages wait behind its letters."""

_PAUSE_S_MIN = 0.5
_PAUSE_S_MAX = 60.0
_LOG = get_logger("gateway")


class ReturnedSites:
    """Reads no letter until the network or a partner has replaced its signing key."""

    def __init__(
        self,
        endpoint: Endpoint,
        registry: Registry,
        view: NetworkView,
        store: RetryingStore,
        rollbacks: Rollbacks,
        cancelled: CancelMarks,
        fail_withheld: Callable[[int, Callable[[str], bool]], Awaitable[None]],
    ) -> None:
        """`fail_withheld` is that of `Reports`."""
        self._fail_withheld = fail_withheld
        self._gate = endpoint.gate
        self._link = EndpointLink(endpoint)
        self._registry = registry
        self._view = view
        self._stream = WithheldLetters(store)
        self._cancelled = cancelled
        self._letters: dict[int, list[Letter]] = {}
        self._changes = 1
        self._changes_read = 0
        self._held_since_s: dict[int, float] = {}
        self._is_due = asyncio.Event()
        self._gate.watch(lambda twin: self._is_due.set(), self._is_due.set)
        view.listeners.append(lambda facts: self._is_due.set())
        rollbacks.listeners.append(self.reread)

    async def notes(self, twins: Collection[int]) -> dict[int, str]:
        """Return the note for the letters of each departed site, or raise `RegistryUnavailable`."""
        signing = {twin: self._signing(twin) for twin in twins}
        known = self._registry.known_twins()
        pins = {} if known is None else await known.read(list(twins))
        return {twin: f"{pin.account.hex()} {signing[twin]}" for twin, pin in pins.items()}

    async def report_letters(self, twin: int) -> None:
        """Fail the durable requests that stay dead letters, because a guest has returned under the same keys."""
        if signing := self._signing(twin):
            await self._fail_withheld(twin, lambda note: note.partition(" ")[2] in ("", signing))

    def reread(self) -> None:
        """Take note that there are other letters now."""
        self._changes += 1
        self._is_due.set()

    def holds(self, twin: int) -> bool:
        """Return whether a site's new durable messages must wait, because they would overtake its letters."""
        if not (self._must_read() or any(map(self._may_run, self._letters.get(twin, ())))):
            self._held_since_s.pop(twin, None)
            return False
        self._is_due.set()
        return time.monotonic() - self._held_since_s.setdefault(twin, time.monotonic()) < HOLD_S

    async def run(self) -> None:
        """Follow the returns until cancelled."""
        pause_s = _PAUSE_S_MIN
        while True:
            self._is_due.clear()
            if self._must_read():
                changes = self._changes
                self._letters = {}
                for letter in await self._stream.read():
                    self._letters.setdefault(twin_of(letter.source), []).append(letter)
                self._changes_read = changes
            async with TaskGroup() as tasks:
                for twin in list(self._letters):
                    tasks.create_task(self._review(twin))
            if self._letters:
                await asyncio.sleep(_PAUSE_S_MIN)
                has_news = await is_set_within(self._is_due, pause_s)
                pause_s = _PAUSE_S_MIN if has_news else min(2 * pause_s, _PAUSE_S_MAX)
            else:
                await self._is_due.wait()

    async def _review(self, twin: int) -> None:
        ready = list(filter(self._may_run, self._letters[twin]))
        decided = set[Letter]()
        try:
            for start in range(0, len(ready), wire.BATCH_MESSAGES_MAX):
                decided.update(await self._requeue(twin, ready[start : start + wire.BATCH_MESSAGES_MAX]))
        except (RmbError, TimeoutError) as error:
            text = "the dead letters of a site that is admitted again wait until it responds"
            event(_LOG, logging.INFO, text, twin=twin, reason=str(error) or "timeout")
        self._letters[twin] = [one for one in self._letters[twin] if one not in decided and one.ends_s > time.time()]
        if not self._letters[twin]:
            del self._letters[twin]

    async def _requeue(self, twin: int, letters: list[Letter]) -> list[Letter]:
        """Requeue the letters whose sender has no outcome yet. Return them, and those that must stay for good."""
        if (record := await self._registry.get(twin)) is None:
            raise RegistryUnavailable("the relay has no record of it yet")
        awaited = await still_awaited(self._link, twin, [one.uid for one in letters if one.is_durable])
        decided = []
        count = 0
        for one in filter(self._may_run, letters):
            decided.append(one)
            # A partner's site fails its plain requests as soon as it hears of the departure.
            is_open = one.uid in awaited if one.is_durable else twin not in self._view.guests.known
            is_open = is_open and not self._cancelled.has(name_of(one.source, one.uid), time.time())
            if is_open and record.descends_from(bytes.fromhex(one.sender.partition(" ")[0])):
                count += await self._stream.requeue(one, f"{OWED_PREFIX}{twin} {one.uid}" if one.is_durable else "")
        text = "reviewed the dead letters of a site that is admitted again"
        event(_LOG, logging.WARNING, text, twin=twin, requeued=count, left=len(decided) - count)
        return decided

    def _must_read(self) -> bool:
        if self._changes == self._changes_read:
            return False
        partners = self._view.directory.partners
        return any(one.generation for one in (self._view.keys, *map(partners.keys_of, partners.known)))

    def _may_run(self, letter: Letter) -> bool:
        twin = twin_of(letter.source)
        view = self._view
        if view.pending is not None or COMMON not in view.loaded or view.directory.is_excluded(twin):
            return False
        if twin in view.guests.known and self._signing(twin) in ("", letter.sender.partition(" ")[2]):
            return False
        is_allowed = self._gate.why_unreachable(twin) is None and self._gate.allows(twin, letter.command)
        return is_allowed and letter.ends_s > time.time()

    def _signing(self, twin: int) -> str:
        """Return the keys that decide on a guest's access; empty while a replaced one's entries still do."""
        view = self._view
        if (guest := view.guests.known.get(twin)) is None or guest.stated == VOID or view.pending is not None:
            return ""
        return (view.keys.signing + view.directory.partners.keys_of(guest.partner).signing).hex()
