"""The series of `/metrics/sites`. Each scrape reads them from Redis, so all processes of a relay give the same."""

from relay.network.listing import SiteListing
from rmb_peer.monitoring.prometheus import Sample, family

SERIES_MAX = 20_000
"""Number of series after which further sites are only counted."""

PAGE = 100
"""Number of sites that are read at once. Messages wait while a page is parsed."""


async def site_metrics(listing: SiteListing, now_s: float) -> bytes:
    """Return the last contact and the problems of each member that this relay has seen."""
    contacts: list[Sample] = []
    problems: list[Sample] = []
    omitted = 0
    async for page in listing.current(limit=PAGE):
        for site in page:
            if site.contact is None or site.state != "member":
                continue
            if len(contacts) + len(problems) >= SERIES_MAX:
                omitted += 1
                continue
            labels = {"site": site.name or str(site.twin)}
            contacts.append((labels, int(now_s) if site.contact.is_connected else site.contact.at_s))
            problems += [(labels | problem._asdict(), 1) for problem in site.problems or ()]
    lines = [
        *family("relay_site_last_contact_timestamp_seconds", "gauge", "When a site was last connected.", contacts),
        *family("relay_site_problems", "gauge", "1 for each problem that a connected site reports.", problems),
        *family("relay_sites_omitted", "gauge", "Sites that are beyond the limit on series.", [({}, omitted)]),
    ]
    return "".join(f"{line}\n" for line in lines).encode()
