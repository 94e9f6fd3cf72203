"""Fails the scheduled messages that the access rules have come to deny while they wait."""

import asyncio
import time
from contextlib import suppress

from rmb_peer.endpoint.gate import Gate
from rmb_peer.gateway.features.durable_setup import Queues
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.queues.lists.retry_census import REST_FACTOR
from rmb_peer.queues.received.search import DeniedSearch
from rmb_peer.registry.network_view import NetworkView
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.store.exceptions import ResponseError

REST_S_MIN = 2.0
"""Least seconds between two searches, unless the rules change. A denial may become certain without any event."""


class DeniedSchedules:
    """Searches the retry set in paced steps, while it has scheduled messages."""

    def __init__(self, gate: Gate, view: NetworkView | None, queues: Queues) -> None:
        self._gate = gate
        self._view = view
        self._queues = queues
        self._search = DeniedSearch(queues.store, self._is_denied)
        self._is_due = asyncio.Event()
        gate.watch(lambda twin: None, self._is_due.set)

    async def run(self) -> None:
        """Follow the rules until cancelled."""
        await self._queues.service_lists.is_counted.wait()
        while True:
            self._is_due.clear()
            began_s = time.monotonic()
            at = 0
            with suppress(ResponseError):  # the key has another type, which the janitor reports
                while at >= 0 and self._queues.service_lists.scheduled.count:
                    at = await self._search.step(at)
            await is_set_within(self._is_due, max(REST_S_MIN, REST_FACTOR * (time.monotonic() - began_s)))

    def _is_denied(self, twin: int, command: str) -> bool:
        """Return whether a denial is certain. A suspension is none, and a removal is left to `DepartedSites`."""
        view = self._view
        if view is not None and (view.pending is not None or COMMON not in view.loaded):
            return False  # the twin may be a guest
        gate = self._gate
        return not (gate.why_unreachable(twin) or gate.allows(twin, command) or gate.policy.is_undecided(twin, command))
