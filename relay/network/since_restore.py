"""Tells what a primary has written since its restore from what it had lost.

Its withdrawals are later than every entry that it had lost, even if a slow clock has given them a lower version.
"""

from collections.abc import Iterable
from typing import Any

import orjson

from relay.directory.arrivals import OWN, RECEIVED, key_replaced_us, own_entries, values_of
from relay.directory.live import LiveDirectory
from relay.directory.store import DirectoryStore
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.protocol.directory.entry import Entry, Place, Version
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE, Fact, Membership, Suspension, fact_of
from rmb_peer.protocol.directory.partner_facts import Export, Partner, Share
from rmb_peer.protocol.directory.state import Directory


async def restored_version(redis: Any) -> Version | None:
    """Return the directory's latest version at the last restore, if there was one."""
    stored = await answer_of(redis.get(keys.NETWORK_RESTORED))
    return None if stored is None else Version(*orjson.loads(stored)["version"])


async def were_lost(redis: Any, store: DirectoryStore, places: Iterable[Place]) -> bool:
    """Return whether the entry in any of `places` was missing from restored data, and has returned.

    Only the primary writes in its epoch, so it has lost what it receives from that epoch. This shows a disk's snapshot,
    and what `restore --replace` has merged. `replace-key` signs earlier entries again, so those do not count.
    """
    restored = await restored_version(redis)
    primary = Directory(await store.get([PRIMARY_PLACE]))
    replaced_us = await key_replaced_us(redis)
    for *_, present in await values_of(redis, await store.get(places)):
        version = present.entry.version
        if restored and restored < version and present.origin != OWN:
            return True
        is_of_own_epoch = not primary.is_shared and version.epoch == primary.latest.epoch
        if is_of_own_epoch and present.origin == RECEIVED and present.at_us > replaced_us:
            return True
    return False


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
