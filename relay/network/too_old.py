"""Finds the sites, relays and partners that would not follow a new signing key."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from relay.directory.contacts import read_contacts
from relay.directory.store import PAGE
from relay.network.partners.link_state import LinkState, LinkStates
from relay.network.peers.client import card_of
from relay.store.client import Store
from rmb_peer.protocol.directory.facts import SITES, Relay, Site, fact_of
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.network.relay_entries import FETCH_S_MAX, fetch_relay_entries
from rmb_peer.runtime.display.printable import printable

_TEXTS = {
    ("site", True): "sites that cannot follow a new key until they run 0.5.0 or later and use the directory",
    ("relay", True): "relays that cannot follow a new key until they run 0.5.0 or later",
    ("partner", True): "partners that cannot follow a new key until their relays run 0.5.0 or later",
    ("site", False): "sites that this relay has not seen, so check that they run 0.5.0 or later",
    ("relay", False): "relays that do not respond, so check that they run 0.5.0 or later",
    ("partner", False): "partners that this relay has not reached, so check that they run 0.5.0 or later",
}


class TooOld(NamedTuple):
    """A `site`, `relay` or `partner` that cannot follow; without `is_certain`, one whose release is unknown here."""

    kind: str
    name: str
    is_certain: bool


async def too_old(store: Store, directory: Directory, keys: NetworkKeys, own_key: bytes) -> list[TooOld]:
    """Check all parties in `directory`, which has the channels `all` and `sites`. It asks the other relays."""
    others = (relay for relay in directory.relays.values() if relay.key != own_key)
    found = [one for one in await asyncio.gather(*(_ask(relay, keys) for relay in others)) if one]
    facts = map(fact_of, directory.entries(SITES))
    twins = [fact.twin_id for fact in facts if isinstance(fact, Site) and fact.twin_id not in directory.removed]
    for start in range(0, len(twins), PAGE):
        contacts = await read_contacts(store, page := twins[start : start + PAGE], time.time())
        found += (
            TooOld("site", directory.name_of(twin) or str(twin), twin in contacts)
            for twin in page
            if not (twin in contacts and contacts[twin].follows_keys)
        )
    links = await LinkStates(store).read()
    for partner in directory.partners.known.values():
        link = links.get(partner.key, LinkState())
        if partner.is_active and (link.is_outdated or not link.contact_s):
            found.append(TooOld("partner", partner.name, link.is_outdated))
    return sorted(found)


def too_old_lines(found: Iterable[TooOld]) -> list[str]:
    """Return a printable line for each kind of party."""
    names = defaultdict(list)
    for one in found:
        names[one.kind, one.is_certain].append(printable(one.name))
    return [f"{text}: {', '.join(names[case])}" for case, text in _TEXTS.items() if case in names]


async def _ask(relay: Relay, keys: NetworkKeys) -> TooOld | None:
    with suppress(RegistryUnavailable):
        await fetch_relay_entries(relay.url, keys)  # a relay hides its version, but this route is as new as the keys
        return None
    return TooOld("relay", relay.name, await card_of(relay, keys, FETCH_S_MAX) is not None)
