"""A lease (a distributed lock with expiry) for work that only one process may do at a time.

An expiring Redis key names the holder, which renews it. So another process takes over a few seconds after the holder
dies, is paused, or loses Redis. The holder stops *before* the key can expire. It counts the lease duration on its own
clock, from the moment it sent the Redis command. Slow replies thus only shorten its lease.

A process may be paused in the middle of a step until after its lease expires. It still finishes that step when it
resumes. So the work must check `held` before each step, and each step must be idempotent. A
`RedisLease` needs neither for its writes to Redis.
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from redis.exceptions import RedisClusterException, RedisError

from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.concurrency.ticks import next_tick
from rmb_peer.runtime.logs import event, get_logger

LEASE_S = 5.0
"""Seconds after which a lease (an expiring lock in Redis) expires unless its holder renews it.

This is the maximum failover time, and roughly the longest Redis stall that a holder survives.
"""

_STOP_EARLY = 0.2
"""Fraction of the lease duration that the holder leaves unused, as a safety margin.

The holder thus stops its work before another process can acquire the lease.
"""

T = TypeVar("T")

_LOG = get_logger("lease")


class BaseLease(ABC):
    """A Redis lease that grants one process the exclusive right to do a named job. Run `keep` as a task.

    Subclasses supply the Redis commands.

    Attributes:
        name: the job's name, such as `outbox:relay.example.org`.
    """

    def __init__(
        self,
        name: str,
        *,
        lease_s: float = LEASE_S,
        now_s: Callable[[], float] | None = None,
    ) -> None:
        """Create the lease without acquiring it.

        Args:
            name: the job's name.
            lease_s: the lease duration without renewal.
            now_s: returns monotonic seconds; the event loop's clock by default.
        """
        self.name = name
        self._lease_s = lease_s
        self._now_s = now_s or asyncio.get_running_loop().time
        self._until_s = 0.0

    @property
    def held(self) -> bool:
        """Whether this instance certainly holds the lease at this moment."""
        return self._now_s() < self._until_s

    async def take(self) -> bool:
        """Acquire the lease if it is free, or renew it if already held; return whether it is held now.

        If Redis does not respond, a held lease stays valid until it expires.
        """
        requested_s = self._now_s()
        taken = await self._attempt(self._claim())
        if taken is None:
            return self.held
        self._until_s = requested_s + self._lease_s * (1 - _STOP_EARLY) if taken else 0.0
        if self.held:
            return True
        if taken:  # this process was paused. Unless it ends the term, later attempts would only try to renew it
            await self.release()
        return False

    async def release(self) -> None:
        """Release the lease, so that others need not wait for its expiry. Does nothing if it is not held."""
        self._until_s = 0.0
        await self._attempt(self._give_up())

    async def keep(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Compete for the lease and run `work` while it is held, until cancelled.

        Args:
            work: started when the lease is acquired, and cancelled when it is lost. If it returns, the lease is
                released and acquired again after a delay. Its exceptions propagate.
        """
        try:
            while True:
                if await self.take():
                    await self._while_held(work)
                await asyncio.sleep(self._lease_s / 3)
        finally:
            await self.release()

    async def renew_until_lost(self) -> None:
        """Keep renewing the lease, and return as soon as it is no longer certainly held."""
        renewing = asyncio.create_task(self._renew())
        try:
            while self.held and not renewing.done():  # expires even if `_renew` gets no reply
                await asyncio.wait((renewing,), timeout=max(0.0, self._until_s - self._now_s()))
        finally:
            await end_tasks((renewing,))
        if not renewing.cancelled():
            renewing.result()

    @abstractmethod
    async def _claim(self) -> bool:
        """Acquire or renew the lease in Redis, and return whether that succeeded."""

    @abstractmethod
    async def _give_up(self) -> None:
        """Delete the lease in Redis if this instance holds it."""

    async def _attempt(self, step: Awaitable[T]) -> T | None:
        """Return the result of `step`, or `None` if Redis fails or is too slow."""
        try:
            async with asyncio.timeout(self._lease_s / 3):
                return await step
        except (RedisError, RedisClusterException, OSError) as error:
            event(_LOG, logging.DEBUG, "cannot update a lease", name=self.name, reason=type(error).__name__)
            return None

    async def _while_held(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        event(_LOG, logging.DEBUG, "lease acquired", name=self.name)
        working = asyncio.create_task(work())
        renewing = asyncio.create_task(self.renew_until_lost())
        try:
            await asyncio.wait((working, renewing), return_when=asyncio.FIRST_COMPLETED)
        finally:
            await end_tasks((working, renewing))
        await self.release()
        if working.cancelled():
            event(_LOG, logging.INFO, "lease lost", name=self.name)
        else:
            working.result()

    async def _renew(self) -> None:
        while True:
            await next_tick(self._lease_s / 5)
            if not await self.take():
                return

    @property
    def _milliseconds(self) -> int:
        return int(self._lease_s * 1000)
