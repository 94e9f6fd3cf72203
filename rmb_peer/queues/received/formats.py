"""The states of a received request, the start of its entry, and the members of the retry set. No I/O.

`entry.lua` and `later.lua` read the same formats inside Redis.
"""

import re
from enum import Enum
from typing import NamedTuple

import orjson

from rmb_peer.queues import keys

_TWIN = re.compile(r"[0-9]{1,10}(?![0-9])")
_MEMBER = re.compile(rb"((0?0?)\d{1,20}):(\d{1,9}):")


class State(Enum):
    """Where a received request is."""

    LISTED = "in its service's list"
    SCHEDULED = "in the retry set, until its time"
    PARKED = "in the retry set, until the handler of an earlier version has ended"
    LEASED = "in a worker's lease list"
    RETRYING = "in the retry set, until its next attempt"
    OVERDUE = "expired, until the gateway has reported it"
    DEAD = "a dead letter"


class Head(NamedTuple):
    """The fields of a request that precede its payload. `source` is a twin id with any session."""

    uid: str
    source: str
    command: str

    @property
    def name(self) -> str:
        """The name of its records, and its member of `keys.CANCELLED`."""
        return name_of(self.source, self.uid)

    @property
    def twin(self) -> int:
        """Its sender; 0 if `source` is invalid."""
        return twin_of(self.source)


class Member(NamedTuple):
    """The start of a member of `keys.LATER`.

    Attributes:
        began_s: the Unix time at which a retry was added.
        command: the request's command.
        entry_at: the offset of the request in the member.
        is_crashed: whether its worker died. Otherwise that asked for the retry, or no worker has had it.
        is_scheduled: whether it waits for its first attempt.
    """

    began_s: float
    command: str
    entry_at: int
    is_crashed: bool
    is_scheduled: bool

    def state(self, score: float, expires_s: int) -> State:
        """Return the state of the request that has this score, and expires at the Unix time `expires_s`."""
        if not self.is_scheduled:
            return State.RETRYING
        return State.PARKED if score == expires_s + keys.PARKED_SPARE_S else State.SCHEDULED


def read_head(text: bytes, at: int = 0) -> Head | None:
    """Read the request that begins at `at`, without touching its payload. Return `None` for any other text."""
    if not text.startswith(b'{"ver":1,"ref":', at):
        return None
    end = text.find(b'"exp":', at)  # a JSON string cannot contain this
    try:
        fields = orjson.loads(text[at:end] + b'"exp":0}') if end > 0 else {}
    except orjson.JSONDecodeError:
        return None
    uid, source, command = fields.get("ref"), fields.get("src"), fields.get("cmd")
    return Head(uid, source, command) if type(uid) is type(source) is type(command) is str else None


def read_member(member: bytes) -> Member | None:
    """Read the start of a member of `keys.LATER`; return `None` if it is invalid."""
    match = _MEMBER.match(member)
    if match is None or (entry_at := match.end() + int(match[3])) > len(member):
        return None
    command = member[match.end() : entry_at].decode(errors="surrogateescape")
    return Member(int(match[1]) / 1e6, command, entry_at, not match[2], match[2] == b"00")


def name_of(source: str, uid: str) -> str:
    """Return `Head.name`."""
    return f"{source} {uid}"


def twin_of(name: str) -> int:
    """Return the twin with which a source or a `Head.name` begins; 0 if it is damaged."""
    return int(match[0]) if (match := _TWIN.match(name)) else 0
