"""Reports validly signed entries which suggest that another party uses the network key."""

import logging
from collections.abc import Callable, Sequence

from relay.directory.live import LiveDirectory
from relay.directory.store import Merged
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.runtime.logs import event, get_logger

_PLACES_SHOWN = 10
_LOG = get_logger("relay.network")
_NOT_WRITTEN = (
    "the primary has received directory entries that it did not have: "
    "unless a relay was restored or promoted, someone else uses the network key"
)
_TOO_EARLY = "directory entries with an impossible version are not stored: someone else has used the network key"


def report_foreign(
    live: LiveDirectory, count: Callable[[int], None], merged: Sequence[Merged], early: Sequence[Entry]
) -> None:
    """Log and count what `DirectoryStore.receive` has left out, and what it has added at the primary."""
    was_primary = live.is_primary or Directory(old for _, old in merged if old).is_primary(live.relay_key)
    added = [one.entry for one in merged] if was_primary and not live.directory.is_shared else []
    for text, entries in ((_NOT_WRITTEN, added), (_TOO_EARLY, early)):
        if entries:
            count(len(entries))
            places = ", ".join(str(entry.place) for entry in entries[:_PLACES_SHOWN])
            event(_LOG, logging.WARNING, text, count=len(entries), places=places)
