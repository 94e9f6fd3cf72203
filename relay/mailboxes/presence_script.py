"""Lua script and format for presence entries: each session's process, and the count of other processes' appends.

An entry is `<process>:<registration>:<foreign>`. The last number counts the entries that *other* processes have
appended to the session's mailbox since it registered. Every append by the session's own process returns the count, and
every other append publishes it. So a feed always detects entries that did not pass through its process.
"""

from relay.mailboxes.base import Receipt
from relay.store.lua import read_lua

ENTRY_SECONDS = 24 * 3600
"""TTL of a presence entry that is not renewed."""

ENTRIES_SWEPT_AT = 32
"""Number of a twin's presence entries at which those of dead processes are removed; more than most twins have."""

KEEP = read_lua("relay.mailboxes", "presence", swept_at=ENTRIES_SWEPT_AT)

RESTORED = -1
"""Result of the `KEEP` script: the presence entry was missing and has been recreated."""

ELSEWHERE = -2
"""Result of the `KEEP` script: another registration has replaced this session."""


def foreign_of(receipt: Receipt, registration: int) -> int:
    """Return the receipt's count of earlier appends by other processes, or 0 if it is not for this registration."""
    return receipt.foreign[1] if receipt.foreign is not None and receipt.foreign[0] == registration else 0
