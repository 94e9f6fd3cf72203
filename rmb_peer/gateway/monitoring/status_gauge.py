"""The gateway's gauge of problems. Some show only in a scan of Redis, which must not make a scrape slow or costly."""

import asyncio
import time
from typing import Any

from redis.exceptions import RedisError

from rmb_peer.gateway.monitoring.status import StatusProvider
from rmb_peer.inspection.health import gateway_problems
from rmb_peer.inspection.queue_summary import Queue
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.monitoring import prometheus
from rmb_peer.runtime.problems import Problem, problems_gauge
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import open_synchronous_redis

WAIT_S = 0.5
"""Seconds that a scrape waits for the scan that it starts. After that, it uses the previous scan."""

PAUSE_S_MIN = 5.0
"""Minimum seconds between two scans, because scrapes need no token."""

PAUSE_FACTOR = 50
PAUSE_S_MAX = 20.0
"""A successful scan is followed by a pause of this many times its duration, but of at most these seconds.

A longer pause would let a problem that has ended still raise an alert.
"""

ANSWER_S_MAX = 5.0
"""Timeout of each Redis command. It is short, because the process cannot exit during a scan."""


class ProblemsGauge:
    """The source of `rmb_problems`. It reads Redis only while it is being scraped."""

    def __init__(self, status: StatusProvider, redis_url: str) -> None:
        self._status = status
        self._redis_url = redis_url
        self._stored: tuple[dict[str, Any], str | None, list[Queue]] = {}, None, []
        self._scanning: asyncio.Task[None] | None = None
        self._next_scan_s = 0.0

    async def text(self) -> bytes:
        """Return the gauge in the Prometheus text format."""
        return "".join(f"{line}\n" for line in prometheus.family(*problems_gauge(await self.problems()))).encode()

    async def problems(self) -> list[Problem]:
        """Return the problems that the gauge counts."""
        if (self._scanning is None or self._scanning.done()) and time.monotonic() >= self._next_scan_s:
            self._scanning = asyncio.create_task(asyncio.to_thread(self._scan))
            await asyncio.wait([self._scanning], timeout=WAIT_S)
        facts, store_problem, queues = self._stored
        return list(gateway_problems(self._status.live() | facts, store_problem, queues))

    def _scan(self) -> None:
        began_s = time.monotonic()
        pause_s = PAUSE_S_MIN
        try:
            with open_synchronous_redis(self._redis_url, answer_s_max=ANSWER_S_MAX) as redis:
                store = StoreReader(redis)
                self._stored = store.site_facts(), store.problem(), store.waiting_queues()
            pause_s = max(pause_s, min(PAUSE_S_MAX, PAUSE_FACTOR * (time.monotonic() - began_s)))
        except RedisError as error:
            self._stored = {"store_trouble": reason_of(error)}, None, []
        self._next_scan_s = time.monotonic() + pause_s
