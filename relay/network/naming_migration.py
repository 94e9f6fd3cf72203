"""Announces the names of removed sites that got a new holder under a primary of 0.4.0, which writes no `Naming`."""

import asyncio

from relay.directory.live import LOOK_S, LiveDirectory
from relay.directory.store import PAGE
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE, Naming, Site, fact_of, sign_fact, site_place
from rmb_peer.registry.errors import RegistryUnavailable


async def announce_past_namings(live: LiveDirectory) -> None:
    """Announce them when this relay starts as the primary or becomes it, until cancelled."""
    due = asyncio.Event()
    live.listeners.append(lambda entries: due.set() if any(one.place == PRIMARY_PLACE for one in entries) else None)
    while True:
        due.clear()
        try:
            await _announce(live)
            await due.wait()
        except RegistryUnavailable:  # reported elsewhere
            await asyncio.sleep(LOOK_S)


async def _announce(live: LiveDirectory) -> None:
    """Add the missing facts, or raise `RegistryUnavailable`.

    Each gets the version of its holder's `Site`, so that a restored relay cannot undo a later change.
    """
    if not live.is_primary or (signer := live.network.signer()) is None:
        return
    names = set[str]()
    removed = list(live.directory.removed)
    for start in range(0, len(removed), PAGE):
        facts = map(fact_of, await live.store.get(map(site_place, removed[start : start + PAGE])))
        names |= {fact.name for fact in facts if isinstance(fact, Site) and fact.name}
    for name in names:
        if (holder := await live.store.holder(name)) is not None and holder != live.directory.namings.get(name):
            for entry in await live.store.get([site_place(holder)]):
                if isinstance(site := fact_of(entry), Site) and site.name == name:
                    await live.store.merge([sign_fact(signer, Naming(name, holder), entry.version)])
