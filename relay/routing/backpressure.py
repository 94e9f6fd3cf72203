"""When the next frame of a sender may be read: senders are slowed down before anything overflows."""

import asyncio
from typing import Any

from relay.limits.twin_rates import Allowance
from relay.routing.exchange import Exchange
from relay.routing.fair_scheduler import SHORT_TURN
from rmb_peer.registry.lookup_queue import LookupQueue

PAUSE_S_MIN = 0.005
"""Shorter pauses are added up: timers are not exact below this."""

TOGETHER_S = 0.01
"""Long pauses end at multiples of this, so that one call to the store serves several senders."""

SPARSE_S = 0.25
"""A sender whose turn has lasted so long is not busy: it gets the next one without waiting."""


class Backpressure:
    """The reading of one sender.

    Attributes:
        pause_s: how long the sender has to pause for those that are behind; grows with what it sends.
        turn_left: envelopes until it needs another turn, see `turns`.
    """

    def __init__(self, exchange: Exchange, lookups: LookupQueue[Any], allowance: Allowance | None) -> None:
        """Start without any debt.

        Args:
            exchange: what all sessions share.
            lookups: envelopes of this sender that wait for a look-up.
            allowance: how fast it may send; `None` for no limit.
        """
        self.pause_s = 0.0
        self.turn_left = SHORT_TURN
        self._turn_began_s = exchange.now_s()
        self._exchange = exchange
        self._lookups = lookups
        self._allowance = allowance
        self._slowed_since_s: float | None = None

    @property
    def has_room(self) -> bool:
        """Whether `room` need not be asked."""
        exchange = self._exchange
        if self.turn_left <= 0:
            return False
        if self._allowance is not None and self._allowance.wait_s(exchange.now_s()) >= PAUSE_S_MIN:
            return False
        others_have_room = exchange.federation is None or exchange.federation.has_room
        return self.pause_s < PAUSE_S_MIN and self._lookups.has_room and exchange.delivery.has_room and others_have_room

    def reads_on(self) -> bool:
        """`has_room`, asked before each frame that is read at once: the sender is not slowed down any more."""
        if not self.has_room:
            return False
        self._slowed_since_s = None
        return True

    async def room(self, held_since_s: float | None = None) -> None:
        """Wait while more of this sender's envelopes are held than may be, or it sends too fast.

        Args:
            held_since_s: since when what comes next has been waiting, by the event loop's clock; `None` if that cannot
                be known, because it is still in the kernel.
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

    async def _slow_down(self, debt_s: float, held_since_s: float | None) -> None:
        """The twin sends too fast: wait until it owes nothing, but for `slow_s_max` at most.

        What has been held back for that long is read, and refused. Where that time cannot be known, it is taken to be
        as long as the client has been slowed down: its pings wait behind its envelopes. No window bounds what such a
        client sends, so it takes turns with all others like it.
        """
        assert self._exchange.rates is not None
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
            await asyncio.sleep(pause_s)
