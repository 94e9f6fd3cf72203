"""The sender: consumes the outbox of one remote relay, in the order of its reader (`readers`).

Each relay has its own sender, so a failing relay delays no other. When a relay fails as a whole, envelopes fail over to
another healthy relay if they have one (`fallbacks`); the rest stay queued, and a few probes are sent with exponential
backoff (`health`). When only one destination fails, only that destination backs off. An envelope that expires in the
outbox is dropped, and its requester gets an error.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Sequence

from relay.federation.outbound.batches import Batches
from relay.federation.outbound.certificate import SELF_SIGNED
from relay.federation.outbound.fallbacks import Fallbacks
from relay.federation.outbound.health import RETRY_AFTER_S_MAX, BackoffRange, BreakerState, RelayHealth
from relay.federation.outbound.known_relays import KnownRelays
from relay.federation.outbound.outbox import START, Outboxes
from relay.federation.outbound.outbox_records import OperatorFlags, OutboxFailed
from relay.federation.outbound.post_transport import twin_of
from relay.federation.outbound.readers import FairReader
from relay.federation.outbound.transport import (
    Accepted,
    PostResult,
    QueuedEnvelope,
    Rejected,
    RelayTransport,
    TryAgain,
    allowance_in,
)
from relay.federation.settings import FederationSettings
from rmb_peer.protocol.causes import Cause
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru

PROBES = 3
"""Number of test envelopes, each for a different twin, sent to a failing relay to see whether it has recovered.

Several are sent, since one destination alone may cause the failure.
"""

HELD_MAX = 1000
"""Maximum number of destination twins per remote relay that have their own retry backoff.

If sends to more twins fail, the whole remote relay counts as failing.
"""

STORE_RETRY_S = 1.0
"""Seconds that a `RelaySender` waits before trying again after a Redis error.

It also waits this long while its process does not hold the lock (lease) on the outbox.
"""

PREMATURE_S = 1.0
"""Minimum seconds before a rejected envelope is sent again. Within one second, its post would count as a replay."""

SLEEP_S_MAX = 60.0
"""Maximum seconds for which a `RelaySender` sleeps before it checks the time again.

Its deadlines are in wall clock time, and that clock may change during a sleep.
"""

ONE_DESTINATION = frozenset({"failing", "garbage"})
"""Reasons for a failed send that may affect only one destination twin, for example because its mailbox is full.

`failing` is a server error and `garbage` an unexpected response. Other reasons affect the whole remote relay.
"""

_LOG = get_logger("federation")


def _are_mailboxes_full(troubles: Sequence[tuple[QueuedEnvelope, TryAgain]]) -> bool:
    """Return whether each envelope has met a full mailbox, or was deferred behind one that has."""
    full = {twin_of(queued.data) for queued, trouble in troubles if trouble.cause is Cause.MAILBOX_FULL}
    return all(trouble.reason in ONE_DESTINATION and twin_of(queued.data) in full for queued, trouble in troubles)


class RelaySender:
    """Forwards the envelopes in one remote relay's outbox to that relay.

    Start `run` as a task while this process holds the outbox's lease, the expiring lock that allows only one sender.

    Attributes:
        name: the remote relay's name.
        health: its backoff and circuit breaker state.
    """

    def __init__(
        self,
        name: str,
        outboxes: Outboxes,
        speaker: RelayTransport,
        fallbacks: Fallbacks,
        relays: KnownRelays,
        settings: FederationSettings,
        *,
        health: RelayHealth,
        leased: Callable[[], bool],
        random: Callable[[], float],
        now_s: Callable[[], float],
        is_partner: bool = False,
    ) -> None:
        """Prepare to forward the envelopes in one remote relay's outbox to that relay.

        Args:
            name: the remote relay's normalised name.
            outboxes: the queues per relay.
            speaker: the transport to the relay; closed when `run` ends.
            fallbacks: reroutes envelopes that the relay does not accept, or sends their requesters an error.
            relays: receives delivery counts and health updates.
            settings: the backoff range and circuit breaker threshold.
            health: the relay's failure count and backoff, as last stored in Redis.
            leased: returns whether this process certainly still holds the lock that lets it send from the outbox.
            random: returns numbers in [0, 1).
            now_s: returns Unix seconds.
            is_partner: whether the relay is a partner's, whose rate limit the sites share.
        """
        self.name = name
        self.health = health
        self._outboxes = outboxes
        self._batches = Batches(speaker)
        self._fallbacks = fallbacks
        self._relays = relays
        self._pause = BackoffRange(settings.retry_s_first, settings.retry_s_max)
        self._open_after = settings.open_after
        self._leased = leased
        self._random = random
        self._now_s = now_s
        self._orders = OperatorFlags()
        self._executed_at_s = -math.inf
        self._reader = FairReader(outboxes, name, is_partner=is_partner)
        self._swept = START
        self._expires_at_s = math.inf
        self._last_failure: TryAgain | None = None
        if health.failures:
            self._last_failure = TryAgain(health.reason, health.error)
        self._held: dict[int, tuple[float, TryAgain]] = {}
        """End of each destination twin's retry backoff in Unix seconds, and its cause, by twin id.

        After a failed send to a twin, its envelopes are held back until then.
        """
        self._strikes: Lru[int, int] = Lru(HELD_MAX)
        """The number of consecutive failures of each destination, by twin id."""
        self._wake = asyncio.Event()
        self._stopping = False
        self._is_stale = False

    def wake(self) -> None:
        """Wake the task that forwards this outbox to the remote relay, because new envelopes are queued."""
        self._wake.set()

    def recheck(self) -> None:
        """Read the outbox again from its start, because envelopes may have another route now, or none."""
        self._is_stale = True
        self._wake.set()

    def order(self, orders: OperatorFlags, asked_s: float) -> None:
        """Pass the operator's commands to this sender: pause sending, retry now, or empty the outbox (`drain`).

        Args:
            orders: the commands as read from Redis.
            asked_s: the event loop time of that read. If this sender has executed commands since then, `retry` and
                `drain` are stale and are ignored.
        """
        if asked_s < self._executed_at_s:
            orders = OperatorFlags(paused=orders.paused)
        if orders != self._orders:
            self._orders = orders
            self._wake.set()

    def finish(self) -> None:
        """Ask `run` to stop forwarding, once it has finished the batches of envelopes that it is sending."""
        self._stopping = True
        self._wake.set()

    async def run(self) -> None:
        """Send the outbox's envelopes until `finish` is called."""
        try:
            while not self._stopping:
                if self._wake.is_set():
                    self._wake.clear()
                    self._reader.all_read = False
                try:
                    await self._step()
                    await self._collect()
                except OutboxFailed as error:
                    event(_LOG, logging.WARNING, "cannot process an outbox", relay=self.name, reason=str(error))
                    self._rewind()  # entries already read may be unprocessed
                    await asyncio.sleep(STORE_RETRY_S)
        finally:
            await self._batches.close()

    async def _collect(self) -> None:
        """Handle results until another batch may start. A stop and the operator's commands wait for all results."""
        while self._batches.ids:
            results, has_unsent = await self._batches.collect()
            if has_unsent:
                self._rewind()
            if results:
                await self._handle_results(results)
            if self._batches.has_room and not (self._stopping or self._orders.paused or self._orders.drain):
                return

    async def _step(self) -> None:
        """Execute the operator's pending commands for the outbox, then forward one batch of envelopes, or wait."""
        await self._execute_commands()
        if self._is_stale:
            self._is_stale = False
            self._rewind()
        now_s = self._now_s()
        await self._set_health(self.health.corrected(now_s))
        if not self._leased():
            self._reader.rewind()  # another process may send what was read ahead
            await self._sleep(now_s + STORE_RETRY_S)
        elif self._orders.paused:
            await self._wait(math.inf, None)
        elif now_s < self.health.retry_at_s:
            await self._wait(self.health.retry_at_s, self._last_failure)
        else:
            await self._send(now_s)

    async def _execute_commands(self) -> None:
        orders = self._orders
        if not (orders.retry or orders.drain):
            return
        if orders.drain:
            await self._drain()
        if orders.retry:
            self._held.clear()
            await self._set_health(self.health.at_once())
        self._rewind()
        await self._outboxes.obeyed(self.name)
        self._executed_at_s = asyncio.get_running_loop().time()
        if self._orders == orders:
            self._orders = OperatorFlags(paused=orders.paused)

    # --- sending ------------------------------------------------------------------------------------------------------

    async def _send(self, now_s: float) -> None:
        self._end_holds(now_s)
        if now_s >= self._expires_at_s:
            self._rewind()
        if (page := await self._reader.read(self._batches.ids)) is None:
            await self._sleep(min(self._expires_at_s, self._next_hold_s()))
            return
        gone = list(page.damaged)
        batch = []
        for queued in page.entries:
            if queued.expires_at_s <= now_s:
                if await self._fallbacks.expired(queued):
                    gone.append(queued.id)
            elif await self._fallbacks.barred(self.name, queued):
                gone.append(queued.id)
            elif self._held and (hold := self._held.get(twin_of(queued.data))):
                if await self._fallbacks.failing(self.name, queued, hold[1], whole=False):
                    gone.append(queued.id)
                else:
                    self._expires_at_s = min(self._expires_at_s, queued.expires_at_s)
            else:
                batch.append(queued)
        await self._remove(gone)
        if self.health.state(now_s, self._open_after) is not BreakerState.CLOSED:
            batch = self._probes(batch)
            if batch:
                self._reader.rewind()
        if not batch:
            return
        if self._leased() and not self._is_stale:
            self._batches.start(batch)
        else:
            self._rewind()

    def _end_holds(self, now_s: float) -> None:
        """End the expired backoffs of individual destination twins, and reread the outbox to retry their envelopes."""
        latest_s = now_s + max(self._pause.most_s, RETRY_AFTER_S_MAX)  # a later time means the clock was set back
        over = [twin for twin, (until_s, _) in self._held.items() if not now_s < until_s <= latest_s]
        for twin in over:
            del self._held[twin]
        if over:
            self._rewind()

    def _probes(self, batch: list[QueuedEnvelope]) -> list[QueuedEnvelope]:
        """Select envelopes from `batch` to test whether a failing relay has recovered.

        Up to `PROBES` destination twins are picked at random, and the oldest envelope of each is returned. The choice
        is random because the oldest envelope overall may itself cause the failure.
        """
        first = {twin_of(queued.data): queued for queued in reversed(batch)}
        chosen = sorted(first.values(), key=lambda queued: self._random())[:PROBES]
        ids = {queued.id for queued in chosen}
        return [queued for queued in batch if queued.id in ids]

    async def _handle_results(self, results: Sequence[tuple[QueuedEnvelope, PostResult]]) -> None:
        self._reader.allow(allowance_in([outcome for _, outcome in reversed(results)]), [one for one, _ in results])
        gone: list[str] = []
        troubles: list[tuple[QueuedEnvelope, TryAgain]] = []
        accepted = refused = 0
        for queued, outcome in results:
            if isinstance(outcome, Accepted):
                accepted += 1
                gone.append(queued.id)
                if len(self._strikes):
                    self._strikes.drop(twin_of(queued.data))
            elif isinstance(outcome, TryAgain):
                troubles.append((queued, outcome))
        if accepted:
            self._relays.accepted(self.name, accepted)
        await self._remove(gone)
        for queued, outcome in results:
            if not isinstance(outcome, Rejected):
                continue
            refused += 1
            if await self._fallbacks.is_premature(self.name, queued, outcome):
                troubles.append((queued, TryAgain("failing", outcome.text, PREMATURE_S)))
            else:
                self._relays.attempt_failed(self.name)
                if await self._fallbacks.refused(self.name, queued, outcome):
                    await self._remove([queued.id])
        if troubles:
            self._relays.attempt_failed(self.name)
        whole = next((trouble for _, trouble in troubles if trouble.reason not in ONE_DESTINATION), None)
        if whole is None and troubles and (not (accepted or refused) or len(self._held) >= HELD_MAX):
            whole = troubles[0][1]
        if whole is None:
            await self._set_health(self.health.succeeded())
        elif len(self._held) < HELD_MAX and _are_mailboxes_full(troubles):
            # It counts as a failure, for quotas and the status. But envelopes for other twins must not wait.
            health = self.health.failed(self._now_s(), whole.reason, whole.text, self._pause, self._random)
            await self._set_health(health.at_once())
        else:
            await self._fail(whole)
            return
        for queued, trouble in troubles:
            await self._hold(queued, trouble)

    async def _fail(self, trouble: TryAgain) -> None:
        """Record a send failure that affects the whole remote relay, not just one twin, and start the retry backoff.

        The next attempt reads the outbox from its oldest envelope again.
        """
        self._last_failure = trouble
        now_s = self._now_s()
        before = self.health
        health = before.failed(now_s, trouble.reason, trouble.text, self._pause, self._random, trouble.after_s)
        if before.failures == 0:
            event(_LOG, logging.WARNING, "relay fails", relay=self.name, reason=trouble.text)
        await self._set_health(health)
        self._rewind()

    async def _hold(self, queued: QueuedEnvelope, trouble: TryAgain) -> None:
        """Handle a send failure that affects only the envelope's destination twin, not the whole remote relay.

        Reroute the envelope to another relay of that twin if possible; otherwise delay all sends to the twin with a
        backoff.
        """
        if await self._fallbacks.failing(self.name, queued, trouble, whole=False):
            await self._remove([queued.id])
            return
        now_s = self._now_s()
        twin = twin_of(queued.data)
        self._expires_at_s = min(self._expires_at_s, queued.expires_at_s)
        if twin in self._held:
            return
        strikes = self._strikes.get(twin) or 0
        health = RelayHealth(strikes).failed(now_s, "", "", self._pause, self._random, trouble.after_s)
        self._strikes.put(twin, health.failures)
        self._held[twin] = health.retry_at_s, trouble

    def _next_hold_s(self) -> float:
        return min((until_s for until_s, _ in self._held.values()), default=math.inf)

    # --- waiting ------------------------------------------------------------------------------------------------------

    async def _wait(self, until_s: float, trouble: TryAgain | None) -> None:
        """Clean up the outbox while sending is paused or backing off, then sleep until `until_s` at the latest.

        Expired envelopes are dropped. If `trouble`, the remote relay's last failure, is given, unexpired envelopes are
        rerouted to another relay of their destination twin where possible.
        """
        self._reader.rewind()  # what was read ahead may be removed here
        if self._now_s() >= self._expires_at_s:
            self._rewind()
        while True:
            page = await self._outboxes.read(self.name, self._swept)
            if page.last == self._swept:
                break
            gone = list(page.damaged)
            for queued in page.entries:
                if await self._leaves(queued, trouble):
                    gone.append(queued.id)
                else:
                    self._expires_at_s = min(self._expires_at_s, queued.expires_at_s)
            await self._remove(gone)
            self._swept = page.last
        await self._sleep(min(until_s, self._expires_at_s))

    async def _leaves(self, queued: QueuedEnvelope, trouble: TryAgain | None) -> bool:
        if queued.expires_at_s <= self._now_s():
            return await self._fallbacks.expired(queued)
        if await self._fallbacks.barred(self.name, queued):
            return True
        if trouble is None:
            return False
        lasting = trouble.reason == SELF_SIGNED and not self.health.answered  # otherwise a proxy may be restarting
        return await self._fallbacks.failing(self.name, queued, trouble, whole=True, lasting=lasting)

    async def _drain(self) -> None:
        """Empty the outbox, as the operator's `drain` command asks.

        Each envelope is rerouted to another relay, or else its requester is sent an error.
        """
        text = f"relay {self.name} was given up by the operator of the sender's relay"
        after = START
        newest = await self._outboxes.newest(self.name)
        while True:
            page = await self._outboxes.read(self.name, after, newest)
            if page.last == after:
                return
            for queued in page.entries:
                await self._fallbacks.refused(self.name, queued, Rejected("drained", text))
            await self._remove([*page.damaged, *(queued.id for queued in page.entries)])
            after = page.last

    # --- helpers ------------------------------------------------------------------------------------------------------

    def _rewind(self) -> None:
        """Reset the read positions, so that the outbox is read from its oldest envelope again."""
        self._reader.rewind()
        self._swept = START
        self._expires_at_s = math.inf

    async def _set_health(self, health: RelayHealth) -> None:
        if health == self.health:
            return
        if self.health.failures and not health.failures:
            event(_LOG, logging.INFO, "relay works again", relay=self.name)
            self._last_failure = None
        self.health = health
        self._relays.health_changed(self.name, health)
        await self._outboxes.save(self.name, health.text())

    async def _remove(self, ids: list[str]) -> None:
        """Remove finished envelopes from the outbox, retrying until Redis succeeds so that they are not sent again."""
        while ids:
            try:
                await self._outboxes.remove(self.name, ids)
                return
            except OutboxFailed as error:
                event(_LOG, logging.WARNING, "cannot empty an outbox", relay=self.name, reason=str(error))
                await asyncio.sleep(STORE_RETRY_S)

    async def _sleep(self, until_s: float) -> None:
        """Sleep until `until_s` (Unix seconds) or a call of `wake`, for at most `SLEEP_S_MAX`."""
        pause_s = min(until_s - self._now_s(), SLEEP_S_MAX)
        if pause_s <= 0 or self._stopping or self._batches.ids:  # `_collect` waits for batches
            return
        try:
            async with asyncio.timeout(pause_s):
                await self._wake.wait()
        except TimeoutError:
            return
