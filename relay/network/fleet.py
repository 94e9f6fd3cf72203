"""The sites of a network as the relay's status page shows them: counted, filtered, and the worst first. No I/O."""

from bisect import insort
from collections.abc import Iterable, Mapping
from itertools import chain

from relay.http.status_view import ROWS_MAX
from relay.network.listing import ListedSite
from relay.network.problem_phrases import PHRASES, UNKNOWN
from rmb_peer.monitoring.status_page.view import Cell, Sites, Table, Tone
from rmb_peer.protocol.problem_reports import Reported
from rmb_peer.runtime.display.durations import span_text
from rmb_peer.runtime.problem_levels import urgency, wakes

HEADS = ("site", "state", "since", "groups", "twin", "version")

PROBLEMS_SHOWN = 3
"""Number of problems in a site's row. `rmb-relay sites` lists all."""

_KINDS: dict[str, tuple[Tone, str]] = {
    "wakes": ("bad", ""),
    "problems": ("wait", ""),
    "offline": ("wait", "Offline"),
    "unreported": ("", "Connected, but sends no reports"),
    "elsewhere": ("", "Uses another relay"),
    "suspended": ("", "Suspended"),
    "healthy": ("good", "No problems"),
}
"""The colour and text of each `ListedSite.condition`, in the order of the rows. `wakes` is a part of `problems`."""

_STATES = {
    "has problems": ("wakes", "problems"),
    "wakes somebody": ("wakes",),
    "offline": ("offline",),
    "sends no reports": ("unreported",),
    "uses another relay": ("elsewhere",),
    "suspended": ("suspended",),
    "no problems": ("healthy",),
}
"""The choices of the filter by state."""

_COUNTED = {
    "offline": ("is offline", "are offline"),
    "unreported": ("sends no reports", "send no reports"),
    "elsewhere": ("uses another relay", "use other relays"),
    "suspended": ("is suspended", "are suspended"),
}


class Fleet:
    """The sites that have not been removed, from a reading that began at the Unix time `read_s`.

    Attributes:
        twins: the sites that were added.
        is_complete: whether the reading has ended.
    """

    def __init__(self, read_s: float) -> None:
        self.twins: set[int] = set()
        self.is_complete = False
        self._read_s = read_s
        self._sites: dict[str, list[ListedSite]] = {kind: [] for kind in _KINDS}
        self._groups: set[str] = set()

    def add(self, sites: Iterable[ListedSite]) -> None:
        """Add sites. Those that were added before are skipped."""
        for site in (one for one in sites if one.twin not in self.twins):
            is_urgent = site.condition == "problems" and any(wakes(*one) for one in _problems(site))
            kind = "wakes" if is_urgent else site.condition
            insort(self._sites[kind], site, key=lambda one: (not one.left_with, one.name or "~"))
            self.twins.add(site.twin)
            self._groups.update(site.groups)

    def summary(self, now_s: float) -> Sites:
        """Return the counts in one sentence, the first rows, and the choices of the filter."""
        counts = {kind: len(sites) for kind, sites in self._sites.items()}
        total = len(self.twins)
        troubled = counts["wakes"] + counts["problems"]
        verb = ("reports", "report", "has", "have")[2 * bool(troubled) + (troubled != 1)]
        first = f"{troubled:,} of {total:,} site{'s' * (total != 1)} {verb} problems" if total else "no sites"
        others = [f"{counts[kind]:,} {words[counts[kind] > 1]}" for kind, words in _COUNTED.items() if counts[kind]]
        tone: Tone = "bad" if counts["wakes"] else "wait" if troubled else "good" if counts["healthy"] == total else ""
        headline = ", ".join([first, *others]).capitalize()
        if not self.is_complete:
            tone, headline = "bad" if counts["wakes"] else "wait", f"Still reading the sites. So far: {headline}"
        return Sites(tone, headline, self.table({}, now_s), (*sorted(self._groups),), (*_STATES,))

    def table(self, wanted: Mapping[str, str], now_s: float) -> Table:
        """Return the first sites that match the untrusted `name` (a part of it, or a twin id), `group` and `state`."""
        name = wanted.get("name", "").strip().lower()
        group = wanted.get("group")
        kinds = _STATES.get(wanted["state"], ()) if wanted.get("state") else _KINDS
        found = {kind: _matching(self._sites[kind], name, group) for kind in kinds}
        first = [(kind, site) for kind, sites in found.items() for site in sites[:ROWS_MAX]][:ROWS_MAX]
        count = sum(map(len, found.values()))
        note = f"The first {ROWS_MAX} of {count:,}; the filter searches all. " if count > ROWS_MAX else ""
        empty = "No site matches." if self.twins else "Invite one: rmb-relay invite --for NAME --once"
        rows = tuple(_row(kind, site, now_s) for kind, site in first)
        age = f"Read {_ago(self._read_s, now_s)}." if self.is_complete else "Not all sites have been read yet."
        return Table("Sites", HEADS, rows, empty, note + age)


def _matching(sites: list[ListedSite], name: str, group: str | None) -> list[ListedSite]:
    named = [site for site in sites if name in (site.name or "") or name == str(site.twin)] if name else sites
    return [site for site in named if group in site.groups] if group else named


def _problems(site: ListedSite) -> list[Reported]:
    """Return a site's problems: those that wake somebody first, and then the oldest."""
    cloned = [Reported("network_site_cloned", "error")] if site.clones else []
    return sorted(chain(site.problems or (), cloned), key=lambda one: (not wakes(*one), site.since.get(one.code, 0)))


def _row(kind: str, site: ListedSite, now_s: float) -> tuple[Cell, ...]:
    tone, text = _KINDS[kind]
    since_s = site.contact.at_s if site.contact and kind == "offline" else None
    if site.condition == "problems":
        problems = _problems(site)
        text = _listed([f"{PHRASES.get(one.code, UNKNOWN)} ({one.code}, {urgency(*one)})" for one in problems])
        since_s = site.since.get(problems[0].code)
    elif kind == "elsewhere":
        text += f": {', '.join(site.elsewhere[:2])}"
    elif kind == "offline":
        text = text if site.contact else "Has never connected"
        text += f" here; it may reach {', '.join(site.elsewhere[:2])}" if site.elsewhere else ""
        if site.left_with:
            text += f". Its last report: {_listed([f'{PHRASES.get(one, UNKNOWN)} ({one})' for one in site.left_with])}"
    name, twin, groups, _, version, *_ = site.cells(now_s)
    return Cell(name), Cell(text, tone), *map(Cell, (_ago(since_s, now_s), groups, twin, version))


def _listed(phrases: list[str]) -> str:
    more = len(phrases) - PROBLEMS_SHOWN
    return "; ".join(phrases[:PROBLEMS_SHOWN] + [f"{more} more"] * (more > 0))


def _ago(at_s: float | None, now_s: float) -> str:
    return "" if at_s is None else f"{span_text(max(1.0, now_s - at_s))} ago"
