"""Holds the requests that wait for a site name, and the later ones that may be for the same site.

Which site that is shows only when the name is resolved. But a twin that has another name is not that site, so its
requests go on.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine

from rmb_peer.gateway.sending.outbox_writer import OutboxEntryTracker
from rmb_peer.gateway.sending.outgoing import Outgoing
from rmb_peer.queues.base import UNRESOLVED
from rmb_peer.registry.name_queue import LOOKUPS_MAX
from rmb_peer.registry.site_names import SiteNames


class HeldRequests:
    """Releases requests in their order per site. Each has one index. The caller limits their number."""

    def __init__(
        self,
        names: SiteNames,
        release: Callable[[dict[Outgoing, OutboxEntryTracker]], Awaitable[None]],
        spawn: Callable[[Coroutine[None, None, None]], object],
    ) -> None:
        self._names = names
        self._release = release
        self._spawn = spawn
        self._held: dict[Outgoing, OutboxEntryTracker] = {}
        self._unresolved: dict[Outgoing, str] = {}
        self._is_nameless: dict[int, bool] = {}
        """For each twin whose name was asked for, whether the registry has said that it has none."""
        self._changed = asyncio.Event()
        self._slots = asyncio.Semaphore(LOOKUPS_MAX)

    def busy(self) -> bool:
        """Return whether requests are held, so that later ones must pass through `put`."""
        return bool(self._held)

    def put(self, plan: Outgoing, tracker: OutboxEntryTracker) -> None:
        """Append a request. One without a twin id stays until it is passed to `resolved`."""
        if not self._held:
            self._spawn(self._run())
        self._held[plan] = tracker
        if plan.name is not None and plan.twin(0) == UNRESOLVED:
            self._unresolved[plan] = plan.name
        self._changed.set()

    def resolved(self, plan: Outgoing) -> None:
        """Note that a request has got its twin id, or its `problem`."""
        del self._unresolved[plan]
        self._changed.set()

    async def _run(self) -> None:
        while self._held:
            await self._changed.wait()
            self._changed.clear()
            ready = self._ready()
            await self._release(ready)
            for plan in ready:
                del self._held[plan]
        self._is_nameless.clear()

    def _ready(self) -> dict[Outgoing, OutboxEntryTracker]:
        ready = {}
        open_names: set[str] = set()
        blocked: set[int | None] = set()
        for plan, tracker in self._held.items():
            twin = plan.twin(plan.indices[0])
            if (name := self._unresolved.get(plan)) is not None:
                open_names.add(name)
                blocked.add(self._names.pinned_id(name))
            elif not plan.problem and (twin in blocked or plan.name in open_names or self._may_have(twin, open_names)):
                blocked.add(twin)
            else:
                ready[plan] = tracker
        return ready

    def _may_have(self, twin: int, names: set[str]) -> bool:
        """Return whether a twin may have one of these names. Ask for its name if that is unknown."""
        if not names:
            return False
        if (name := self._names.peek_name(twin)) is not None:
            return name in names
        if twin not in self._is_nameless:
            self._is_nameless[twin] = False
            self._spawn(self._ask_name(twin))
        return not self._is_nameless[twin]

    async def _ask_name(self, twin: int) -> None:
        async with self._slots:
            name = await self._names.name_of(twin) if twin in self._is_nameless else None
        if twin in self._is_nameless:
            self._is_nameless[twin] = name is None and not self._names.was_unanswered(twin)
            self._changed.set()
