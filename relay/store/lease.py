"""A lease (a distributed lock with expiry) for work that only one process may do at a time.

An expiring Redis key names the holder, which renews it. So another process takes over a few seconds after the holder
dies, is paused, or loses Redis. The holder stops *before* the key can expire. It counts the lease duration on its own
clock, from the moment it sent the Redis command. Slow replies thus only shorten its lease.

A process may be paused in the middle of a step until after its lease expires. It still finishes that step when it
resumes. So the work must check `held` before each step, and each step must be idempotent.
"""

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, cast

from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import lease_key
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.tasks import end_tasks

LEASE_S = 5.0
"""Seconds after which a lease (an expiring lock in Redis) expires unless its holder renews it.

This is the maximum failover time, and roughly the longest Redis stall that a holder survives.
"""

_STOP_EARLY = 0.2
"""Fraction of the lease duration that the holder leaves unused, as a safety margin.

The holder thus stops its work before another process can acquire the lease.
"""

_RENEW = """
if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
if redis.call('PTTL', KEYS[1]) > ARGV[2] + 60000 then redis.call('PEXPIRE', KEYS[1], ARGV[2] + 60000) end
return 0
"""
"""Lua script that extends the expiry of the lease's key if the caller holds it.

If another holder's key would live far too long, because Redis's clock was set back, the script shortens it.
"""

RELEASE = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call('DEL', KEYS[1])"

_LOG = get_logger("relay.lease")


class Lease:
    """A Redis lease that grants one process the exclusive right to do a named job. Run `keep` as a task.

    Attributes:
        name: the job's name, such as `outbox:relay.example.org`.
    """

    def __init__(
        self,
        store: Store,
        name: str,
        *,
        lease_s: float = LEASE_S,
        now_s: Callable[[], float] | None = None,
    ) -> None:
        """Create the lease without acquiring it.

        Args:
            store: the Redis client; the caller closes it.
            name: the job's name.
            lease_s: the lease duration without renewal.
            now_s: returns monotonic seconds; the event loop's clock by default.
        """
        self.name = name
        self._store: Any = store  # the plain and cluster clients have needlessly different types
        self._key = lease_key(name)
        self._holder = secrets.token_hex(8)  # per instance, so exclusion also holds within one process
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
        try:
            async with asyncio.timeout(self._lease_s / 3):
                taken = await self._eval(_RENEW, self._milliseconds) or await cast(
                    Awaitable[Any], self._store.set(self._key, self._holder, nx=True, px=self._milliseconds)
                )
        except (*STORE_ERRORS, TimeoutError) as error:
            event(_LOG, logging.DEBUG, "cannot acquire or renew a lease", name=self.name, reason=type(error).__name__)
            return self.held
        self._until_s = requested_s + self._lease_s * (1 - _STOP_EARLY) if taken else 0.0
        return self.held

    async def release(self) -> None:
        """Release the lease, so that others need not wait for its expiry. Does nothing if it is not held."""
        self._until_s = 0.0
        try:
            async with asyncio.timeout(self._lease_s / 3):
                await self._eval(RELEASE)
        except (*STORE_ERRORS, TimeoutError) as error:
            event(
                _LOG,
                logging.DEBUG,
                "cannot release a lease; it will expire",
                name=self.name,
                reason=type(error).__name__,
            )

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

    async def _while_held(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        event(_LOG, logging.DEBUG, "lease acquired", name=self.name)
        working = asyncio.create_task(work())
        renewing = asyncio.create_task(self._renew())
        try:
            while self.held and not working.done():  # expires even if `_renew` gets no reply
                await asyncio.wait((working,), timeout=max(0.0, self._until_s - self._now_s()))
        finally:
            await end_tasks((working, renewing))
        if working.cancelled():
            event(_LOG, logging.INFO, "lease lost", name=self.name)
        else:
            await self.release()
            working.result()

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(self._lease_s / 3)
            await self.take()

    async def _eval(self, script: str, *arguments: object) -> Any:
        return await cast(Awaitable[Any], self._store.eval(script, 1, self._key, self._holder, *arguments))

    @property
    def _milliseconds(self) -> int:
        return int(self._lease_s * 1000)
