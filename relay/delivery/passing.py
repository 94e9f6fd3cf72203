"""Passes envelopes and notices of appends between the processes of one relay, without storing them.

This is the driver of the links (`passing_link`) to all other processes. It serves the lanes of this process's senders
(`passing_lanes`), and delivers what the other processes pass as if their senders were connected here.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any

from relay.delivery.delivery import MailboxDelivery, refusal_of_append
from relay.delivery.handover import DirectEnvelope
from relay.delivery.passing_channels import Channels
from relay.delivery.passing_frames import (
    AT_PEER,
    LOST,
    REFUSED,
    RETURNED,
    SAFE,
    BadFrame,
    Notice,
    Outcome,
    Passed,
    decode,
    encode,
)
from relay.delivery.passing_lanes import ENVELOPE_BYTES_MAX, Fallback, Lane
from relay.delivery.passing_link import TICK_S, PeerLink
from relay.delivery.redis_presence import RedisPresence
from relay.mailboxes.base import Place, Receipt
from relay.monitoring.metrics import Metrics
from relay.routing_rules import Refusal
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.link.outcomes import LinkOutcome, OutcomeCode
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks
from rmb_peer.runtime.concurrency.ticks import next_tick
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru

WINDOWS_BYTES = 4 * 1024 * 1024
"""Bytes of envelopes that all other processes together may have on their way to one subscription.

It is half of what Redis buffers for a slow subscriber by default. With 64 processes or more, each gets one envelope of
the maximum size.
"""

LANES_MAX = 50_000
"""Number of pairs of sender and destination whose way is remembered."""

LOCATE_S_MAX = 1.0
"""Seconds that envelopes wait for earlier appends and the read of a presence entry; then they go to the mailbox."""

OUTCOME_DELAY_S = 0.005
"""Seconds that an outcome waits for an envelope in the same direction, whose publication it can share."""

CLOSE_S_MAX = 1.0
"""Seconds that `close` waits for the outcomes that this process owes."""

_AT_PEER = Outcome(AT_PEER)
_SAFE = Outcome(SAFE)
_RETURNED = Outcome(RETURNED)

_LOG = get_logger("relay.passing")


class Passing:
    """This process's links to the others. Run `run` as a task. A process that is alone subscribes to nothing.

    Attributes:
        links: the links that are up, by process.
        lanes: see `passing_lanes.Process`.
        senders: issues a number for each sender's connection.
        payers: returns the sender quotas that an envelope counts against; see `MailboxDelivery`.
    """

    def __init__(
        self,
        process: str,
        channels: Channels,
        presence: RedisPresence,
        delivery: MailboxDelivery,
        metrics: Metrics,
        now_s: Callable[[], float],
    ) -> None:
        """Create the driver for the process of this name. `now_s` returns the Unix time."""
        self.links: dict[str, list[PeerLink]] = {}
        self.lanes: Lru[tuple[int, Address], Lane] = Lru(LANES_MAX)
        self.senders = count()
        self.payers = delivery.payers
        self._process = process
        self._channels = channels
        self._presence = presence
        self._delivery = delivery
        self._metrics = metrics
        self._unix_s = now_s
        self._loop = asyncio.get_running_loop()
        self._epochs = count(1)
        self._all: dict[tuple[str, int], PeerLink] = {}
        self._ends: dict[PeerLink, tuple[str, int]] = {}
        """The other process and the stripe of each link."""
        self._due: dict[PeerLink, None] = {}
        self._flush_is_due = False
        self._outcome_timer: asyncio.TimerHandle | None = None
        self._pending: TaskSet[asyncio.Future[Any]] = TaskSet()
        self._closed = False
        metrics.linked_processes = lambda: len(self.links)
        delivery.notify = self.notify

    def others(self) -> dict[str, bool]:
        """Return the names of the other live processes, each with whether a link to it is up."""
        return {process: process in self.links for process in self._presence.processes}

    async def run(self) -> None:
        """Follow the processes and shards, and tick the links, until cancelled."""
        while True:
            await self._channels.update(self, bool(self._presence.processes))
            self.on_stripes()
            for link in self._ends:
                self._apply(link, link.tick)
            await next_tick(TICK_S)

    async def close(self) -> None:
        """Send the outcomes that are owed, and close the connections. The other processes then use mailboxes."""
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_S_MAX):
                while any(link.owes for link in self._ends):  # noqa: ASYNC110 - only at shutdown, for a few appends
                    await asyncio.sleep(OUTCOME_DELAY_S)
                for link in self._ends:
                    self._apply(link, link.end)
                self._flush(True)
                self._closed = True
                if self._pending:
                    await asyncio.wait(self._pending)
        self._closed = True
        await self._channels.close()
        await end_tasks([each for each in self._pending if isinstance(each, asyncio.Task)])

    # --- `passing_lanes.Process` --------------------------------------------------------------------------------------

    def now_s(self) -> float:
        """Return the event loop's time."""
        return self._loop.time()

    def locate(self, owner: Address, then: Callable[[Place | None], None]) -> None:
        """Wait for the appends to the owner's mailbox that are in flight, read its presence entry, and call `then`."""
        self._spawn(self._locate(owner, then))

    def link_to(self, process: str, twin: int) -> PeerLink | None:
        """Return a link to a process that is up, if any. On a cluster, prefer the one on the shard of `twin`."""
        links = self.links.get(process)
        if not links:
            return None
        own = (link for link in links if self._channels.is_on_shard_of(self._ends[link][1], twin))
        return next(own, links[twin % len(links)])

    def reread(self, owner: Address) -> None:
        """Make the owner's session read its mailbox, if it is connected here."""
        if (session := self._delivery.session(owner)) is not None:
            session.feed.look()

    def fell_back(self, reason: Fallback) -> None:
        """Count an envelope that was not passed."""
        self._metrics.pass_fallbacks[reason] += 1

    async def _locate(self, owner: Address, then: Callable[[Place | None], None]) -> None:
        place = None
        with suppress(TimeoutError):
            async with asyncio.timeout(LOCATE_S_MAX):
                await self._delivery.appended(owner)
                place = await self._channels.place_of(owner)
        then(place if place is not None and place.process in self._presence.processes else None)

    # --- notices ------------------------------------------------------------------------------------------------------

    def notify(self, owner: Address, place: Place) -> None:
        """Tell the process at `place` of an append to the owner's mailbox: over a link, or else by PUBLISH."""
        notice = Notice(owner, place)
        link = self.link_to(place.process, owner.twin)
        if link is None or not link.up:
            self._spawn(self._channels.announce(notice))
        else:
            link.put(notice, lambda outcome: self.notify(owner, place) if outcome.code == LOST else None)

    # --- `passing_channels.Listener` ----------------------------------------------------------------------------------

    def on_stripes(self) -> None:
        """Keep one link for each other process and each stripe that works."""
        processes = self._presence.processes
        stripes = self._channels.stripes
        wanted = {(process, stripe) for process in processes for stripe in stripes}
        if wanted == self._all.keys():
            return
        gone = [self._all.pop(key) for key in self._all.keys() - wanted]
        for link in gone:
            del self._ends[link]
        for key in wanted - self._all.keys():
            self._all[key] = link = PeerLink(self._process, self._epochs, 0, self._wake)
            self._ends[link] = key
        for link in self._ends:
            link.bytes_max = max(WINDOWS_BYTES // len(processes), ENVELOPE_BYTES_MAX)
        self._links_changed()
        for link in gone:
            link.end()

    def on_frame(self, stripe: int, data: bytes) -> None:
        """Process a frame. One from a process that is not yet known is ignored; that process repeats its greeting."""
        try:
            frame = decode(data)
        except BadFrame as error:
            self._metrics.bad_process_frames += 1
            event(_LOG, logging.DEBUG, "ignored a malformed frame from another process", reason=str(error))
            return
        link = self._all.get((frame.process, stripe))
        if link is None or self._closed:
            return
        before = link.up, link.generation
        items = link.received(frame)
        if before != (link.up, link.generation):
            self._links_changed()
        origin = _Origin(link)
        for number, item in items:
            if isinstance(item, str):
                self._presence.notified(item.encode(errors="replace"))
                origin.end(number, _SAFE)
            else:
                self._accept(item, origin, number)

    def _accept(self, passed: Passed, origin: "_Origin", number: int) -> None:
        """Deliver a passed envelope from memory, store it, or return it.

        An rmb.1 client gets none, because it may not recognise the duplicates that a lost link causes.
        """
        owner, registration, foreign, expires_at_s, payers, data = passed
        session = self._delivery.session(owner)
        if session is None or session.generation != registration or session.handover is None:
            origin.end(number, _RETURNED)
            return
        session.feed.poke(foreign)
        if session.handover.offer(DirectEnvelope(data, expires_at_s, origin, number, payers)):
            return

        def on_stored(stored: Receipt | Exception) -> None:
            if isinstance(stored, Exception):
                origin.end(number, Outcome(REFUSED, pause_s, refusal_of_append(owner, stored)))
            else:
                origin.end(number, Outcome(SAFE, pause_s))

        pause_s = self._delivery.deliver_then(
            owner, data, max(0, expires_at_s - int(self._unix_s())), on_stored, payers
        )

    # --- links --------------------------------------------------------------------------------------------------------

    def _apply(self, link: PeerLink, step: Callable[[], None]) -> None:
        was_up = link.up
        step()
        if link.up != was_up:
            self._links_changed()

    def _links_changed(self) -> None:
        before = self.links.keys()
        self.links = {}
        for (process, _), link in sorted(self._all.items()):
            if link.up:
                self.links.setdefault(process, []).append(link)
        self._presence.links_changed(frozenset(self.links))
        if before != self.links.keys():
            others = len(self._presence.processes)
            event(_LOG, logging.INFO, "links to other relay processes", linked=len(self.links), others=others)

    def _wake(self, link: PeerLink) -> None:
        self._due[link] = None
        if link.urgent:
            if not self._flush_is_due:
                self._flush_is_due = True
                self._loop.call_soon(self._flush, False)
        elif self._outcome_timer is None:
            self._outcome_timer = self._loop.call_later(OUTCOME_DELAY_S, self._flush, True)

    def _flush(self, outcomes_too: bool) -> None:
        self._flush_is_due = False
        for link in [link for link in self._due if outcomes_too or link.urgent]:
            del self._due[link]
            if link in self._ends and not self._closed and (frame := link.take_frame()) is not None:
                failed = partial(self._on_unheard, link, link.generation if link.up else -1)
                self._pending.keep(self._channels.publish(*self._ends[link], encode(frame), failed))
        if self._outcome_timer is not None and not self._due:
            self._outcome_timer.cancel()
            self._outcome_timer = None

    def _on_unheard(self, link: PeerLink, generation: int) -> None:
        if link.generation == generation:
            self._apply(link, link.end)

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        if self._closed:
            work.close()
        else:
            self._pending.keep(asyncio.create_task(work))


class _Origin:
    """The `DirectSender` of the envelopes of one frame: it sends their outcomes back over the link."""

    __slots__ = ("_generation", "_link")

    def __init__(self, link: PeerLink) -> None:
        self._link = link
        self._generation = link.generation

    def end(self, number: int, outcome: Outcome) -> None:
        self._link.settle(self._generation, number, outcome)

    def settle(self, number: int, outcome: LinkOutcome) -> None:
        self.end(number, _AT_PEER if outcome.ending is OutcomeCode.AT_PEER else _SAFE)

    def refuse(self, number: int, refusal: Refusal) -> None:
        self.end(number, Outcome(REFUSED, 0.0, refusal))

    def leave(self) -> None:
        """End the link at shutdown, so that the other process routes all that has no outcome again."""
        if self._link.generation == self._generation:
            self._link.end()
