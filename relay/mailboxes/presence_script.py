"""Lua script and format for presence entries: each session's process, and the count of other processes' appends.

An entry is `<process>:<registration>:<foreign>`. The last number counts the entries that *other* processes have
appended to the session's mailbox since it registered. Every append by the session's own process returns the count, and
every other append publishes it. So a feed always detects entries that did not pass through its process.
"""

from relay.mailboxes.base import Receipt
from relay.store.lua import read_lua

ENTRY_SECONDS = 24 * 3600
"""TTL of the Redis entry that records which process a session is connected to, unless it is renewed."""

ENTRIES_SWEPT_AT = 32
"""Number of sessions recorded for a twin at which those of dead relay processes are removed from Redis.

More than most twins have.
"""

KEEP = read_lua("relay.mailboxes", "presence", swept_at=ENTRIES_SWEPT_AT)

RESTORED = -1
"""Result of the `KEEP` script: the presence entry was missing and has been recreated."""

ELSEWHERE = -2
"""Result of the presence script `KEEP`: a newer connection has replaced this session."""


def foreign_of(receipt: Receipt, registration: int) -> int:
    """Return how many entries other processes have appended to a session's mailbox, according to an append result.

    Return 0 if the result has no count for `registration`, the number of the session's current connection.
    """
    return receipt.foreign[1] if receipt.foreign is not None and receipt.foreign[0] == registration else 0
