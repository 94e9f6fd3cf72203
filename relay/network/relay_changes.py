"""The changes that an operator makes to the relays of a named network: promotion and removal."""

import time
from collections.abc import Collection, Sequence

from relay.directory.application import names_of
from relay.directory.relays import leaving_relays
from relay.directory.writer import DirectoryWriter
from relay.network.changes import unchanged
from relay.network.missed_uses import end_limited
from relay.network.peer_state import PeerState, PeerStates
from relay.network.peers.client import card_of
from relay.network.since_restore import were_lost
from relay.store.client import Store
from rmb_peer.protocol.directory.facts import Relay, Retirement, fact_of
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.errors import RegistryRefused

HAND_ON_S = 15 * 60
"""Seconds for which the other relays accept messages from a removed one."""

_ID_BYTES = 8


class UnknownRelay(RegistryRefused):
    """Error for a word that stands for no relay in the directory."""


def relay_id(relay: Relay) -> str:
    """Return the short form of a relay's key, by which an operator can refer to it."""
    return relay.key[:_ID_BYTES].hex()


async def promote_relay(
    redis: Store, writer: DirectoryWriter, *, force: bool
) -> tuple[Relay | None, Relay | None, list[str]]:
    """Make this relay the primary, or raise `RegistryRefused`.

    Returns its entry, the former primary's, and the names of the invitations that have ended, because only the former
    primary knows whether they were used.
    """
    await writer.store.catch_up(directory := Directory(), COMMON)
    if directory.is_shared:
        raise RegistryRefused("this network has no primary: each relay changes it through the px cluster")
    if writer.relay_key in directory.retired:
        raise RegistryRefused("this relay was removed from the network: promote another one")
    if (own := directory.relays.get(writer.relay_key)) is None and not force:
        raise RegistryRefused("the network does not list this relay's key: if its former key is lost, add --force")
    if writer.network.seed is None:
        others = ", ".join(sorted(relay.name for relay in directory.relays.values() if relay.has_key))
        why = "was invited without the network's key"
        if writer.network.keys.generation:
            why = "lacks the new signing key, which a relay gets only by joining with a new --data"
        raise RegistryRefused(f"this relay {why}; these relays hold it: {others}")
    old = directory.relays.get(directory.primary.relay) if directory.primary else None
    if old is not None and not force:
        if old == own:
            raise RegistryRefused("this relay is the primary already")
        if await card_of(old, writer.network.keys):
            raise RegistryRefused(f"the primary, {old.name}, responds: to take over from it, add --force")
    is_informed = old is not None and (old == own or await _is_following(redis, writer, old))
    ended = [] if is_informed else await end_limited(writer.store, writer.network)
    await writer.promote()
    if own is not None and old == own:  # a partner may hold the entry of a copy
        await writer.add(own)
    return own, old, ended


async def _is_following(redis: Store, writer: DirectoryWriter, other: Relay) -> bool:
    """Return whether this relay has the changes of `other`, and will get those that it is making now."""
    state = (await PeerStates(redis).read()).peers.get(other.key, PeerState())
    return state.is_current(time.time()) and bool(await card_of(other, writer.network.keys))


def relays_to_retire(directory: Directory, own_key: bytes, word: str, *, hand_on: bool) -> list[Relay]:
    """Return the other relays with this key, id, name or alias, or raise `RegistryRefused`.

    Without `hand_on`, those that are removed but may still send are included, unless a present relay has this name.
    """
    names = {relay.name for relay in directory.relays.values()}
    leaving = () if hand_on or word in names else leaving_relays(directory)
    if not (found := [one for one in _meant([*directory.relays.values(), *leaving], word) if one.key != own_key]):
        raise RegistryRefused("this is the primary: first run `rmb-relay promote --force` at another relay")
    return found


async def check_not_replaced(redis: Store, writer: DirectoryWriter, common: Directory, word: str, relay: Relay) -> None:
    """Reject a name whose change of relay a restore had lost: a repeated command may mean the former relay."""
    if word in (relay.key.hex(), relay_id(relay)) or relay.key in common.retired:
        return
    listed = {one.key: one for one in map(fact_of, common.entries(COMMON)) if isinstance(one, Relay)}
    former = [key for key in common.retired if key not in listed or word in names_of(listed[key])]
    store = writer.store
    if await were_lost(redis, store, [relay.place]) and await were_lost(
        redis, store, [Retirement(key).place for key in former]
    ):
        reason = f"a removed relay may have had the name {word} in the backup that this relay was restored from"
        raise unchanged(reason, f"To remove the present one too, give its id, {relay_id(relay)}")


async def retire_relays(writer: DirectoryWriter, relays: Sequence[Relay], *, hand_on: bool) -> None:
    """Remove relays, or raise `RegistryRefused`. With `hand_on`, they may still send their waiting messages."""
    until_s = int(time.time()) + HAND_ON_S if hand_on else 0
    await writer.add(*(Retirement(relay.key, until_s) for relay in relays))


def _meant(relays: Collection[Relay], word: str) -> list[Relay]:
    """Return the relays with this key, id, name or alias, or raise `RegistryRefused`. A relay chooses its names."""
    if by_key := [one for one in relays if one.key.hex() == word]:
        return by_key
    by_id = [one for one in relays if relay_id(one) == word]
    named = [one for one in relays if one.name == word] or [one for one in relays if word in one.aliases]
    if by_id and len(both := {*by_id, *named}) > 1:
        listed = ", ".join(sorted(f"{one.key.hex()} ({one.name})" for one in both))
        raise RegistryRefused(f"{word} matches several relays; give one of these keys: {listed}")
    if not (by_id or named):
        raise UnknownRelay(f"no relay of this network is named {word}: give its id from `rmb-relay relays`")
    return by_id or named
