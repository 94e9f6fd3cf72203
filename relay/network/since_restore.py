"""Tells what a primary has written since its restore from what it had lost.

Its withdrawals are later than every entry that it had lost, even if a slow clock has given them a lower version.
"""

from collections.abc import Iterable
from typing import Any

import orjson

from relay.directory.arrivals import own_entries
from relay.directory.live import LiveDirectory
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.protocol.directory.entry import Entry, Place, Version
from rmb_peer.protocol.directory.facts import Fact, Membership, Suspension, fact_of
from rmb_peer.protocol.directory.partner_facts import Export, Partner, Share


async def restored_version(redis: Any) -> Version | None:
    """Return the directory's latest version at the last restore, if there was one."""
    stored = await answer_of(redis.get(keys.NETWORK_RESTORED))
    return None if stored is None else Version(*orjson.loads(stored)["version"])


async def were_lost(redis: Any, held: Iterable[Entry]) -> bool:
    """Return whether any of the directory's entries was missing from the restored backup, and has been received."""
    restored = await restored_version(redis)
    later = [entry for entry in held if restored and restored < entry.version]
    return len(await own_entries(redis, later)) < len(later)


async def outranked(redis: Any, live: LiveDirectory, restored: Version, returned: Iterable[Entry]) -> list[Fact]:
    """Return the withdrawals since `restored` that would lose against the `returned` entries."""
    rivals: dict[Place, Version] = {}
    for entry in sorted(returned, key=lambda entry: entry.version):
        rivals |= dict.fromkeys(_places_against(live, fact_of(entry)), entry.version)
    beaten = [held for held in await live.store.get(rivals) if restored < held.version <= rivals[held.place]]
    return [fact for fact in map(fact_of, await own_entries(redis, beaten)) if fact and _is_withdrawal(fact)]


def _places_against(live: LiveDirectory, fact: Fact | None) -> list[Place]:
    """Return the places in which a withdrawal can end what `fact` gives."""
    if fact is None or _is_withdrawal(fact):
        return []
    if not isinstance(fact, Export):
        return [fact.place]
    groups = [what for what in live.directory.partners.shares.get(fact.partner, {}) if isinstance(what, str)]
    named: list[int | str] = [fact.twin_id, *groups]
    shares = [Share(fact.partner, what).place for what in named]
    return shares + [Membership(fact.twin_id, group).place for group in groups]


def _is_withdrawal(fact: Fact) -> bool:
    match fact:
        case Membership(is_member=False) | Suspension(_, True) | Share(is_shared=False) | Partner(is_active=False):
            return True
    return False
