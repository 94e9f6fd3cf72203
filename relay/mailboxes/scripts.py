"""The Lua scripts that read and change mailboxes, and helpers for their arguments and replies.

DESIGN.md explains the scripts and their counters; each script file documents its KEYS, ARGV and reply.
"""

from functools import partial

from relay.mailboxes.base import EntryId, MailboxFailed
from relay.store.client import says_no
from rmb_peer.store.lua_folder import LuaFolder
from rmb_peer.store.script import KeyedScript

FIELD = b"_"
"""Name of the only field of a stream entry; it holds the serialised envelope (spec rmb 6.7)."""

KEEP_LONGER_S = 60
"""Seconds added to the TTL of a mailbox's Redis stream, so that not every appended envelope has to extend the TTL."""

lua = partial(LuaFolder("relay/mailboxes"), LONGER_S=KEEP_LONGER_S)

APPEND, REMOVE = KeyedScript(lua("append.lua")), KeyedScript(lua("remove.lua"))
WITH_CHANGE = {
    APPEND: KeyedScript(lua("with_change.lua", "--@include append.lua")),
    REMOVE: KeyedScript(lua("with_change.lua", "--@include remove.lua")),
}
CHECK = lua("check.lua")
WALK = lua("walk.lua")
SETTLE = lua("settle.lua")
READ = lua("read.lua")
SET_SUMS = lua("set_sums.lua")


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
