"""Applies suspensions to a running relay process.

The relay that hosts the registry publishes its suspensions there. Each process does so for every change that it sees,
which is idempotent. So it also covers suspensions made while no relay was running.
"""

from collections.abc import Callable, Container
from contextlib import suppress

from relay.registry.exclusions import ExclusionStore
from relay.signin import suspensions
from relay.signin.admission import AdmissionRule
from relay.signin.suspensions import Suspensions
from relay.store.client import STORE_ERRORS, Store
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.ticks import next_tick


class Enforcement:
    """Keeps the suspended twins of an admission rule up to date.

    Attributes:
        published: the suspended twins, if the registry publishes them to other relays and to gateways.
    """

    def __init__(self, rule: AdmissionRule, store: Store, hosted: ExclusionStore | None) -> None:
        """Follow the suspensions in `store`; `hosted` is given if this relay hosts the registry."""
        self._suspensions = Suspensions(store)
        self._hosted = hosted if hosted is not None and hosted.published else None
        self._unpublished: set[int] = set()
        self._must_compare = False
        rule.suspended = self._suspensions.current
        self.published: Container[int | None] = () if self._hosted is None else self._suspensions.current

    async def run(self, on_change: Callable[[int], None]) -> None:
        """Apply each change of the suspensions, until cancelled."""
        while True:
            await next_tick(suspensions.LOOK_EVERY_S)
            await self.sync(on_change)

    async def sync(self, on_change: Callable[[int], None]) -> None:
        """Apply and publish the latest changes. If Redis fails, keep the known state; the next call catches up.

        `on_change` is called with each twin whose state may have changed.
        """
        with suppress(*STORE_ERRORS, RegistryUnavailable):
            twins, is_complete = await self._suspensions.look()
            for twin in twins:
                on_change(twin)
            if self._hosted is not None:
                self._unpublished |= twins
                self._must_compare |= is_complete
                await self._publish(self._hosted)

    async def _publish(self, hosted: ExclusionStore) -> None:
        current = self._suspensions.current
        if self._must_compare:
            self._unpublished = await hosted.ids() ^ current
            self._must_compare = False
        await hosted.publish(self._unpublished & current, self._unpublished - current)
        self._unpublished.clear()
