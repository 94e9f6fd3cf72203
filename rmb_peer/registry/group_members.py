"""The sites that a group stands for as the destination of a message."""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.groups import Groups
from rmb_peer.protocol.live_sets import LiveSet
from rmb_peer.protocol.site_names import is_full_name, names_a_site
from rmb_peer.registry.live_groups import LiveGroups, MustWait
from rmb_peer.registry.name_queue import LOOKUPS_MAX, UnknownSite
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.lru import Lru

MEMBERS_MAX = 10_000
"""As many as `dst` may list, and as a `ret` list holds."""

NAMES_S_MAX = 1.0
NAMES_EVERY_S = 10.0
"""Messages to a group wait while the names of its members are looked up, so this is brief and rare."""


class GroupMembers:
    """Expands the groups of the settings and of the network."""

    def __init__(self, groups: Callable[[], Groups], live: LiveGroups, names: SiteNames) -> None:
        """`groups` returns the current settings' groups, with their live sets from `live`."""
        self._groups = groups
        self._live = live
        self._names = names
        self._next_lookup_s: Lru[str, float] = Lru(1000)

    async def of(self, group: str, *, wait: bool = True) -> dict[int | str, str]:
        """Return each member's twin id or site name, with the text that names it to programs.

        Raises:
            RmbError: the group is unknown, empty or too large, or its members cannot be loaded.
            MustWait: a lookup is needed, and `wait` is false.
        """
        try:
            listed = self._groups().members((group,), "`dst`")
        except BadRequest as error:
            raise UnknownSite(str(error)) from None
        sites: list[int | str] = []
        for one in listed:
            if not isinstance(one, LiveSet):
                sites.append(one)
            else:
                sites += [one.word] if is_full_name(one.word) else await self._live.destinations(one, wait=wait)
        await self._look_up(group, sites, wait)
        by_twin = {site if isinstance(site, int) else self._names.current_id(site) or site: site for site in sites}
        if not by_twin:
            raise UnknownSite(f"the group {group} is unknown or has no members: `rmb-peer peers` shows the groups")
        if len(by_twin) > MEMBERS_MAX:
            raise BadRequest(f"the group {group} has more than {MEMBERS_MAX} members: divide it, or use a topic")
        return {site: self._label(site) for site in by_twin.values()}

    def local_groups(self, twin: int, name: str | None, of_network: Sequence[str]) -> set[str]:
        """Return the groups that stand for a site here: those `of_network` that none hides, and the settings' own."""
        groups = self._groups()
        words = {str(twin), name, *(f"@{one}" for one in of_network), name and f"*@{name.partition('@')[2]}"}
        local = {one for one in groups.names if not words.isdisjoint(map(str, groups.members((one,), "")))}
        return local.union(set(of_network) - groups.names)

    def _label(self, site: int | str) -> str:
        name = self._names.peek_name(site) if isinstance(site, int) else site
        return name if name and names_a_site(name) else str(site)

    async def _look_up(self, group: str, sites: Sequence[int | str], wait: bool) -> None:
        if not sites or time.monotonic() < (self._next_lookup_s.get(group) or 0):
            return
        names = self._names
        unknown = [one for one in sites if not (names.peek_name(one) if isinstance(one, int) else names.pinned_id(one))]
        if unknown and not wait:
            raise MustWait
        with suppress(TimeoutError):
            async with asyncio.timeout(NAMES_S_MAX):
                for at in range(0, len(unknown), LOOKUPS_MAX):
                    page = unknown[at : at + LOOKUPS_MAX]
                    lookups = (names.name_of(one) if isinstance(one, int) else names.resolve(one) for one in page)
                    await asyncio.gather(*lookups, return_exceptions=True)  # sending reports a failure
        if unknown:
            self._next_lookup_s.put(group, time.monotonic() + NAMES_EVERY_S)
