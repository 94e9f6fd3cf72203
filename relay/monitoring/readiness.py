"""The readiness check behind `/readyz`: sends a test message through the relay, at most every few seconds."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from relay.monitoring.probe import PROBE_TWIN, ProbeFailed
from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import write_check_key
from rmb_peer.store.shortages import shortage
from rmb_peer.store.slots import slot_of
from rmb_peer.store.topology import Topology

PROBE_EVERY_S = 3.0
"""Seconds for which `/readyz` reuses the result of a test message, so that clients cannot cause load by polling."""

WRITE_S_MAX = 2.0
"""Timeout of the write with which `ReadinessCheck.watch` checks Redis."""

Answer = tuple[int, dict[str, Any]]
"""The HTTP status and JSON body of a response to the readiness check, `/readyz`."""


class ReadinessCheck:
    """The relay's readiness check (`/readyz`): sends a test message through the relay and briefly caches the result."""

    def __init__(
        self,
        probe: Callable[[], Awaitable[float]],
        clock: Callable[[], float],
        topology: Topology | None,
        *,
        is_retired: Callable[[], bool],
        is_displaced: Callable[[], bool],
    ) -> None:
        """Create the relay's readiness check (`/readyz`); no test message is sent yet.

        Args:
            probe: sends a message through the relay; returns the latency in seconds, or raises `ProbeFailed`.
            clock: returns monotonic seconds.
            topology: the shards, if Redis is a cluster.
            is_retired: returns whether this relay was removed from its network.
            is_displaced: returns whether sites are sent to another relay with this one's key.
        """
        self._probe = probe
        self._clock = clock
        self._topology = topology
        self._one_at_a_time = asyncio.Lock()
        self._last: tuple[float, Answer] | None = None
        self._stopping = False
        self._look = asyncio.Event()
        self.is_retired = is_retired
        self.is_displaced = is_displaced

    def stopping(self) -> None:
        """Mark the relay as shutting down, so that all later readiness checks fail."""
        self._stopping = True

    async def ask(self) -> Answer:
        """Return the status (200 or 503) and body for `/readyz`, from a probe at most `PROBE_EVERY_S` old."""
        if (refusal := self._refusal()) is not None:
            return refusal
        async with self._one_at_a_time:
            if self._last is None or self._clock() - self._last[0] >= PROBE_EVERY_S:
                answer = await self._run_probe()
                self._last = self._clock(), answer
                if self._failure() is not None:
                    self._look.set()
            answer = self._last[1]
        return _stopping() if self._stopping else answer

    def latest(self) -> Answer:
        """Return what is known without waiting, for a scrape, and let `watch` check Redis for the next one."""
        self._look.set()
        return self._refusal() or self._failure() or (200, self._shard_facts())

    async def watch(self, store: Store) -> None:
        """Keep `latest` true even if no client asks `/readyz`. Runs until cancelled.

        A test message counts in the metrics, so one is sent only if Redis or the previous one has failed.
        """
        while True:
            await self._look.wait()
            self._look.clear()
            if self._failure() is not None or not await _accepts_writes(store):
                await self.ask()
            if self._failure() is not None:
                self._look.set()
            await asyncio.sleep(PROBE_EVERY_S)

    def _failure(self) -> Answer | None:
        return self._last[1] if self._last is not None and self._last[1][0] != 200 else None

    def _refusal(self) -> Answer | None:
        if self._stopping:
            return _stopping()
        if self.is_retired():
            return 503, {"status": "failing", "step": "sign in", "reason": "this relay was removed from its network"}
        if self.is_displaced():
            reason = "sites are sent to another relay with this one's key: see `rmb-relay relays`"
            return 503, {"status": "failing", "step": "sign in", "reason": reason}
        return None

    async def _run_probe(self) -> Answer:
        """Send the test message. While only some shards are unavailable, the status is 200 and "degraded".

        Every process sees the same shards, so 503 would make a load balancer cut off the twins of the others too.
        """
        if self._probe_shard_fails_alone():
            return 200, self._shard_facts()
        if self._topology is None and (reason := shortage()) is not None:
            return 503, {"status": "failing", "step": "store", "reason": f"Redis is unavailable: {reason}"}
        try:
            took_s = await self._probe()
        except ProbeFailed as error:
            if self._probe_shard_fails_alone():
                return 200, self._shard_facts()
            return 503, {**self._shard_facts(), "status": "failing", "step": error.step, "reason": str(error)}
        return 200, {"status": "ready", "latency_ms": round(took_s * 1000, 3), **self._shard_facts()}

    def _probe_shard_fails_alone(self) -> bool:
        """Return whether the probe's own shard is unavailable while another one works."""
        shards = self._topology
        return shards is not None and not shards.is_available(slot_of(str(PROBE_TWIN))) and bool(shards.available())

    def _shard_facts(self) -> dict[str, Any]:
        shards = [] if self._topology is None else self._topology.unavailable()
        if not shards:
            return {}
        named = ", ".join(f"slots {shard}" for shard in shards)
        reason = f"Redis shard unavailable ({named}): its twins wait; the relay's log has the address and the cause"
        return {"status": "degraded", "reason": reason, "unavailable_shards": shards}


async def _accepts_writes(store: Store) -> bool:
    """Try a write that changes nothing. A full or read-only Redis would still respond to a ping."""
    try:
        async with asyncio.timeout(WRITE_S_MAX):
            await store.setrange(write_check_key(PROBE_TWIN), 0, "")
    except (*STORE_ERRORS, TimeoutError):
        return False
    return shortage() is None


def _stopping() -> Answer:
    return 503, {"status": "stopping", "step": "stop", "reason": "relay is shutting down"}
