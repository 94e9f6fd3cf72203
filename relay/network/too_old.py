"""Finds the sites that would not follow a new signing key."""

import time
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from relay.directory.contacts import read_contacts
from relay.directory.store import PAGE
from relay.store.client import Store
from rmb_peer.protocol.directory.facts import SITES, Site, fact_of
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.runtime.display.printable import printable

_TEXTS = {
    True: "sites that cannot follow a new key until they use the directory",
    False: "sites that this relay has not seen, so check that they use the directory",
}


class TooOld(NamedTuple):
    """A site that cannot follow; without `is_certain`, one whose program is unknown here. `kind` is `site`."""

    kind: str
    name: str
    is_certain: bool


async def too_old(store: Store, directory: Directory) -> list[TooOld]:
    """Check all sites in `directory`, which has the channels `all` and `sites`."""
    found: list[TooOld] = []
    facts = map(fact_of, directory.entries(SITES))
    twins = [fact.twin_id for fact in facts if isinstance(fact, Site) and fact.twin_id not in directory.removed]
    for start in range(0, len(twins), PAGE):
        contacts = await read_contacts(store, page := twins[start : start + PAGE], time.time())
        found += (
            TooOld("site", directory.name_of(twin) or str(twin), twin in contacts)
            for twin in page
            if not (twin in contacts and contacts[twin].follows_keys)
        )
    return sorted(found)


def too_old_lines(found: Iterable[TooOld]) -> list[str]:
    """Return a printable line for the certain sites, and one for the others."""
    names = defaultdict(list)
    for one in found:
        names[one.is_certain].append(printable(one.name))
    return [f"{text}: {', '.join(names[case])}" for case, text in _TEXTS.items() if case in names]
