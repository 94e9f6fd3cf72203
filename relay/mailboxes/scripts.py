"""The Lua scripts that read and change mailboxes, and helpers for their arguments and replies.

DESIGN.md explains the scripts and their counters; each script file documents its KEYS, ARGV and reply.
"""

from functools import partial

from relay.mailboxes.base import EntryId, MailboxFailed
from relay.store.client import says_no
from relay.store.lua import read_lua
from rmb_peer.store.full import DESPITE_FULL

FIELD = b"_"
"""Name of the only field of a stream entry; it holds the serialised envelope (spec rmb 6.7)."""

KEEP_LONGER_S = 60
"""Seconds added to the TTL of a mailbox's Redis stream, so that not every appended envelope has to extend the TTL."""

_counting = partial(read_lua, "relay.mailboxes", "counters", longer=KEEP_LONGER_S)

COUNTERS = _counting()
"""The start of every script that changes a mailbox."""

APPEND = _counting("presence_tell", "shares", "append")
REMOVE = _counting("shares", "remove")
CHECK = _counting("check")
WALK = DESPITE_FULL + _counting("walk")
SETTLE = DESPITE_FULL + _counting("settle")
READ = read_lua("relay.mailboxes", "read")
SET_SUMS = DESPITE_FULL + read_lua("relay.mailboxes", "set_sums")


def read_id(text: bytes) -> EntryId:
    """Parse a Redis stream id, `<milliseconds>-<sequence>`."""
    milliseconds, _, counter = text.partition(b"-")
    return int(milliseconds), int(counter)


def id_text(entry_id: EntryId) -> str:
    """Format an entry id as a Redis stream id, `<milliseconds>-<sequence>`."""
    return f"{entry_id[0]}-{entry_id[1]}"


def refused(answer: bytes) -> MailboxFailed:
    """Convert a script's error reply for one item, `!<error>`, to a `MailboxFailed`."""
    return MailboxFailed("redis error: " + answer[1:].decode(errors="replace").replace("\t", " "))


def failed(error: Exception) -> MailboxFailed:
    """Convert a Redis exception to a `MailboxFailed` whose text omits the Redis address, since clients will see it."""
    if says_no(error):
        return MailboxFailed(f"redis error: {error}")
    return MailboxFailed(f"Redis is unavailable ({type(error).__name__})")
