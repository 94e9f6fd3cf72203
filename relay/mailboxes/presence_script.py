"""Lua script and format of presence entries, which record in Redis the relay process that each session is connected to.

An entry is `<process>:<registration>:<foreign>`. `registration` is the number of the session's connection. `foreign`
counts the envelopes that *other* processes have appended to the session's mailbox since it connected.

The session's own process gets that count in the reply to each of its appends. An append by another process sends it the
count by pub/sub. So the session's process always notices envelopes that other processes have stored.
"""

from relay.mailboxes.base import Receipt
from relay.mailboxes.scripts import lua

ENTRY_SECONDS = 24 * 3600
"""Seconds until a session's presence entry in Redis expires if it is not renewed.

The entry records which relay process the session is connected to.
"""

ENTRIES_SWEPT_AT = 32
"""Number of presence entries of one twin at which the entries left by dead relay processes are removed.

There is one entry per connected session, and most twins have fewer sessions than this.
"""

KEEP = lua("presence.lua", SWEPT_AT=ENTRIES_SWEPT_AT)

RESTORED = -1
"""Result of the Lua script `KEEP` if a session's presence entry was missing and has been written again.

`KEEP` renews that entry, which names the relay process that the session is connected to.
"""

ELSEWHERE = -2
"""Result of the Lua script `KEEP` if the session has reconnected.

`KEEP` renews a session's presence entry in Redis. After a reconnection, that entry belongs to the newer connection.
"""


def foreign_of(receipt: Receipt, registration: int) -> int:
    """Return how many entries other processes have appended to a session's mailbox, according to an append result.

    Return 0 if the result has no count for `registration`, the number of the session's current connection.
    """
    return receipt.foreign[1] if receipt.foreign is not None and receipt.foreign[0] == registration else 0
