"""The state of each partnership at one relay, for `rmb-relay partner list`, `status`, the status page and metrics."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Any, Literal, NamedTuple

from relay.directory.border import outbox_name, outbox_suffix
from relay.directory.partner_rate import PARTNER_RATE
from relay.directory.store import PAGE, DirectoryStore
from relay.federation.outbound.health import RelayHealth, read_health
from relay.federation.outbound.outbox import Outboxes
from relay.federation.outbound.outbox_records import OutboxFailed, OutboxView
from relay.monitoring.problems import Notice, notice
from relay.network.partners.link_state import CONTACT_S_MAX, LinkState, LinkStates
from relay.store.client import Store
from rmb_peer.monitoring.prometheus import Family
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.partner_facts import SHARED_MAX, Partner
from rmb_peer.protocol.directory.partners import Partners
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.display.durations import span_text
from rmb_peer.runtime.problems import Severity

HEADS = ("partner", "link", "age of its data", "shared with it", "shared by it", "waiting", "last error")

NAMES_SHOWN = 3
"""Number of names or ids in a cell or a problem. `rmb-relay partner list PARTNER` shows all."""

THROTTLED_FOR_S = 10.0
"""Seconds for which throttling is still shown after it was last stored."""

LATE_S = 10.0
"""The wait in a working outbox that is a problem. Throttling alone is none: each fast download reaches the limit."""

_QUOTED_CHARS_MAX = 200

Link = Literal["up", "connecting", "catching up", "retrying", "not sending", "one-way", "down", "ended"]


class Outbox(NamedTuple):
    """The messages that wait for one relay of a partner.

    Attributes:
        name: as in `rmb-relay federation list`.
        relay: the relay's name, if the directory has it.
    """

    name: str
    relay: str
    view: OutboxView
    health: RelayHealth

    def has_failed_since(self, since_s: float) -> bool:
        """Return whether a message could not be sent after this Unix time, and none was sent since."""
        return self.health.failures > 0 and self.health.failed_at_s > since_s

    @property
    def is_stuck(self) -> bool:
        """Whether it has messages, and is paused or its last attempt failed."""
        return bool(self.view.count and (self.health.failures or self.view.orders.paused))


@dataclass(frozen=True, slots=True)
class PartnerStatus:
    """A snapshot of one partnership. Methods take the Unix time, so an old snapshot does not stay `up`.

    Attributes:
        groups: the own groups that are shared with it.
        exported, imported: the name of each own, and of each of its sites that is shared now, by twin id.
        relays: the names of its relays.
        keys: the partner's keys, as pinned here.
        dormant: the own groups and sites that it gets back if it undoes its ending.
    """

    partner: Partner
    state: LinkState
    groups: list[str]
    exported: dict[int, str]
    imported: dict[int, str]
    relays: list[str]
    outboxes: list[Outbox]
    keys: NetworkKeys | None = None
    dormant: tuple[str, ...] = ()

    @property
    def waiting(self) -> int:
        """The number of messages that wait at this relay for the partner's relays."""
        return sum(one.view.count for one in self.outboxes)

    def link(self, now_s: float) -> Link:
        """Return the state of the link."""
        state = self.state
        if not self.partner.is_active:
            return "ended"
        if state.contact_s <= now_s - CONTACT_S_MAX:
            return "down" if state.error or state.contact_s else "connecting"
        due_s = state.contact_s - state.asks_every_s  # not from now: the partner may have stopped since
        is_unasked = bool(state.asks_every_s) and state.asked_s <= due_s
        if is_unasked and state.since_s <= due_s:
            return "one-way"
        if state.error:
            return "retrying"
        if any(one.is_stuck for one in self.outboxes):
            return "not sending"
        if is_unasked:
            return "connecting"
        return "up" if state.is_current(now_s) else "catching up"

    def age_s(self, now_s: float) -> float | None:
        """Return the seconds since this relay was known to have all that the partner shares; `None` if never."""
        return _since(self.state.current_s, now_s)

    def oldest_s(self, now_s: float) -> float | None:
        """Return the age in seconds of the oldest waiting message."""
        return _since(min((one.view.oldest_at_s for one in self.outboxes if one.view.count), default=0), now_s)

    def throttled(self, now_s: float) -> dict[str, int]:
        """Return the rates of the limits that are reached: this relay's as "in", and the partner's as "out"."""
        both = {"in": self.state.throttled_in, "out": self.state.throttled_out}
        return {way: int(per_s) for way, (at_s, per_s) in both.items() if per_s and abs(now_s - at_s) < THROTTLED_FOR_S}

    def throttling(self, now_s: float) -> list[str]:
        """Return one sentence for each limit that is reached."""
        name = self.partner.name
        return [
            f"Traffic from {name} is at this relay's {PARTNER_RATE} of {per_s}. Raise it if {name} needs more"
            if way == "in"
            else f"Traffic to {name} is at its {PARTNER_RATE} of {per_s}. Only its operator can raise that"
            for way, per_s in self.throttled(now_s).items()
        ]

    def last_error(self, now_s: float) -> str | None:
        """Return why the partner cannot be followed now, or else why sending last failed. Untrusted text."""
        if self.state.error:
            return _quoted(self.state.error)
        last = max(self.outboxes, key=lambda one: one.health.failed_at_s, default=None)
        if last is None or (ago_s := _since(last.health.failed_at_s, now_s)) is None:
            return None
        return f"{span_text(ago_s)} ago, sending to {last.relay}: {_quoted(last.health.error)}"

    def problems(self, now_s: float) -> list[str]:
        """Return one sentence for each problem. Any text of the partner is at the end, and untrusted."""
        return [one.text for one in self.notices(now_s)]

    def notices(self, now_s: float) -> list[Notice]:
        """Return the problems of the partnership. Each code begins with `partner_`, which hides it from strangers."""
        return [*self._link_notices(now_s), *self._sharing_notices()]

    def _link_notices(self, now_s: float) -> Iterator[Notice]:
        name = self.partner.name
        state = self.state
        if self.dormant:
            yield notice(
                "partner_may_resume",
                f"{name} has ended the partnership, but can undo that for "
                f"{span_text(max(0, self.partner.resume_until_s - now_s))}, and then gets back {_some(self.dormant)}",
                f"Unless its key has leaked, run `rmb-relay partner end {name}`. "
                f"`rmb-relay partner unshare {name} SITE` ends one share",
            )
        if self.link(now_s) == "down":
            yield notice(
                "partner_down",
                f"No contact with the partner {name}, so its changes do not arrive here",
                f"This ends by itself when a relay of {name} is back, and durable messages wait until then. "
                f"If it lasts, ask the operator of {name} about its relays and their certificates",
                detail=f"Last error: {_quoted(state.error)}" if state.error else "Check that this relay is running",
            )
        if self.link(now_s) == "one-way":
            yield notice(
                "partner_one_way",
                f"The partner {name} does not reach this relay, so its messages do not arrive here",
                "Open this relay's address (see `rmb-relay relays`) to it; `rmb-relay partner list` at the partner "
                "shows its error",
            )
        yield from self._outbox_notices(now_s)
        if self.link(now_s) == "up" and (oldest_s := self.oldest_s(now_s) or 0) >= LATE_S:
            advice = f"Send less, or ask its operator to raise {PARTNER_RATE}"
            if "out" not in self.throttled(now_s):
                advice = f"The link or a receiver is too slow, or the partner's {PARTNER_RATE} is too low"
            cause = f"{self.waiting} messages wait for {name}, the oldest for {span_text(oldest_s)}"
            yield notice("partner_outbox_late", cause, advice, severity=Severity.WARNING)

    def _outbox_notices(self, now_s: float) -> Iterator[Notice]:
        """Yield the stuck outboxes. During an outage, one whose messages have expired counts too."""
        name = self.partner.name
        wait = f"This ends by itself when that relay accepts messages again. If it lasts, ask the operator of {name}"
        stuck = [outbox for outbox in self.outboxes if outbox.is_stuck]
        for outbox in stuck:
            cause = f"{outbox.view.count} messages wait for a relay of {name}"
            remedy = f"{wait}. To send them now, run `rmb-relay federation retry {outbox.name}`"
            detail = _quoted(outbox.health.error)
            if outbox.view.orders.paused:
                remedy = f"To send them now, run `rmb-relay federation resume {outbox.name}`"
                detail = "paused"
            yield notice("partner_outbox_stuck", cause, remedy, detail=f"{outbox.relay}: {detail}")
        failed = next((one for one in self.outboxes if one.has_failed_since(self.state.contact_s)), None)
        if failed is not None and not stuck and self.link(now_s) == "down":
            cause = f"Messages for {name} could not be sent during its outage"
            yield notice("partner_outbox_stuck", cause, wait, detail=f"{failed.relay}: {_quoted(failed.health.error)}")

    def _sharing_notices(self) -> Iterator[Notice]:
        name = self.partner.name
        state = self.state
        if state.not_imported:
            yield notice(
                "partner_ids_used_here",
                f"Sites of {name} are not imported, because their ids are or were in use here: "
                f"{_some(state.not_imported)}",
                "Ask its operator to remove them, invite them again and share them",
            )
        if there := [self.exported[twin] for twin in state.not_imported_there if twin in self.exported]:
            yield notice(
                "partner_ids_used_there",
                f"{name} reports that it cannot import sites, because their ids are or were in use there: "
                f"{_some(there)}",
                "To give them new ids, remove them, invite them again and share them",
            )
        limit = f"a partnership has at most {SHARED_MAX} in each direction"
        if state.over_limit:
            cause = f"Sites of {name} are not imported, because {limit}: {_some(state.over_limit)}"
            yield notice("partner_import_limit", cause, "Ask its operator to share fewer sites", joint=None)
        if state.not_exported:
            cause = f"{state.not_exported} sites are not shared with {name}, because {limit}"
            remedy = f"Share fewer, with `rmb-relay partner unshare {name} SITE`; SITE can be a shared @group"
            yield notice("partner_export_limit", cause, remedy, joint=None)
        for text in state.problems:
            cause = f"A part of the data of {name} is not used: {_quoted(text)}"
            yield notice("partner_data_unused", cause, "If this lasts, tell its operator", joint=None)

    def cells(self, now_s: float) -> tuple[str, ...]:
        """Return the columns `HEADS`. The last is untrusted text."""
        age_s = self.age_s(now_s)
        oldest_s = self.oldest_s(now_s)
        groups = f" (with {_some([f'@{group}' for group in self.groups])})" if self.groups else ""
        return (
            self.partner.name,
            self.link(now_s)
            + (" by the partner, may resume" if self.partner.is_dormant(now_s) else "")
            + (f", throttled by {PARTNER_RATE}" if self.throttled(now_s) else ""),
            "-" if age_s is None else span_text(age_s),
            f"dormant: {_some(self.dormant)}" if self.dormant else _some(self.exported.values()) + groups,
            _some(self.imported.values()),
            "0" if oldest_s is None else f"{self.waiting}, for {span_text(oldest_s)}",
            self.last_error(now_s) or "-",
        )

    def fields(self, now_s: float) -> dict[str, Any]:
        """Return the JSON object of `rmb-relay partner list`."""
        return {
            "name": self.partner.name,
            "key": self.partner.key.hex(),
            "recovery_key": self.keys.recovery.hex() if self.keys and self.keys.recovery else None,
            "generation": self.keys.generation if self.keys else 0,
            "link": self.link(now_s),
            "may_resume": self.partner.is_dormant(now_s),
            "resume_until_s": self.partner.resume_until_s or None,
            "dormant": list(self.dormant),
            "age_s": self.age_s(now_s),
            "reached_s_ago": _since(self.state.asked_s, now_s),
            "relays": self.relays,
            "groups": self.groups,
            "exported": [{"twin": twin, "name": name} for twin, name in self.exported.items()],
            "imported": [{"twin": twin, "name": name} for twin, name in self.imported.items()],
            "not_imported": self.state.not_imported,
            "not_imported_there": [twin for twin in self.state.not_imported_there if twin in self.exported],
            "waiting": self.waiting,
            "oldest_s": self.oldest_s(now_s),
            "throttled": [
                {"direction": way, "setting": PARTNER_RATE, "per_s": per_s}
                for way, per_s in self.throttled(now_s).items()
            ],
            "last_error": self.last_error(now_s),
            "problems": self.problems(now_s),
        }


def partner_families(
    statuses: Iterable[PartnerStatus], rejected: Mapping[tuple[str, str], int], now_s: float
) -> Iterator[Family]:
    """Yield the metrics of the present partners, which are at most `PARTNERS_MAX` and are named by this network.

    `rejected` has this process's counts by the partner's name and a fixed reason.
    """
    active = {one.partner.name: one for one in statuses if one.partner.is_active}

    def gauge(name: str, text: str, values: Iterable[float | None]) -> Family:
        pairs = zip(active, values, strict=True)
        return name, "gauge", text, [({"partner": partner}, value) for partner, value in pairs if value is not None]

    each = active.values()
    if not each:
        return
    yield gauge("relay_partner_up", "1 while the link is up.", (int(one.link(now_s) == "up") for one in each))
    yield gauge("relay_partner_data_age_seconds", "Age of the partner's data.", (one.age_s(now_s) for one in each))
    yield gauge("relay_partner_exported", "Own sites shared with the partner.", (len(one.exported) for one in each))
    yield gauge("relay_partner_imported", "Sites that the partner shares.", (len(one.imported) for one in each))
    yield gauge("relay_partner_waiting", "Envelopes queued for the partner.", (one.waiting for one in each))
    yield gauge("relay_partner_problems", "Problems of the partnership.", (len(one.problems(now_s)) for one in each))
    throttled = [
        ({"partner": name, "direction": way}, int(way in one.throttled(now_s)))
        for name, one in active.items()
        for way in ("in", "out")
    ]
    yield "relay_partner_throttled", "gauge", f"1 while traffic is at the receiver's {PARTNER_RATE}.", throttled
    counts = [({"partner": name, "reason": why}, count) for (name, why), count in rejected.items() if name in active]
    yield "relay_partner_rejected_total", "counter", "Envelopes and posts that did not cross.", counts


async def read_partners(store: Store, partners: Partners, now_s: float) -> list[PartnerStatus]:
    """Return the present partners by name, then the former ones. Without partners, Redis is not read.

    Raises:
        RegistryUnavailable: Redis is unavailable.
    """
    if not partners.known:
        return []
    states = await LinkStates(store).read()
    silent = [key for key, state in states.items() if state.contact_s <= now_s - CONTACT_S_MAX]
    idle = [outbox_name(relay) for key in silent for relay in partners.relays.get(key, {}).values()]
    views = await _outboxes(store, idle)
    return [
        _status(partners, one, states.get(one.key), views.get(outbox_suffix(one.key), {}), now_s)
        if one.is_active
        else await _ended(store, partners, one, now_s)
        for one in sorted(partners.known.values(), key=lambda one: (not one.is_active, one.name))
    ]


async def _outboxes(store: Store, idle: Iterable[str]) -> dict[str, dict[str, OutboxView]]:
    """Return the outboxes for partners, by `outbox_suffix` and name. Those in `idle` may no longer be listed."""
    outboxes = Outboxes(store, process="status", entries_max=0, bytes_max=0)
    found: defaultdict[str, dict[str, OutboxView]] = defaultdict(dict)
    try:
        names = sorted(name for name in {*await outboxes.names(), *idle} if name.endswith(outbox_suffix(b"")))
        for name, view in zip(names, await outboxes.look(names), strict=True):
            found[name.partition(".")[2]][name] = view
    except OutboxFailed as error:
        raise RegistryUnavailable(str(error)) from None
    finally:
        await outboxes.close()
    return found


async def _ended(store: Store, partners: Partners, partner: Partner, now_s: float) -> PartnerStatus:
    shares = partners.shares.get(partner.key, {}).values() if partner.is_dormant(now_s) else ()
    names = [f"@{one.what}" for one in shares if one.is_shared and isinstance(one.what, str)]
    twins = [one.what for one in shares if one.is_shared and isinstance(one.what, int)]
    for start in range(0, len(twins), PAGE):
        part = await DirectoryStore(store).about_site(*(page := twins[start : start + PAGE]))
        names += [part.name_of(one) or str(one) for one in page if one not in part.removed]
    keys = partners.keys_of(partner.key)
    return PartnerStatus(partner, LinkState(), [], {}, {}, [], [], keys=keys, dormant=tuple(sorted(names)))


def _status(
    partners: Partners, partner: Partner, state: LinkState | None, views: Mapping[str, OutboxView], now_s: float
) -> PartnerStatus:
    key = partner.key
    relays = partners.relays.get(key, {}).values()
    names = {outbox_name(relay): relay.name for relay in relays}
    shares = partners.shares.get(key, {}).values()
    exports = partners.exports.get(key, {})
    return PartnerStatus(
        partner,
        state or LinkState(),
        sorted(one.what for one in shares if one.is_shared and isinstance(one.what, str)),
        _by_name((twin, one.name or str(twin)) for twin, one in exports.items() if partners.is_exported(twin, key)),
        _by_name((twin, partners.label(twin)) for twin in partners.shared_by(key)),
        sorted(relay.name for relay in relays if not relay.is_retired),
        [Outbox(one, names.get(one, one), view, read_health(view.health, now_s, 0)) for one, view in views.items()],
        partners.keys_of(key),
    )


def _by_name(sites: Iterable[tuple[int, str]]) -> dict[int, str]:
    return dict(sorted(sites, key=lambda site: site[1]))


def _since(at_s: float, now_s: float) -> float | None:
    return round(max(0.0, now_s - at_s), 1) if at_s else None


def _some(items: Collection[object]) -> str:
    more = f" and {len(items) - NAMES_SHOWN} more" if len(items) > NAMES_SHOWN else ""
    return ", ".join(map(str, islice(items, NAMES_SHOWN))) + more or "nothing"


def _quoted(text: str) -> str:
    return text if len(text) <= _QUOTED_CHARS_MAX else text[: _QUOTED_CHARS_MAX - 1] + "…"
