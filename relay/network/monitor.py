"""Connects a named network to the metrics and the status page of a relay process."""

import asyncio
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from relay.directory.application import names_of
from relay.directory.border import Border, outbox_suffix
from relay.directory.contacts import ContactBook
from relay.directory.live import LiveDirectory
from relay.http.status_view import ROWS_MAX
from relay.monitoring.problems import Notice
from relay.network import history
from relay.network.fleet_reader import FleetReader
from relay.network.listing import SiteListing
from relay.network.partners import status as partners
from relay.network.partners.link_state import LinkStates
from relay.network.pending_withdrawals import unconfirmed_removals
from relay.network.site_metrics import SiteMetrics
from relay.network.status import RECOVERY_ADVICE, RELAY_HEADS, UNREADABLE, ListedRelay, NetworkStatus, read_status
from relay.store.client import Store
from rmb_peer.monitoring.prometheus import Family
from rmb_peer.monitoring.status_page.view import Cell, Sites, Table, Tone, View, shortened
from rmb_peer.protocol.directory.facts import Site
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.ticks import next_tick

GAUGES_S = 5.0
"""Seconds between two updates of the metrics."""

NAMES_EVERY = 12
"""Number of updates from one search for sites that have lost their name to the next. It reads all names."""

CHANGES_SHOWN = 20

THROTTLING_S = 2.0
"""Seconds between two writes of which partners are throttled."""

_UNREAD = Table("Sites", (), (), "The sites cannot be read from Redis.")


class NetworkMonitor:
    """What a relay process records and shows about its network.

    Attributes:
        contacts: to be told of sign-ins.
        fleet: reads the sites for the status page.
        gauges: the name, help text and latest value of each metric.
        notices: the latest problems of the network.
        is_displaced: whether sites and partners are sent to a copy of this relay.
    """

    def __init__(self, live: LiveDirectory, redis: Store, now_s: Callable[[], float]) -> None:
        """Show the network of `live`; `now_s` returns Unix seconds."""
        self.contacts = ContactBook(redis, now_s)
        self.fleet = FleetReader(SiteListing(redis, now_s), self._count_sites, now_s)
        self.gauges: list[tuple[str, str, float]] = []
        self.notices: list[Notice] = []
        self._unnamed: list[Site] = []
        self._partners: list[partners.PartnerStatus] = []
        self.is_displaced = False
        self._site_metrics = SiteMetrics(redis, now_s)
        self._live = live
        self._redis = redis
        self._now_s = now_s

    async def run(self) -> None:
        """Update `gauges` and `notices` until cancelled. While Redis is unavailable, the gauges keep their values."""
        for update in itertools.count():
            try:
                if update % NAMES_EVERY == 0:
                    self._unnamed = await self._live.writer.store.displaced()
                status = await self._status()
            except RegistryUnavailable:
                self.notices = [UNREADABLE]
            else:
                self.notices = list(status.notices())
                self.gauges = list(status.gauges())
                self._partners = status.partners
                self.is_displaced = status.report.is_displaced
            await asyncio.sleep(GAUGES_S)

    async def store_throttling(self, border: Border) -> None:
        """Keep storing which partners' traffic is throttled in this process, for the status of any process."""
        states = LinkStates(self._redis)
        while True:
            await next_tick(THROTTLING_S)
            throttled, border.throttled = border.throttled, {}
            with suppress(RegistryUnavailable):
                for (key, direction), per_s in throttled.items():
                    await states.set_throttled(key, direction, self._now_s(), per_s)

    def partner_families(self, rejected: Mapping[tuple[bytes, str], int]) -> Iterator[Family]:
        """Yield the metrics about partners; `rejected` is `Border.rejected`."""
        known = self._live.directory.partners.known
        by_name = {
            (known[key].name, why): count
            for (key, why), count in rejected.items()
            if key in known and known[key].is_active
        }
        return partners.partner_families(self._partners, by_name, self._now_s())

    async def site_metrics(self) -> bytes:
        """Return the text of `/metrics/sites`, or raise `RegistryUnavailable`."""
        return await self._site_metrics.text()

    async def _count_sites(self) -> int:
        return await self._live.store.count_sites(self._live.directory.removed)

    async def _status(self) -> NetworkStatus:
        live = self._live
        status = await read_status(self._redis, live.network.name, live.directory, live.relay_key, self._now_s(), 0)
        unconfirmed = await unconfirmed_removals(self._redis, live.writer, live.directory)
        return replace(status, displaced=self._unnamed, unconfirmed=unconfirmed)

    def lists(self, outbox: str) -> bool:
        """Return whether an outbox is for a relay of this network or of a partner."""
        own = self._live.directory.relays.values()
        return outbox.endswith(outbox_suffix(b"")) or any(outbox in names_of(relay) for relay in own)

    async def added_to(self, view: View) -> View:
        """Return the status page with the network's name, problems, sites, relays, partners and changes."""
        try:
            status = await self._status()
            changes = await history.recent_changes(self._live.writer, CHANGES_SHOWN)
        except RegistryUnavailable:
            return view.with_problems([UNREADABLE])
        fleet = await self.fleet.latest()
        shown = replace(
            view,
            about=f"{status.role.capitalize()} of the network {status.name}; {view.about}",
            tables=(
                _relays(status),
                *([_partners(status)] if status.partners else []),
                *(_with_partner_names(table, status) for table in view.tables),
                _changes(changes),
            ),
        )
        sites = Sites("wait", _UNREAD.empty, _UNREAD) if fleet is None else fleet.summary(self._now_s())
        return _with_sites(shown.with_problems(status.notices()).judged(), sites)

    async def sites(self, wanted: Mapping[str, str]) -> Table:
        """Return the sites that match the status page's filter."""
        fleet = await self.fleet.latest()
        return _UNREAD if fleet is None else fleet.table(wanted, self._now_s())


def _changes(changes: Sequence[history.Change] | None) -> Table:
    rows = tuple(_row(one.cells(), "") for one in changes or ())
    empty = history.NO_KEY.capitalize() if changes is None else "None."
    return Table("Latest recorded changes", history.HEADS, rows, empty, "rmb-relay history lists more" if rows else "")


def _with_sites(view: View, sites: Sites) -> View:
    """Return the view with the count of sites in its banner. Only trouble of the relay itself comes before it."""
    if view.tone == "bad":
        return replace(view, detail=sites.headline, sites=sites)
    return replace(view, tone=sites.tone, state=sites.headline, detail=view.state, sites=sites)


def _relays(status: NetworkStatus) -> Table:
    rows = tuple(
        _row(relay.cells(status.now_s), _relay_tone(relay, status.now_s)) for relay in status.relays[:ROWS_MAX]
    )
    note = "" if status.keys or status.is_shared else f"The network has no recovery key: {RECOVERY_ADVICE}"
    return Table("Relays of the network", RELAY_HEADS, rows, "The directory lists no relay yet.", note)


def _relay_tone(relay: ListedRelay, now_s: float) -> Tone:
    if relay.state is None:
        return ""
    return "good" if relay.state.is_current(now_s) else "bad" if relay.is_out_of_contact(now_s) else "wait"


def _with_partner_names(table: Table, status: NetworkStatus) -> Table:
    """Name each outbox in a table after its partner and relay. Its own name consists of their keys."""
    names = {
        outbox.name: f"partner {one.partner.name} ({outbox.relay})"
        for one in status.partners
        for outbox in one.outboxes
    }
    rows = tuple(tuple(replace(cell, text=names.get(cell.text, cell.text)) for cell in row) for row in table.rows)
    return replace(table, rows=rows)


def _partners(status: NetworkStatus) -> Table:
    tones: dict[partners.Link, Tone] = {
        "up": "good",
        "down": "bad",
        "one-way": "bad",
        "not sending": "bad",
        "ended": "",
    }
    rows = []
    for one in sorted(status.partners, key=lambda one: not one.problems(status.now_s)):
        name, link, *rest = one.cells(status.now_s)
        rows.append((Cell(name), Cell(link, tones.get(one.link(status.now_s), "wait")), *map(Cell, rest)))
    shown, note = shortened(rows, ROWS_MAX)
    return Table("Partners", partners.HEADS, shown, "", note)


def _row(texts: Sequence[str], last: Tone) -> tuple[Cell, ...]:
    return (*map(Cell, texts[:-1]), Cell(texts[-1], last))
