"""Reports validly signed entries which suggest that another party uses the network key."""

import logging
from collections.abc import Callable, Sequence

from relay.directory.alarm import raise_alarm, read_alarm
from relay.directory.live import LiveDirectory
from relay.directory.store import Merged
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE, Relay, Slot, fact_of
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.runtime.logs import event, get_logger

_MIGRATED_MAX = 2
_PLACES_SHOWN = 10
_LOG = get_logger("relay.network")
_LOGGED_ADVICE = "check `rmb-relay history`. If the changes are not yours, run `rmb-relay replace-key`"
_NOT_WRITTEN = (
    "the primary has received directory entries that it did not have: "
    "unless a relay was restored or promoted, someone else uses the network key"
)
_TOO_EARLY = "directory entries with an impossible version are not stored: someone else has used the network key"


def foreign_advice(raised_count: int) -> str:
    """Return the remedy for an alarm with this `Alarm.raised_count`."""
    return (
        "check `rmb-relay history`. If the changes are yours, run "
        f"`rmb-relay history --acknowledge --seen {raised_count}`; otherwise, `rmb-relay replace-key`"
    )


async def report_foreign(
    redis: Store, live: LiveDirectory, count: Callable[[int], None], merged: Sequence[Merged], early: Sequence[Entry]
) -> None:
    """Report what `DirectoryStore.receive` has left out, and what it has added at the primary."""
    replaced = Directory(old for _, old in merged if old)
    was_primary = live.is_primary or replaced.is_primary(live.relay_key)
    added = [one.entry for one in merged] if was_primary and not live.directory.is_shared else []
    for text, entries in ((_NOT_WRITTEN, added), (_TOO_EARLY, early)):
        if entries:
            count(len(entries))
            places = ", ".join(str(entry.place) for entry in entries[:_PLACES_SHOWN])
            event(_LOG, logging.WARNING, text, count=len(entries), places=places, advice=_LOGGED_ADVICE)
    primary = replaced.get(PRIMARY_PLACE) or live.directory.get(PRIMARY_PLACE)
    if primary and was_primary and not live.directory.is_shared and (added or early):
        relays = set(live.directory.relays)
        if lost_ms := (await read_alarm(redis)).lost_ms:
            relays |= {fact.key for fact in map(fact_of, added) if isinstance(fact, Relay)}
        is_alone = relays <= {live.relay_key}
        if early or not all(_is_explained(one, primary.version.epoch, lost_ms, is_alone=is_alone) for one in added):
            await raise_alarm(redis)


def _is_explained(entry: Entry, own_epoch: int, lost_ms: int, *, is_alone: bool) -> bool:
    """Return whether this relay may have lost an entry, or another relay may have written it."""
    epoch, sequence = entry.version
    if isinstance(fact := fact_of(entry), Slot) and (not fact.sealed or sequence <= _MIGRATED_MAX):
        return True  # any relay writes these, in a restore or an upgrade
    return 0 < sequence <= lost_ms or 0 < epoch < own_epoch or (epoch > own_epoch and not is_alone)
