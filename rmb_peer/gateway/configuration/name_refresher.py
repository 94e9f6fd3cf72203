"""The background task that keeps the site names in a gateway's access rules and topic settings resolved."""

import asyncio
import time
from collections.abc import Callable, Collection, Iterator

from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.configured_names import RETRY_S, ConfiguredNames, name_warnings
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.problems import Problem, Severity

REVIEW_S = 1.0
"""Seconds between the checks of whether a name's new holder has been accepted. They read only the pins."""


def site_names(config: GatewayConfig, cache: CachedRegistry) -> SiteNames:
    """Return the one resolver for a gateway's calls, durable messages, rules and topics."""
    excluded = cache.exclusions.current
    return SiteNames(cache, config.local_names, metered=config.metered, excluded=excluded, follow=config.follow_names)


class NameRefresher:
    """A resolver of the site names in the gateway's settings: at startup, after a reload, and every `RETRY_S`."""

    def __init__(
        self,
        wanted: Callable[[], Collection[str]],
        changed: Callable[[], None],
        full_names: Callable[[], Collection[str]] = tuple,
    ) -> None:
        """Create the resolver. `wanted` returns the names, and `changed` is called when a twin id has changed.

        `full_names` returns the names of partners' sites. They are not resolved, but a new holder is reported.
        """
        self._full_names = full_names
        self._wanted = wanted
        self._changed = changed
        self._configured = ConfiguredNames()
        self._reloaded = asyncio.Event()

    def use_groups(self, config: GatewayConfig, names: SiteNames) -> None:
        """Keep the groups of `config` from being taken for sites, and warn of site names that resemble one."""
        groups = config.groups
        names.hide(groups.names)
        self._configured.warn(name_warnings(config.site_names(), groups, config.local_names))

    def failures(self) -> dict[str, str]:
        """Return the reason for each name that is not resolved."""
        return self._configured.failures

    def unanswered(self) -> Collection[str]:
        """Return the names that are not resolved because the registry could not be asked."""
        return self._configured.unanswered

    def unasked(self, names: Collection[str]) -> set[str]:
        """Return those of `names` that have not been looked up yet."""
        return set(names) - self._configured.ids.keys() - self._configured.failures.keys()

    def problems(self, config: GatewayConfig, names: SiteNames) -> Iterator[Problem]:
        """Yield a warning for each name that matches no site, and an error if requests for a proxy's site fail.

        The names in other tables, conflicts and outages have their own problems.
        """
        if not self.failures():
            return
        denied = config.access.denied_names
        in_tables = (word for _, words in config.tables.allow for word in words)
        reported = {*config.tables.sites, *in_tables, *names.changes.conflicts, *self.unanswered()}
        remedy = "correct or delete the name, and run `rmb-peer reload`; or let that site join"
        for name, reason in sorted(self.failures().items()):
            if name in denied and not names.holders(name):
                cause = f"A `deny` rule applies to every site, because its name {name} is not resolved: {reason}"
                yield Problem("access_denies_all", Severity.ERROR, cause, remedy)
            elif name not in denied and name not in reported:
                cause = f"The name {name} in the settings matches no site: {reason}"
                yield Problem("name_unknown", Severity.WARNING, cause, remedy)
            if name in config.tables.proxied_sites and name not in reported and names.was_rejected(name):
                cause = f"Requests fail for the site {name}, which a proxy's table names: {reason}"
                yield Problem("tunnels_not_working", Severity.ERROR, cause, remedy)

    def wake(self) -> None:
        """Resolve the names again at once, because the settings or the guests have changed."""
        self._reloaded.set()

    async def refresh(self, names: SiteNames) -> None:
        """Resolve the names once, and log those that are unresolved."""
        self._reloaded.clear()
        await names.review_rules(self._full_names())
        if await self._configured.refresh(names, self._wanted()):
            self._changed()

    async def run(self, names: SiteNames, *, on_current: Callable[[], None] = lambda: None) -> None:
        """Keep the names resolved until cancelled. Call `refresh` first.

        `on_current` is called whenever all names in the current settings have been looked up.
        """
        names.guest_listeners.add(self.wake)
        names.changes.listeners.append(lambda _: self.wake())
        while True:
            await self._until_due(names)
            await self.refresh(names)
            if not self._reloaded.is_set():
                on_current()

    async def _until_due(self, names: SiteNames) -> None:
        due_s = time.monotonic() + RETRY_S
        while await names.review_rules(self._full_names()) | await names.review():
            if await is_set_within(self._reloaded, REVIEW_S) or time.monotonic() >= due_s:
                return
        has_names = self._configured.ids or self._configured.failures or self._full_names()
        await is_set_within(self._reloaded, RETRY_S if has_names else None)
