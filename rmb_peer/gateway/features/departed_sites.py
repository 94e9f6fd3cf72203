"""Keeps services from getting the requests that a site sent before it was removed, unshared or found to be void."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gateway.features.durable_setup import Queues
from rmb_peer.queues.dead.departed import DepartedRequests
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.exclusions import DELETED
from rmb_peer.runtime.logs import event, get_logger

if TYPE_CHECKING:
    from rmb_peer.gateway.features.returned_sites import ReturnedSites

_RETRY_S = 1.0
_LOG = get_logger("gateway")


class DepartedSites:
    """Has the requests of departed sites moved at the start, and after each departure. A suspension is no departure."""

    def __init__(
        self,
        endpoint: Endpoint,
        registry: Registry,
        queues: Queues,
        returned: "ReturnedSites | None",
        earlier_requests: Callable[[], Awaitable[None]],
        earlier_durable: Callable[[int], Awaitable[None]],
    ) -> None:
        """The last two arguments wait until what was received so far is in its list, as for `CancelCommand`."""
        self._endpoint = endpoint
        self._queues = queues
        self._returned = returned
        self._earlier_requests = earlier_requests
        self._earlier_durable = earlier_durable
        self._requests = DepartedRequests(queues.store, self._on_moved)
        self._searched: set[int] = set()
        self._is_due = asyncio.Event()
        endpoint.gate.watch(self._on_twin)
        queues.rollbacks.listeners.append(self._on_rollback)
        self._void = None
        self._void_changes = 0
        self._none_void_at: int | None = None
        if (view := registry.network()) is not None and (known := registry.known_twins()) is not None:
            from rmb_peer.registry.network.void_sites import VoidSites

            self._void = VoidSites(known, view.key)
            view.void_listeners.append(lambda twins, names: self._on_void_change())

    async def run(self) -> None:
        """Follow the departures until cancelled."""
        self._on_void_change()
        while True:
            self._is_due.clear()
            try:
                await self._search()
            except RegistryUnavailable as error:
                event(_LOG, logging.WARNING, "cannot look for the requests of departed sites", reason=error.detail)
                await asyncio.sleep(_RETRY_S)
            else:
                await self._is_due.wait()

    async def _search(self) -> None:
        void = await self._read_void()
        due = {twin for twin, is_due in void.items() if is_due}
        guests = self._endpoint.guests
        twins = (*self._endpoint.gate.exclusions.current, *(guests.known if guests else ()))
        reasons = {twin: reason for twin in twins if (reason := self._reason(twin))}
        senders = None if self._returned is None else await self._returned.notes(reasons.keys() - void.keys())
        new = (reasons.keys() - self._searched) | due
        self._searched = set(reasons)
        reasons |= {twin: f"its sender, twin {twin}, was admitted only by a replaced signing key" for twin in void}
        if self._returned is not None:  # before the store forgets them, so that a restart skips none
            for twin in await self._requests.twins() - reasons.keys():
                await self._returned.report_letters(twin)
        await self._requests.store(reasons, senders)
        if new:
            await self._move()
            await self._earlier_requests()
            for twin in new:
                await self._earlier_durable(twin)
            while await self._move():
                pass
        if self._void is not None:
            await self._void.note(due, is_due=False)

    async def _read_void(self) -> dict[int, bool]:
        """Return `VoidSites.read`. That scans the whole stored directory, so the usual empty result is remembered."""
        changes = self._void_changes
        if self._void is None or self._none_void_at == changes:
            return {}
        if not (void := await self._void.read()):
            self._none_void_at = changes
        return void

    def _reason(self, twin: int) -> str | None:
        endpoint = self._endpoint
        if (exclusion := endpoint.gate.exclusions.current.get(twin)) is not None:
            has_left = exclusion.state == DELETED and twin != endpoint.who.twin_id
            return f"its sender, twin {twin}, was removed" if has_left else None
        refusal = None if endpoint.guests is None else endpoint.guests.refusal(twin)
        return None if refusal is None or refusal.is_suspended else f"its sender has lost access: {refusal}"

    async def _move(self) -> int:
        if count := await self._requests.move():
            event(_LOG, logging.WARNING, "requests of removed or unshared sites are now dead letters", count=count)
            if self._returned is not None:
                self._returned.reread()
        return count

    def _on_twin(self, twin: int) -> None:
        if self._reason(twin) is None:
            self._searched.discard(twin)
        self._is_due.set()

    def _on_rollback(self) -> None:
        self._searched.clear()
        self._on_void_change()

    def _on_void_change(self) -> None:
        self._void_changes += 1
        self._is_due.set()

    def _on_moved(self, place: str, twin: int, size_bytes: int) -> None:
        self._queues.service_lists.removed(place, twin, size_bytes)
        self._queues.dead_letters.added(size_bytes)
