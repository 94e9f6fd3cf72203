"""The changes that an operator makes to the relays of a named network: promotion and removal."""

from collections.abc import Collection, Sequence

from relay.directory.writer import DirectoryWriter
from relay.network.peers.client import responds
from rmb_peer.protocol.directory.facts import COMMON, Fact, Relay, Retirement
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.errors import RegistryRefused

_ID_BYTES = 8


def relay_id(relay: Relay) -> str:
    """Return the short form of a relay's key, by which an operator can refer to it."""
    return relay.key[:_ID_BYTES].hex()


async def promote_relay(writer: DirectoryWriter, *, force: bool) -> tuple[Relay | None, Relay | None]:
    """Make this relay the primary, and return its entry and the former primary's, or raise `RegistryRefused`."""
    await writer.store.catch_up(directory := Directory(), COMMON)
    if directory.is_shared:
        raise RegistryRefused("this network has no primary: each relay changes it through the px cluster")
    if writer.relay_key in directory.retired:
        raise RegistryRefused("this relay was removed from the network: promote another one")
    if (own := directory.relays.get(writer.relay_key)) is None and not force:
        raise RegistryRefused("the network does not list this relay's key: if its former key is lost, add --force")
    if writer.network.seed is None:
        others = ", ".join(sorted(relay.name for relay in directory.relays.values() if relay.has_key))
        raise RegistryRefused(f"this relay was invited without the network's key; these relays hold it: {others}")
    old = directory.relays.get(directory.primary.relay) if directory.primary else None
    if old is not None and not force:
        if old == own:
            raise RegistryRefused("this relay is the primary already")
        if await responds(old):
            raise RegistryRefused(f"the primary, {old.name}, responds: to take over from it, add --force")
    await writer.promote()
    if own is not None and old == own:  # a partner of 0.4.0 may hold the entry of a copy, and does not return it
        await writer.add(own)
    return own, old


async def retire_relay(writer: DirectoryWriter, word: str) -> list[Relay]:
    """Remove the other relays with this key, id, name or alias, and return them, or raise `RegistryRefused`."""
    found: list[Relay] = []

    async def plan() -> Sequence[Fact]:
        await writer.store.catch_up(directory := Directory(), COMMON)
        found[:] = (relay for relay in _meant(directory.relays.values(), word) if relay.key != writer.relay_key)
        if not found:
            raise RegistryRefused("this is the primary: first run `rmb-relay promote --force` at another relay")
        return [Retirement(relay.key) for relay in found]

    await writer.change(plan)
    return found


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
        raise RegistryRefused(f"no relay of this network is named {word}: give its id from `rmb-relay relays`")
    return by_id or named
