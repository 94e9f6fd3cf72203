"""Where the messages for a site go after a relay's retirement (spec directory 5). No I/O."""

from collections.abc import Sequence
from dataclasses import replace

from relay.directory.live import LiveDirectory
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Relay, Retirement, fact_of
from rmb_peer.protocol.names import RELAYS_MAX, relay_of_url
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import NotCached
from rmb_peer.registry.lookup import RefreshingLookup
from rmb_peer.transport.relay_choice import NetworkRelays


class SuccessorLookup:
    """A twin lookup for routing. A site whose relays are all retired gets the one that it will choose first."""

    def __init__(self, lookup: RefreshingLookup, live: LiveDirectory) -> None:
        self._lookup = lookup
        self._live = live
        self._relays = NetworkRelays(live.directory)
        live.listeners.append(self._update)

    def _update(self, entries: Sequence[Entry]) -> None:
        if any(isinstance(fact_of(entry), Relay | Retirement) for entry in entries):
            self._relays = NetworkRelays(self._live.directory)

    def peek(self, twin_id: int) -> Twin | NotCached | None:
        """See `TwinLookup.peek`."""
        known = self._lookup.peek(twin_id)
        return self._routed(known) if self._live.directory.retired and isinstance(known, Twin) else known

    async def get(self, twin_id: int) -> Twin | None:
        """See `TwinLookup.get`."""
        return self._routed(await self._lookup.get(twin_id))

    async def refresh(self, twin_id: int) -> Twin | None:
        """See `RefreshingLookup.refresh`."""
        return self._routed(await self._lookup.refresh(twin_id))

    def _routed(self, twin: Twin | None) -> Twin | None:
        relays = self._relays
        is_retired = self._live.is_retired()
        if twin is None or not twin.relays or not (is_retired or all(map(relays.is_retired, twin.relays))):
            return twin
        listed = set(map(relays.present_name, twin.relays))
        names = sorted(map(relay_of_url, relays.ranked(twin.id, ())), key=lambda name: name not in listed)
        # A retired relay's records may be outdated, so it tries several relays. Only those of the site accept.
        return replace(twin, relays=frozenset(names[: RELAYS_MAX if is_retired else 1])) if names else twin
