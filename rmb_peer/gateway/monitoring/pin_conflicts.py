"""Follows the twins whose registry record contradicts their pin, for the gateway's status."""

import time
from collections.abc import Callable
from contextlib import suppress

from rmb_peer.registry.cached import FRESH_S, CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.ticks import next_tick

LOOK_S = 5.0
"""Seconds between two reads of the conflicts, which `twin accept` and other programs change too."""


async def follow_pin_conflicts(cache: CachedRegistry, report: Callable[[list[int]], None]) -> None:
    """Report the ids of the twins that await `twin accept`, until cancelled.

    Each is looked up when it appears and then every `FRESH_S`. That drops a cached record which another program has
    seen contradicted, and ends a conflict that the registry no longer has.
    """
    due_s: dict[int, float] = {}
    while True:
        if (pins := cache.known_twins()) is not None:
            with suppress(RegistryUnavailable):  # the status reports an outage of Redis
                due_s = {twin_id: due_s.get(twin_id, 0.0) for twin_id in await pins.conflicts()}
        report(sorted(due_s))
        for twin_id, at_s in due_s.items():
            if at_s <= time.monotonic():
                due_s[twin_id] = time.monotonic() + FRESH_S
                with suppress(RegistryUnavailable):  # the conflict stays
                    await cache.refresh(twin_id)
        await next_tick(LOOK_S)
