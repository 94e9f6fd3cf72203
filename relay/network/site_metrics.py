"""The series of `/metrics/sites`. Each scrape reads them from Redis, so all processes of a relay give the same."""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import NamedTuple

from relay.directory.contacts import Contact, read_contacts, read_reports, read_since
from relay.directory.store import DirectoryStore
from relay.network.listing import facts_in
from relay.store import keys
from relay.store.client import Store, is_available
from rmb_peer.monitoring.prometheus import Sample, family
from rmb_peer.protocol.directory.facts import SITES, Site
from rmb_peer.protocol.problem_reports import Reported

SERIES_MAX = 20_000
"""Number of series after which further sites are only counted."""

PAGE = 100
"""Number of sites that are read at once. Messages wait while a page is parsed."""


class _Reading(NamedTuple):
    twin: int
    contact: Contact | None
    problems: Sequence[Reported]
    left_codes: Sequence[str]
    is_complete: bool


class SiteMetrics:
    """Reads the last contact and the problems of each member.

    A site with data on an unavailable shard keeps its last reading, because a missing series would end its alerts.
    """

    def __init__(self, store: Store, now_s: Callable[[], float]) -> None:
        """Read from `store`, which the caller owns; `now_s` returns Unix seconds."""
        self._store = store
        self._now_s = now_s
        self._names: dict[int, str] = {}
        self._last: dict[int, _Reading] = {}

    async def text(self) -> bytes:
        """Return the series, or raise `RegistryUnavailable`. Without the directory, they have the last known names."""
        if not self._names or is_available(self._store, keys.DIRECTORY_ENTRIES):
            self._names = await self._read_names()
        names = self._names
        contacts: list[Sample] = []
        problems: list[Sample] = []
        left: list[Sample] = []
        omitted = unread = 0
        async for reading in self._readings(sorted(names, key=names.__getitem__)):
            unread += not reading.is_complete
            if reading.is_complete:
                self._last[reading.twin] = reading
            twin, contact, reported, left_codes, _ = self._last.get(reading.twin, reading)
            if contact is None:
                continue
            if len(contacts) + len(problems) + len(left) >= SERIES_MAX:
                omitted += 1
                continue
            labels = {"site": names[twin]}
            contacts.append((labels, int(self._now_s()) if contact.is_connected else contact.at_s))
            problems += [(labels | problem._asdict(), 1) for problem in reported]
            left += [(labels | {"code": code}, contact.at_s) for code in left_codes]
        lines = [
            *family("relay_site_last_contact_timestamp_seconds", "gauge", "When a site was last connected.", contacts),
            *family("relay_site_problems", "gauge", "1 for each problem that a connected site reports.", problems),
            *family("relay_site_left_problem_timestamp_seconds", "gauge", "When a site left with a problem.", left),
            *family("relay_sites_omitted", "gauge", "Sites that are beyond the limit on series.", [({}, omitted)]),
            *family("relay_sites_unread", "gauge", "Sites with data on an unavailable shard.", [({}, unread)]),
        ]
        return "".join(f"{line}\n" for line in lines).encode()

    async def _read_names(self) -> dict[int, str]:
        """Return the name, or else the id, of each site that is neither removed nor suspended."""
        directory = DirectoryStore(self._store)
        names = {}
        async for facts in facts_in(directory, SITES):
            for twins in _pages([fact.twin_id for fact in facts if isinstance(fact, Site)]):
                part = await directory.about_site(*twins)
                members = (twin for twin in twins if twin not in part.removed and twin not in part.suspended)
                names.update({twin: part.name_of(twin) or str(twin) for twin in members})
        return names

    async def _readings(self, members: list[int]) -> AsyncIterator[_Reading]:
        store = self._store
        for twins in _pages(members):
            has_earlier = is_available(store, keys.CONTACTS)
            readable = [twin for twin in twins if is_available(store, keys.presence_key(twin))]
            contacts = await read_contacts(store, readable, self._now_s(), only_connected=not has_earlier)
            connected = {twin for twin, contact in contacts.items() if contact.is_connected}
            reporting = [twin for twin in connected if is_available(store, f"{keys.SITE_PROBLEMS}{twin}")]
            reports = await read_reports(store, reporting)
            knows_absent = has_earlier and is_available(store, keys.PROBLEMS_SINCE)
            left = await read_since(store, [twin for twin in readable if knows_absent and twin not in connected])
            complete = {*reporting, *left}
            for twin in twins:
                yield _Reading(twin, contacts.get(twin), reports.get(twin, ()), [*left.get(twin, ())], twin in complete)


def _pages(twins: list[int]) -> list[list[int]]:
    return [twins[start : start + PAGE] for start in range(0, len(twins), PAGE)]
