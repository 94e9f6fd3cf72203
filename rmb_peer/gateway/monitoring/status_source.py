"""The data source of a gateway's status page, backed by its `StatusCollector` and Redis."""

import asyncio
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from redis.exceptions import RedisError

from rmb_peer.gateway.builtin_commands.offered_commands import read_offered
from rmb_peer.gateway.monitoring.status import StatusProvider
from rmb_peer.gateway.monitoring.status_searches import read_messages, read_search
from rmb_peer.gateway.monitoring.status_tables import Activity
from rmb_peer.gateway.monitoring.status_view import SERIES, numbers_of, view_of
from rmb_peer.inspection.dead_groups import letter_groups
from rmb_peer.inspection.gateway_rows import NoGateway
from rmb_peer.inspection.queue_summary import Queue
from rmb_peer.inspection.recent_messages import recent_messages
from rmb_peer.inspection.retries import SAMPLE_MAX, with_later
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.monitoring.status_page.routes import Source, SourceUnavailable
from rmb_peer.monitoring.status_page.view import View
from rmb_peer.store.connection import ANSWER_S_MAX
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import open_synchronous_redis

LISTED_MAX = 10
"""Number of recent messages, and of dead letters, that the status page lists."""

GROUPED_MAX = 2000
"""Number of the newest dead letters that the status page groups."""

REST = 20
"""Factor that limits how often the status page scans Redis for queue lengths.

Scans are at least this many times the last scan's duration apart. A scan takes seconds with a million keys.
"""

REST_S_MAX = 120.0
"""Maximum seconds between two scans. One during which the gateway or Redis was frozen seems to take very long."""

_Stored = tuple[dict[str, Any], list[Queue] | None, str | None, Activity | None]
"""What the page shows from Redis: `StoreReader.site_facts`, its queues, its problem, and the gateway's activity."""


class GatewaySource:
    """An adapter that supplies the status page with a gateway's state, queue depths and message timelines."""

    def __init__(self, observation: StatusProvider, redis_url: str) -> None:
        """Create the source of the status page's data.

        `observation` supplies the gateway's status. Redis at `redis_url` is queried only while the page is being
        viewed.
        """
        self._collector = observation
        self._redis_url = redis_url
        self._one_at_a_time = asyncio.Lock()
        """Lock that allows one search at a time.

        Each scans whole streams in a thread, so running several at once would only be slower. The view does not wait
        for it, since the page would report that silence.
        """
        self._stored: _Stored = {}, None, None, None
        self._next_scan_s = 0.0

    def source(self) -> Source:
        """Return the data source for the gateway's web status page.

        It holds the chart definitions and the functions that build the page's content, read the chart values, and
        search for messages.
        """
        return Source(self._view, self._numbers, SERIES, self._find, messages=self._messages)

    async def _numbers(self) -> Mapping[str, float]:
        return numbers_of(self._collector.live())

    async def _view(self) -> View:
        readiness = await self._collector.readiness()
        began_s = time.monotonic()
        if began_s >= self._next_scan_s:
            self._stored = await asyncio.to_thread(self._read_store)
            self._next_scan_s = began_s + min(REST * (time.monotonic() - began_s), REST_S_MAX)
        facts, queues, problem, activity = self._stored
        parts = self._collector.parts
        twin = None if parts is None else parts.endpoint.who.twin_id
        live = self._collector.live() | facts
        return view_of(live, twin, (readiness.ready, readiness.facts), queues, problem, activity)

    async def _find(self, name: str) -> dict[str, Any]:
        return await self._search(partial(read_search, name))

    async def _messages(self, wanted: Mapping[str, str]) -> dict[str, Any]:
        return await self._search(partial(read_messages, wanted))

    async def _search(self, read: Callable[[StoreReader], dict[str, Any]]) -> dict[str, Any]:
        def run() -> dict[str, Any]:
            with open_synchronous_redis(self._redis_url, answer_s_max=ANSWER_S_MAX) as redis:
                return read(StoreReader(redis))

        async with self._one_at_a_time:
            try:
                return await asyncio.to_thread(run)
            except NoGateway as error:
                raise SourceUnavailable(str(error)) from None
            except RedisError as error:
                raise SourceUnavailable(f"Redis does not respond: {reason_of(error)}") from None

    def _read_store(self) -> _Stored:
        with open_synchronous_redis(self._redis_url, answer_s_max=ANSWER_S_MAX) as redis:
            store = StoreReader(redis)
            try:
                facts = store.site_facts()
                queues = store.with_failing_attempts(lambda: with_later(store.queues(), store, SAMPLE_MAX))
                problem = store.problem()
            except RedisError as error:
                return {"store_trouble": reason_of(error)}, None, None, None
            try:
                offered = asyncio.run(read_offered(partial(asyncio.to_thread, redis.execute_command)))
                workers = {one.command: one.workers for one in offered.commands}
                recent = recent_messages(store, LISTED_MAX)
                letters = store.newest_letters(LISTED_MAX)
                names = store.site_names()
                groups = letter_groups(store.latest_letters(GROUPED_MAX), names)
                return facts, queues, problem, Activity(names, workers, recent, letters, groups)
            except RedisError as error:
                return facts, queues, problem or f"did not return the services and messages: {reason_of(error)}", None
