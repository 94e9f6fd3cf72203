"""The state of a named network at one relay, for its status page, its metrics and `rmb-relay status`."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, NamedTuple

from relay.directory.alarm import read_alarm
from relay.directory.contacts import OUTDATED_S, read_outdated
from relay.directory.store import DirectoryStore
from relay.directory.takeovers import ADVICE, read_clones
from relay.directory.vanished import AFTER_S, read_vanished
from relay.monitoring.problems import Notice, notice
from relay.network.foreign_entries import foreign_advice
from relay.network.listing import ListedSite, SiteListing
from relay.network.partners.status import PartnerStatus, read_partners
from relay.network.peer_state import CONTACT_S_MAX, RETIRED, PeerReport, PeerState, PeerStates
from relay.store.answers import answer_of
from relay.store.client import Store, is_available
from relay.store.keys import OUTDATED, REUSABLE, VANISHED
from rmb_peer.protocol.directory.facts import Site, fact_of
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE, Keys
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.releases import UPGRADE
from rmb_peer.runtime.display.durations import span_text
from rmb_peer.runtime.problems import Severity

_PARTNER_RANKS = {"partner_one_way": 0, "partner_outbox_stuck": 0, "partner_down": 1}
"""The order of the list. The first two wake somebody, so other problems must not push them off it."""

DROPPED_SHOWN = 3
"""Number of dropped changes that a problem names."""

CLONED_SHOWN = 10
"""Number of sites with clones that the status has. `rmb-relay sites` shows all."""

OUTDATED_SHOWN = 10
"""Number of outdated sites that the problem names."""

VANISHED_READ = 50
VANISHED_SHOWN = 10
"""Number of the latest vanished sites that are examined, and that the warning names."""

PARTNER_PROBLEMS_SHOWN = 10
"""Number of problems of partnerships that the status has. `rmb-relay partner list` has all."""

RECOVERY_ADVICE = "to survive a leaked backup, run `rmb-relay recovery-key FILE` at the primary"

UNREADABLE = notice(
    "network_unknown", "The network cannot be shown: Redis is unavailable", "Check the relay's Redis", joint=None
)

_AWAIT_RELAY = "This ends by itself when it is back. If it lasts, ask its operator. Only if it is lost for good, see"

RELAY_HEADS = ("relay", "role", "this relay's copy of its data")


class ListedRelay(NamedTuple):
    """A relay of the network. `state` says how far this relay has followed it, and is `None` for this relay."""

    name: str
    is_primary: bool
    state: PeerState | None

    def is_out_of_contact(self, now_s: float) -> bool:
        """Return whether this is another relay that has not responded lately."""
        return self.state is not None and self.state.contact_s <= now_s - CONTACT_S_MAX

    def notices(self, now_s: float) -> Iterator[Notice]:
        """Yield a problem if it is out of contact."""
        detail = f"Copy: {self.cells(now_s)[2]}"
        if self.is_out_of_contact(now_s) and self.is_primary:
            yield notice(
                "network_primary_silent",
                f"No contact with the primary relay, {self.name}, so sites cannot join or be changed from here",
                f"{_AWAIT_RELAY} `rmb-relay promote --help`",
                detail=detail,
            )
        elif self.is_out_of_contact(now_s):
            yield notice(
                "network_relay_silent",
                f"No contact with the relay {self.name}, which may not know of recent changes",
                f"{_AWAIT_RELAY} `rmb-relay relays --help`",
                detail=detail,
            )

    def cells(self, now_s: float) -> tuple[str, str, str]:
        """Return the columns `RELAY_HEADS`. The last is untrusted text."""
        return self.name, _role(self.is_primary), "this relay" if self.state is None else self.state.text(now_s)


@dataclass(frozen=True, slots=True)
class NetworkStatus:
    """A snapshot at the Unix time `now_s`.

    Attributes:
        site_count: the number of sites that have not been removed, of which `sites` has the first few by name.
        outdated: the sites whose programs were lately rejected for their release, each with the last such time.
        keys: `None` without a recovery key.
        is_shared: whether the relays share a px log, and so cannot have one.
        has_safe_defaults: false if this relay runs with `--no-safe-defaults`.
        alarm_ms: as `Alarm.raised_ms`.
        alarm_count: as `Alarm.raised_count`.
        displaced: as `DirectoryStore.displaced`. `read_status` leaves them out, because finding them is slow.
        unconfirmed: as `unconfirmed_removals`, which the caller adds too.
    """

    name: str
    is_primary: bool
    relays: list[ListedRelay]
    report: PeerReport
    site_count: int
    sites: list[ListedSite]
    now_s: float
    partners: list[PartnerStatus] = field(default_factory=list, kw_only=True)
    cloned: list[ListedSite] = field(default_factory=list, kw_only=True)
    vanished: list[ListedSite] = field(default_factory=list, kw_only=True)
    outdated: list[tuple[ListedSite, float]] = field(default_factory=list, kw_only=True)
    keys: Keys | None = field(default=None, kw_only=True)
    is_shared: bool = field(default=False, kw_only=True)
    has_safe_defaults: bool = field(default=False, kw_only=True)
    alarm_ms: int = field(default=0, kw_only=True)
    alarm_count: int = field(default=0, kw_only=True)
    displaced: list[Site] = field(default_factory=list, kw_only=True)
    unconfirmed: list[Site] = field(default_factory=list, kw_only=True)

    @property
    def role(self) -> str:
        """This relay's role."""
        return _role(self.is_primary)

    def problems(self) -> list[str]:
        """Return one sentence for each problem. They contain untrusted text."""
        return [one.text for one in self.notices()]

    def notices(self) -> Iterator[Notice]:
        """Yield the problems of the network and its partnerships. Each code begins with one of `NETWORK_PREFIXES`."""
        if self.report.problem == RETIRED:  # so the other relays and the partners reject it
            yield notice("network_relay_removed", *RETIRED.split(": ", 1), joint=": ")
            return
        if self.report.problem:
            remedy = "Compare `rmb-relay relays` here and at the primary, and check this relay's log"
            yield notice("network_entry_wrong", self.report.problem, remedy, joint=None)
        if self.alarm_ms:
            yield notice(
                "network_foreign_changes",
                f"Since {datetime.fromtimestamp(self.alarm_ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ} this relay has "
                "received changes that it did not make, so someone else may have the signing key",
                foreign_advice(self.alarm_count),
                joint=": ",
            )
        for relay in self.relays:
            yield from relay.notices(self.now_s)
        if dropped := self.report.dropped:
            named = "; ".join(dropped[:DROPPED_SHOWN])
            cause = f"A promotion has dropped changes ({len(dropped)}), which `rmb-relay relays` lists: {named}"
            yield notice("network_changes_dropped", cause, "Repeat the changes that you still need", joint=None)
        for site in self.cloned:
            cause = f"Two gateways take turns as the site {site.name or site.twin}, from {', '.join(site.clones)}"
            yield notice("network_site_cloned", cause, ADVICE, joint=": ")
        if self.outdated:
            yield _outdated_notice(self.outdated, self.now_s)
        if self.vanished:
            yield _vanished_notice(self.vanished)
        for unnamed in self.displaced:
            yield notice(
                "network_name_lost",
                f"Twin {unnamed.twin_id} has lost the name {unnamed.name} to a later site",
                f"Give it another name with `rmb-relay rename {unnamed.twin_id} NAME`, or remove one of them",
            )
        for twin_id, name in ((one.twin_id, one.name) for one in self.unconfirmed):
            yield notice(
                "network_removal_unconfirmed",
                f"Twin {twin_id} is suspended, and the recorded `remove {name}` may mean it or another site",
                f"Run `rmb-relay remove {twin_id}`, or `rmb-relay twins resume {twin_id}` if it is the replacement",
            )
        of_partners = [one for partner in self.partners for one in partner.notices(self.now_s)]
        of_partners.sort(key=lambda one: _PARTNER_RANKS.get(one.problem.code, len(_PARTNER_RANKS)))
        yield from of_partners[:PARTNER_PROBLEMS_SHOWN]
        if (left := len(of_partners) - PARTNER_PROBLEMS_SHOWN) > 0:
            cause = f"Partners have {left} more problems, which `rmb-relay partner list` shows"
            yield notice("partner_more_problems", cause, "Run `rmb-relay partner list`", joint=None)

    def gauges(self) -> Iterator[tuple[str, str, float]]:
        """Yield the name, help text and value of each metric."""
        silent = sum(relay.is_out_of_contact(self.now_s) for relay in self.relays)
        yield "relay_network_primary", "1 if this relay is the primary of its network.", int(self.is_primary)
        yield "relay_network_sites", "Sites of the network, without the removed ones.", self.site_count
        yield "relay_network_relays", "Relays of the network.", len(self.relays)
        yield "relay_network_relays_silent", "Other relays of the network that have not responded for 30 s.", silent
        yield "relay_network_problems", "Problems of the network that the status page shows.", len(self.problems())

    def fields(self) -> dict[str, Any]:
        """Return the object `network` of `rmb-relay status --json`."""
        relays = [dict(zip(("name", "role", "copy"), relay.cells(self.now_s), strict=True)) for relay in self.relays]
        counted = {"name": self.name, "role": self.role, "site_count": self.site_count, "problems": self.problems()}
        recovery, generation = (self.keys.recovery.hex(), self.keys.generation) if self.keys else (None, 0)
        counted |= {"recovery_key": recovery, "generation": generation, "safe_defaults": self.has_safe_defaults}
        if self.partners:
            counted["partners"] = [one.fields(self.now_s) for one in self.partners]
        return counted | {"relays": relays, "sites": [site.fields() for site in self.sites]}


async def read_status(
    store: Store, name: str, common: Directory, relay_key: bytes, now_s: float, sites_max: int
) -> NetworkStatus:
    """Read the status of the network `name` at the relay with `relay_key`; `common` has the channel `all`.

    Raises:
        RegistryUnavailable: Redis is unavailable.
    """
    report = await PeerStates(store).read()
    relays = [
        ListedRelay(
            relay.name, common.is_primary(key), None if key == relay_key else report.peers.get(key, PeerState())
        )
        for key, relay in common.relays.items()
        if key == relay_key or not common.is_shared  # px reports on its other members
    ]
    relays.sort(key=lambda relay: (not relay.is_primary, relay.name))
    count = await DirectoryStore(store).count_sites(common.removed)
    sites = list[ListedSite]()
    listing = SiteListing(store, lambda: now_s)
    flagged = (await read_clones(store, now_s)).keys() - common.removed
    cloned = await listing.described(sorted(flagged)[:CLONED_SHOWN]) if flagged else []
    lost = await read_vanished(store, now_s, VANISHED_READ) if is_available(store, VANISHED) else []
    vanished = [site for site in await listing.described(lost) if site.is_expected] if lost else []
    limit = OUTDATED_SHOWN + len(common.removed)
    rejected = await read_outdated(store, now_s, limit) if is_available(store, OUTDATED) else {}
    members = sorted(rejected.keys() - common.removed)[:OUTDATED_SHOWN]
    outdated = [(site, rejected[site.twin]) for site in await listing.described(members)] if members else []
    pages = listing.current(limit=sites_max)
    while len(sites) < min(count, sites_max) and (page := await anext(pages, None)) is not None:
        sites += page
    is_primary = common.is_primary(relay_key)
    partners = await read_partners(store, common.partners, now_s)
    keys = fact if (entry := common.get(KEYS_PLACE)) and isinstance(fact := fact_of(entry), Keys) else None
    alarm = await read_alarm(store)
    return NetworkStatus(
        name,
        is_primary,
        relays,
        report,
        count,
        sites[:sites_max],
        now_s,
        partners=partners,
        cloned=cloned,
        vanished=vanished,
        outdated=outdated,
        keys=keys,
        is_shared=common.is_shared,
        has_safe_defaults=not await answer_of(store.exists(REUSABLE)),
        alarm_ms=alarm.raised_ms,
        alarm_count=alarm.raised_count,
    )


def _outdated_notice(sites: list[tuple[ListedSite, float]], now_s: float) -> Notice:
    """A new sign-in does not end it, because another program of that site may still be outdated."""
    names = ", ".join(
        f"{site.name or site.twin} (last {span_text(max(1.0, now_s - at_s))} ago)" for site, at_s in sites
    )
    return notice(
        "network_site_outdated",
        f"This relay has rejected an outdated gateway, bridge or direct client of these sites: {names}",
        f"Ask their operators to {UPGRADE}. `rmb-relay sites` lists the versions of all sites. "
        f"This ends {OUTDATED_S // 60} minutes after the last rejection",
    )


def _vanished_notice(sites: list[ListedSite]) -> Notice:
    names = ", ".join(site.name or str(site.twin) for site in sites[:VANISHED_SHOWN])
    more = " and more" if len(sites) > VANISHED_SHOWN else ""
    return notice(
        "network_site_vanished",
        f"Sites have vanished from this relay without closing their connection, over {AFTER_S // 60} minutes ago: "
        f"{names}{more}",
        "This ends by itself when they are back. Ask their operators to check the gateway, its power and its link. "
        "Only if a site is gone for good, see `rmb-relay remove --help`",
        severity=Severity.WARNING,
    )


def _role(is_primary: bool) -> str:
    return "primary" if is_primary else "relay"
