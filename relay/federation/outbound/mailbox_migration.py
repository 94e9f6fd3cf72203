"""Mail that follows its twin: what waits in mailboxes here goes to the relays that the twin uses by now.

A twin whose record does not name this relay any more will not come here for its mail. So its mailboxes are emptied into
the outbox of one of its relays, oldest first, before anything newer is put there. Envelopes travel as they came, with
their lifetimes. A mailbox whose session is connected here is left alone.

Each page of a mailbox takes two steps: into the outbox, then out of the mailbox. The outbox keeps the ids of the last
page, so a process that continues where another one died moves nothing twice.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from relay.delivery.delivery import Delivery
from relay.federation.address_policy import PlaceRefused
from relay.federation.outbound.candidates import Candidates
from relay.federation.outbound.outbox import LIFETIME_S_MAX, MovedEnvelope, Outboxes, OutboxFailed, OutboxFull
from relay.mailboxes.base import START, Mailboxes, MailboxFailed, StoredEnvelope
from relay.mailboxes.scripts import id_text
from relay.mailboxes.upkeep import Upkeep
from relay.routing_rules import is_foreign
from relay.store.client import STORE_ERRORS
from relay.store.lease import Lease
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import RegistryUnavailable
from rmb_peer.registry.cached import NotCached
from rmb_peer.registry.lookup import TwinLookup
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru
from rmb_peer.runtime.tasks import end_tasks

MOVE_S_MAX = 8.0
"""Longest wait of new envelopes for older ones; less than a look-up of the registry may take. A full mailbox takes one
second."""

TWINS_MAX = 10_000
"""Twins that are remembered, and that wait to be looked at; further ones are found by the next sweep."""

CONNECTED_S = 5.0
"""Pause before mail is looked at again whose session was still connected."""

FAILED_S = 1.0
"""Pause before mail is looked at again that could not leave."""

LOOKS_MAX = 16
"""Twins looked at at once: the registry may be slow for some."""

ASK_AGAIN_S = 3600.0
"""How often the registry is asked for a twin only because it has mail here: it reports changes by itself."""

_PAUSE_S = 0.05
_LOG = get_logger("federation")


@dataclass(frozen=True, slots=True)
class MailHere:
    """The mailboxes of this relay, as far as moving needs them.

    Attributes:
        mailboxes: read and emptied; they leave out what has expired.
        upkeep: knows the mailboxes of a twin.
        delivery: knows who is connected, and what is being appended.
        lease: makes the right to do something that one process at a time may do.
    """

    mailboxes: Mailboxes
    upkeep: Upkeep
    delivery: Delivery
    lease: Callable[[str], Lease]


class MovedMail:
    """Empties the mailboxes of twins that use other relays. Run `run` as a task, and `close` at the end."""

    def __init__(
        self,
        here: MailHere,
        outboxes: Outboxes,
        candidates: Candidates,
        lookup: TwinLookup,
        *,
        domains: frozenset[str],
        wake: Callable[[str], None],
        now_s: Callable[[], float],
    ) -> None:
        """Set up.

        Args:
            here: where mail waits.
            outboxes: where mail goes.
            candidates: which relay it goes to.
            lookup: the records of twins.
            domains: the names of this relay, normalised.
            wake: told of each relay for which something was put.
            now_s: Unix seconds.
        """
        self._mailboxes = here.mailboxes
        self._upkeep = here.upkeep
        self._delivery = here.delivery
        self._lease = here.lease
        self._outboxes = outboxes
        self._candidates = candidates
        self._lookup = lookup
        self._domains = domains
        self._wake = wake
        self._now_s = now_s
        self._settled: Lru[int, Twin] = Lru(TWINS_MAX)
        """Records whose twins have no mail here."""
        self._moves: dict[int, asyncio.Task[None]] = {}
        self._due: dict[int, float] = {}
        """Twins to look at, and when, by the event loop's clock."""
        self._asked: Lru[int, float] = Lru(TWINS_MAX)
        """When the registry was last asked for a twin whose mailbox was found."""
        self._stirred = asyncio.Event()

    def settled(self, twin: Twin) -> bool:
        """Whether nothing waits here that has to go before a new envelope for this twin, which uses other relays."""
        known = self._settled.get(twin.id)
        return known is twin or known == twin

    def changed(self, twin: Twin) -> None:
        """The registry reports a record."""
        if is_foreign(twin, self._domains) and not self.settled(twin):
            self._look_soon(twin.id)

    def found(self, twin_id: int) -> None:
        """A twin has a mailbox here. Its record may have changed while this relay was down."""
        known, now = self._lookup.peek(twin_id), asyncio.get_running_loop().time()
        if isinstance(known, Twin):
            if is_foreign(known, self._domains):
                self._look_soon(twin_id)
        elif now - (self._asked.get(twin_id) or -ASK_AGAIN_S) >= ASK_AGAIN_S:
            self._asked.put(twin_id, now)
            self._look_soon(twin_id)

    def _look_soon(self, twin_id: int) -> None:
        if len(self._due) < TWINS_MAX:
            self._due[twin_id] = 0.0
            self._stirred.set()

    async def run(self) -> None:
        """Look at the twins that `changed` and `found` name, until cancelled."""
        clock = asyncio.get_running_loop().time
        while True:
            self._stirred.clear()
            due = [twin_id for twin_id, due_s in self._due.items() if due_s <= clock()][:LOOKS_MAX]
            if due:
                for twin_id in due:
                    del self._due[twin_id]
                await asyncio.gather(*map(self._look, due))
                continue
            try:
                async with asyncio.timeout_at(min(self._due.values(), default=None)):
                    await self._stirred.wait()
            except TimeoutError:
                continue

    async def close(self) -> None:
        """Break off what is under way. Idempotent."""
        await end_tasks(list(self._moves.values()))

    async def _look(self, twin_id: int) -> None:
        """Move the mail of a twin if that is needed."""
        known = self._lookup.peek(twin_id)
        try:
            twin = await self._lookup.get(twin_id) if isinstance(known, NotCached) else known
            if twin is not None and is_foreign(twin, self._domains):
                self._settled.drop(twin_id)
                await self.leave(twin)
        except PlaceRefused as error:
            event(_LOG, logging.INFO, "mail of a twin cannot follow it", twin=twin_id, reason=str(error))
        except (RegistryUnavailable, OutboxFailed) as error:
            event(_LOG, logging.DEBUG, "mail of a twin stays for the moment", twin=twin_id, reason=str(error))
            self._look_again(twin_id, FAILED_S)

    def _look_again(self, twin_id: int, pause_s: float) -> None:
        self._due.setdefault(twin_id, asyncio.get_running_loop().time() + pause_s)

    async def leave(self, twin: Twin) -> None:
        """Wait until the mail of a twin has left. Several may wait at once.

        Raises:
            OutboxFailed: it did not leave in time; the text is for the sender of a newer envelope.
            PlaceRefused: this relay may speak to none of the twin's relays.
        """
        moving = self._moves.get(twin.id)
        if moving is None:
            moving = self._moves[twin.id] = asyncio.create_task(self._leave(twin), name=f"mail of twin {twin.id}")
            moving.add_done_callback(partial(self._has_left, twin.id))
        try:
            async with asyncio.timeout(MOVE_S_MAX):
                await asyncio.shield(moving)  # others wait for it, too
        except TimeoutError:
            raise OutboxFailed(f"older messages for twin {twin.id} have not left yet") from None

    def _has_left(self, twin_id: int, moving: "asyncio.Task[None]") -> None:
        del self._moves[twin_id]
        if not moving.cancelled():
            moving.exception()  # who still waits hears of it

    async def _leave(self, twin: Twin) -> None:
        lease = self._lease(f"mail:{twin.id}")
        moved = 0
        try:
            while True:
                appending = self._delivery.appends_for(twin.id)
                stays, found = False, 0
                for owner in await self._upkeep.mailboxes_of(twin.id):
                    if await self._delivery.connected_anywhere(owner):
                        stays = True
                    else:
                        found += await self._move_page(owner, twin, lease)
                moved += found
                if not found and not appending:
                    break
                if not found:
                    await asyncio.sleep(_PAUSE_S)
        except (MailboxFailed, *STORE_ERRORS) as error:
            raise OutboxFailed(f"the store does not answer ({type(error).__name__})") from error
        finally:
            await lease.release()
        if moved:
            event(_LOG, logging.INFO, "mail has followed its twin", twin=twin.id, relays=sorted(twin.relays))
        self._settled.put(twin.id, twin)
        if stays:
            self._look_again(twin.id, CONNECTED_S)

    async def _move_page(self, owner: Address, twin: Twin, lease: Lease) -> int:
        """Move the oldest envelopes of a mailbox; how many were found there."""
        page = await self._mailboxes.read(owner, START)
        if not page.entries:
            return int(not page.complete)
        if not await lease.take():  # another process moves them
            await asyncio.sleep(_PAUSE_S)
            return len(page.entries)
        page = await self._mailboxes.read(owner, START)  # as it is now that nobody else moves them
        done = await self._outboxes.moved(str(owner))
        gone = [entry for entry in page.entries if id_text(entry.id) in done]
        envelopes = self._envelopes(owner, [entry for entry in page.entries if id_text(entry.id) not in done])
        if gone or not envelopes:
            await self._mailboxes.remove(owner, [entry.id for entry in gone or page.entries])
            return len(page.entries) or 1
        name = self._candidates.choose(twin, self._now_s())
        count = await self._outboxes.move_in(name, str(owner), envelopes)
        if moved := {envelope.id for envelope in envelopes[:count]}:
            await self._mailboxes.remove(owner, [entry.id for entry in page.entries if id_text(entry.id) in moved])
            self._wake(name)
        if count < len(envelopes):
            raise OutboxFull(f"older messages for twin {twin.id} wait, and the outbox for relay {name} is full")
        return count

    def _envelopes(self, owner: Address, entries: Sequence[StoredEnvelope]) -> list[MovedEnvelope]:
        """Entries as they travel. What is no envelope is left out."""
        envelopes = []
        for entry in entries:
            try:
                envelope = parse_envelope(entry.data)
            except InvalidPayloadData:
                continue
            data = entry.data
            if not envelope.destination.twin:  # an error of this relay: it names nobody, and is not signed
                owner.write_to(envelope.destination)
                data = envelope.SerializeToString()
            kept_until_s = entry.id[0] // 1000 + LIFETIME_S_MAX
            expires_at_s = min(envelope.timestamp + envelope.expiration, kept_until_s)
            envelopes.append(MovedEnvelope(id_text(entry.id), data, expires_at_s))
        return envelopes
