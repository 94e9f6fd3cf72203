"""Backpressure on senders: reading is throttled before any queue overflows."""

import asyncio
from typing import Any

from relay.limits.twin_rates import TwinBuckets
from relay.routing.exchange import Exchange
from relay.routing.fair_scheduler import SHORT_TURN
from rmb_peer.registry.lookup_queue import LookupQueue

PAUSE_S_MIN = 0.005
"""Minimum throttling delay; shorter delays are accumulated, because timers are not that precise."""

TOGETHER_S = 0.01
"""Time step, in seconds, to which the end of a long rate-limit pause is rounded up.

Throttled senders then resume together, and their envelopes share one Redis call.
"""

SPARSE_S = 0.25
"""Threshold, in seconds, below which a sender counts as busy: it used up its round-robin turn faster than this.

A busy sender must queue in `FairScheduler` for its next turn. A slower sender gets its next turn immediately.
"""


class Backpressure:
    """Flow control for one sender, which decides when the relay may read its next frame.

    Attributes:
        pause_s: the accumulated seconds for which reading must pause because the sender's receivers are lagging.
        turn_left: how many more envelopes may be read before the sender must wait for its next turn in the round-robin
            among senders; see `fair_scheduler`.
    """

    def __init__(
        self, exchange: Exchange, lookups: LookupQueue[Any], allowance: TwinBuckets | None, twin: int = 0
    ) -> None:
        """Create the flow control for a new connection.

        Args:
            exchange: what all sessions share for routing, such as the mailbox delivery, federation and clock.
            lookups: this sender's envelopes that wait for a registry lookup.
            allowance: the token buckets of the sender's rate limit; `None` for no limit.
            twin: the sender, if it is a client.
        """
        self._twin = twin
        self.pause_s = 0.0
        self.turn_left = SHORT_TURN
        self._checked_at: int | None = None
        """The value of `turn_left` when the queues of writes to Redis last had room. Each write lowers `turn_left`."""
        self._turn_began_s = exchange.now_s()
        self._exchange = exchange
        self._lookups = lookups
        self._allowance = allowance
        self._slowed_since_s: float | None = None

    @property
    def has_room(self) -> bool:
        """Whether the relay may read the sender's next frame immediately.

        This is false if a routing queue is full, the sender is throttled, or its round-robin turn is used up. The
        queues of writes to Redis are checked again only after the sender has added to them.
        """
        exchange = self._exchange
        if self.turn_left <= 0 or self.pause_s >= PAUSE_S_MIN or not self._lookups.has_room:
            return False
        if self._allowance is not None and self._allowance.wait_s(exchange.now_s()) >= PAUSE_S_MIN:
            return False
        if self._checked_at != self.turn_left:
            if not exchange.delivery.has_room or not (exchange.federation is None or exchange.federation.has_room):
                return False
            self._checked_at = self.turn_left
        return True

    def reads_on(self) -> bool:
        """Return whether the relay may read the sender's next frame immediately.

        If so, also reset the timer that measures how long the sender has been throttled.
        """
        if not self.has_room:
            return False
        self._slowed_since_s = None
        return True

    async def room(self, held_since_s: float | None = None) -> None:
        """Wait until the relay may read the next frame from this sender's connection.

        The queues for registry lookups, mailbox writes and other relays must have capacity. The sender must also be
        within its rate limit, and have its turn in the round-robin among busy senders.

        Args:
            held_since_s: the event loop time since which the next envelopes have been queued; `None` if unknown,
                because they are still in the kernel's buffer.
        """
        exchange = self._exchange
        await self._lookups.room()
        await exchange.delivery.room()
        if exchange.federation is not None:
            await exchange.federation.room()
        if self.pause_s >= PAUSE_S_MIN:
            pause_s, self.pause_s = self.pause_s, 0.0
            await asyncio.sleep(pause_s)
        if self._allowance is not None and (debt_s := self._allowance.wait_s(exchange.now_s())) >= PAUSE_S_MIN:
            if debt_s >= self._allowance.tolerated_s:
                await self._slow_down(debt_s, held_since_s)
        else:
            self._slowed_since_s = None
        if self.turn_left <= 0:
            is_busy = exchange.now_s() - self._turn_began_s < SPARSE_S
            self.turn_left = await exchange.turns.take(exchange.delivery.unstored) if is_busy else SHORT_TURN
            self._turn_began_s = exchange.now_s()
            self._checked_at = None

    async def _slow_down(self, debt_s: float, held_since_s: float | None) -> None:
        """Pause reading from a sender that is over its rate limit.

        Envelopes are held back for at most `slow_s_max` seconds, and are then read and rejected.

        For a client without a flow control window, that time counts from the start of the throttling, because its pings
        are stuck behind its envelopes. Once the time is up, such a client is read at a low rate. All clients over their
        limit share that rate.

        Args:
            debt_s: seconds until the sender is within its limit again; the longest pause.
            held_since_s: when the sender's next envelopes were queued; `slow_s_max` counts from this time. `None` for a
                client without a flow control window.
        """
        assert self._exchange.rates is not None and self._allowance is not None
        now_s = asyncio.get_running_loop().time()
        if self._slowed_since_s is None:
            self._slowed_since_s = now_s
        since_s = self._slowed_since_s if held_since_s is None else held_since_s
        pause_s = min(debt_s, since_s + self._exchange.rates.slow_s_max - now_s)
        if pause_s <= 0 and held_since_s is None:
            pause_s = self._exchange.rates.excess_wait_s(debt_s, now_s)
        if pause_s > 4 * TOGETHER_S:
            pause_s += -(now_s + pause_s) % TOGETHER_S
        if pause_s > 0:
            self.turn_left = 0
            self._exchange.metrics.slowed_s += pause_s
            setting = self._allowance.setting(self._exchange.now_s())
            self._exchange.metrics.note_throttled(setting, pause_s, twin=self._twin)
            await asyncio.sleep(pause_s)
