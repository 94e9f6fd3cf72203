"""Decides which relay process forwards the envelopes of each outbox.

Each outbox has a lease, which is an expiring Redis lock. Any process may acquire a free lease. The holder runs the task
that sends from that outbox.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from relay.federation.outbound.fallbacks import Fallbacks
from relay.federation.outbound.known_relays import KnownRelays
from relay.federation.outbound.outbox import Outboxes
from relay.federation.outbound.outbox_records import OutboxFailed, OutboxView
from relay.federation.outbound.sender import RelaySender
from relay.federation.outbound.transport import RelayTransport
from relay.federation.settings import FederationSettings
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger

if TYPE_CHECKING:
    from relay.directory.border import Border

IDLE_S = 60.0
"""Seconds for which an outbox may stay empty before its forwarding task stops.

The outbox is then no longer polled.
"""

FINISH_S_MAX = 3.0
"""Seconds that shutdown waits for the envelopes being sent to other relays; unacknowledged ones are resent later."""

_LEASE_PART = 0.8
"""Fraction of an outbox lock's TTL during which this process may send from that outbox.

The lock lets only one relay process send at a time. The rest of the TTL is a margin for clock drift and slow replies
from Redis.
"""

_LOG = get_logger("federation")


class SenderPool:
    """Pool of tasks that forward envelopes to other relays, one for each outbox whose lock this process holds.

    Start `run` as a task; call `close` before cancelling it.
    """

    def __init__(
        self,
        outboxes: Outboxes,
        relays: KnownRelays,
        fallbacks: Fallbacks,
        speaker_for: Callable[[str], RelayTransport],
        settings: FederationSettings,
        *,
        random: Callable[[], float],
        now_s: Callable[[], float],
        border: "Border | None",
    ) -> None:
        """Create the pool of tasks that forward queued envelopes, one task per remote relay.

        Args:
            outboxes: the queues per relay.
            relays: the table in which each relay's queue size and failures are recorded.
            fallbacks: reroutes envelopes that a relay does not accept, or sends their requesters an error.
            speaker_for: creates the object that sends envelopes to the named relay, by WebSocket or HTTP POST.
            settings: the outbound federation settings.
            random: returns numbers in [0, 1).
            now_s: returns Unix seconds.
            border: knows the partners' relays, in a named network.
        """
        self._border = border
        self._outboxes = outboxes
        self._relays = relays
        self._fallbacks = fallbacks
        self._speaker_for = speaker_for
        self._settings = settings
        self._random = random
        self._now_s = now_s
        self._senders: dict[str, tuple[RelaySender, asyncio.Task[None]]] = {}
        self._leased_until: dict[str, float] = {}
        self._idle_since: dict[str, float] = {}
        self._poll_now = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        if border is not None:
            border.listeners.append(self.recheck)

    async def run(self) -> None:
        """Keep a forwarding task running for each outbox that this process is responsible for. Runs until cancelled.

        It polls the outboxes to decide which tasks to start or stop. It also renews the Redis locks that let this
        process forward each outbox.
        """
        self._tasks = [asyncio.create_task(self._poll_forever()), asyncio.create_task(self._listen())]
        try:
            await asyncio.gather(*self._tasks)
        finally:
            await end_tasks(self._tasks)

    async def close(self) -> None:
        """Wait for envelopes in flight, then stop the forwarding tasks and release their outboxes' locks.

        Idempotent.
        """
        await end_tasks(self._tasks)
        senders, self._senders = self._senders, {}
        for sender, _ in senders.values():
            sender.finish()
        if senders:
            tasks = [task for _, task in senders.values()]
            await asyncio.wait(tasks, timeout=FINISH_S_MAX)
            await end_tasks(tasks)
        for name in senders:
            try:
                await self._outboxes.release(name)
            except OutboxFailed as error:
                event(_LOG, logging.DEBUG, "a lease is left to expire", relay=name, reason=str(error))

    def wake(self, name: str) -> None:
        """Tell the task that forwards to the relay `name` that new envelopes are queued.

        If this process has no such task, check Redis at once for outboxes that need one.
        """
        running = self._senders.get(name)
        if running is not None:
            running[0].wake()
        else:
            self._poll_now.set()

    def recheck(self) -> None:
        """Make each forwarding task check its queued envelopes again; see `RelaySender.recheck`."""
        for sender, _ in self._senders.values():
            sender.recheck()

    async def _poll_forever(self) -> None:
        while True:
            self._poll_now.clear()
            try:
                await self._poll()
            except OutboxFailed as error:
                event(_LOG, logging.WARNING, "cannot poll the outboxes", reason=str(error))
            try:
                async with asyncio.timeout(self._settings.look_s):
                    await self._poll_now.wait()
            except TimeoutError:
                continue

    async def _listen(self) -> None:
        async for name in self._outboxes.calls():
            self.wake(name)

    async def _poll(self) -> None:
        clock = asyncio.get_running_loop().time
        names = (await self._outboxes.names())[: 2 * self._settings.remotes_max]
        asked_s = clock()
        views = await self._outboxes.poll(names, self._settings.lease_ms)
        before = self._relays.views
        known = {name: before[name] for name in names if name in before} | views  # a shard may not have responded
        some_waited = self._relays.count > 0
        self._relays.update(known)
        if some_waited and not self._relays.count:
            await self._outboxes.forget_shares()
        leased_until = asked_s + _LEASE_PART * self._settings.lease_ms / 1000
        for name in [name for name in self._senders if name not in known or not known[name].mine]:
            await self._end_sender(name)
        for name, view in views.items():
            if view.mine:
                self._leased_until[name] = leased_until
                self._keep_sender(name, view, asked_s)
            await self._forget_idle(name, view, clock())

    def _keep_sender(self, name: str, view: OutboxView, asked_s: float) -> None:
        running = self._senders.get(name)
        if running is not None and running[1].done():
            error = None if running[1].cancelled() else running[1].exception()
            event(_LOG, logging.ERROR, "a sender ended, starting another", relay=name, reason=repr(error))
            running = None
        if running is None:
            running = self._senders[name] = self._start_sender(name, view)
        running[0].order(view.orders, asked_s)
        if view.count:
            running[0].wake()

    def _start_sender(self, name: str, view: OutboxView) -> tuple[RelaySender, "asyncio.Task[None]"]:
        clock = asyncio.get_running_loop().time
        sender = RelaySender(
            name,
            self._outboxes,
            self._speaker_for(name),
            self._fallbacks,
            self._relays,
            self._settings,
            health=self._relays.saved_health(view),
            leased=lambda: clock() < self._leased_until.get(name, 0.0),
            random=self._random,
            now_s=self._now_s,
            is_partner=self._border is not None and self._border.is_outbox(name),
        )
        return sender, asyncio.create_task(sender.run(), name=f"relay {name}")

    async def _end_sender(self, name: str) -> None:
        _, task = self._senders.pop(name)
        self._leased_until.pop(name, None)
        self._relays.sender_ended(name)
        await end_tasks([task])

    async def _forget_idle(self, name: str, view: OutboxView, now: float) -> None:
        """Stop the task that forwards to the relay `name` once its outbox has been empty for `IDLE_S`.

        That relay's failure count and backoff stay in Redis.
        """
        if view.count or view.orders.paused or (view.owner and not view.mine):
            self._idle_since.pop(name, None)
        elif now - self._idle_since.setdefault(name, now) > IDLE_S:
            del self._idle_since[name]
            if name in self._senders:
                await self._end_sender(name)
                await self._outboxes.release(name)
            await self._outboxes.forget(name)
