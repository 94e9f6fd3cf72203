"""Finds the sites and partners that may know no relay but those that are about to be removed."""

from collections.abc import Collection
from typing import NamedTuple

from relay.network.listing import SiteListing
from relay.network.partners.link_state import LinkStates
from relay.store.client import Store
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.directory.state import Directory


class AtRisk(NamedTuple):
    """Names of sites and partners. A site without a name is given by its id."""

    sites: list[str]
    partners: list[str]


async def at_risk(store: Store, directory: Directory, own_key: bytes, leaving: Collection[Relay]) -> AtRisk:
    """Return those who neither list a remaining relay, nor had contact with this one since its entry was signed."""
    remaining = {relay.name for relay in directory.relays.values() if relay not in leaving}
    own = directory.get(Relay(own_key, "").place)
    since_s = 0 if own is None else own.version.sequence / 1000
    sites = [
        site.name or str(site.twin)
        async for page in SiteListing(store).current()
        for site in page
        if remaining.isdisjoint(site.relays) and not (site.contact and site.contact.at_s > since_s)
    ]
    # A partner responds only to a relay that it knows.
    informed = {key for key, state in (await LinkStates(store).read()).items() if state.contact_s > since_s}
    partners = (one.name for one in directory.partners.known.values() if one.is_active and one.key not in informed)
    return AtRisk(sites, sorted(partners))
