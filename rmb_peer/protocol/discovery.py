"""The payloads of the built-in commands `rmb.peers` and `rmb.commands` (docs/guides/discovery.md). No I/O.

Text in these payloads comes from other sites. The readers shorten it and replace characters that are not printable.
"""

import unicodedata
from contextlib import suppress
from dataclasses import dataclass, field

import orjson

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import CommandRefused
from rmb_peer.protocol.groups import is_marked_group
from rmb_peer.protocol.names import check_command

PEERS_COMMAND = "rmb.peers"
COMMANDS_COMMAND = "rmb.commands"

PEERS_DEFAULT = 50
PEERS_MAX = 100
"""Maximum number of sites on one page. Each costs up to four registry lookups, which relays rate-limit."""

PROBE_S_DEFAULT = 3.0
PROBE_S_MAX = 30.0
"""Maximum seconds to wait for a site's response to the request that tests whether it is online."""

LOOKUP_S_MAX = 4.0
"""Seconds that a gateway waits for the registry's list of sites, and again for the records of those sites."""

COMMANDS_S_DEFAULT = 10.0
"""Default seconds to wait for a site's list of commands."""

COMMANDS_MAX = 1000
"""Maximum number of commands in a response to `rmb.commands`."""

DESCRIPTION_CHARS_MAX = 200
"""Maximum length of a command's description, and of any other free text in these payloads."""


@dataclass(frozen=True, slots=True)
class Peer:
    """A site, and the result of a test request to it.

    Attributes:
        twin: the site's twin id.
        name: the site's name, if it has one.
        state: "online" (it responded, possibly with an error), "offline" (its relay says so), "silent" (no response in
            time) or "unknown" (the request could not be delivered).
        rtt_ms: the round-trip time, if the site is online.
        version: the software version that the site reported, if any.
        denied: whether the site's access rules rejected the test request, `rmb.version`. They may allow other commands.
        own: whether this is the local gateway's site.
        detail: the error that the request ended with, and the earlier names that still stand for the site, if any.
        groups: the groups that reach the site from here, without `@`; `None` if they are unknown.
    """

    twin: int
    name: str | None
    state: str
    rtt_ms: float | None = None
    version: str | None = None
    denied: bool = False
    own: bool = False
    detail: str | None = None
    groups: list[str] | None = field(default=None, hash=False)


@dataclass(frozen=True, slots=True)
class PeerPage:
    """One page of the list of sites.

    Attributes:
        peers: the sites, by ascending twin id.
        next_after: the value of `after` for the next page; `None` on the last page.
        problem: why the registry could not list its sites. The page then has only sites that the gateway knows by name.
    """

    peers: tuple[Peer, ...]
    next_after: int | None = None
    problem: str | None = None


@dataclass(frozen=True, slots=True)
class PeersQuery:
    """A request for a page of sites: at most `limit` with twin ids above `after`. Each has `timeout_s` to respond.

    Raises:
        ValueError: a value is out of range.
    """

    after: int = 0
    limit: int = PEERS_DEFAULT
    timeout_s: float = PROBE_S_DEFAULT

    def __post_init__(self) -> None:
        if type(self.after) is not int or not 0 <= self.after <= TWIN_ID_MAX:
            raise ValueError(f"`after` is a number from 0 to {TWIN_ID_MAX}")
        if type(self.limit) is not int or not 1 <= self.limit <= PEERS_MAX:
            raise ValueError(f"`limit` is a number from 1 to {PEERS_MAX}")
        if type(self.timeout_s) not in (int, float) or not 0 < self.timeout_s <= PROBE_S_MAX:
            raise ValueError(f"`timeout_s` is a number of seconds above 0 and at most {PROBE_S_MAX:g}")


@dataclass(frozen=True, slots=True)
class OfferedCommand:
    """A command that a site's services have announced.

    Attributes:
        command: the command name.
        workers: how many requests its running services can process at once; `None` if they send no heartbeats.
        description: one line about the command, if its service gave one.
    """

    command: str
    workers: int | None = None
    description: str | None = None


@dataclass(frozen=True, slots=True)
class CommandList:
    """The commands that a caller may use at a site, sorted by name. `truncated` says that the site left some out."""

    commands: tuple[OfferedCommand, ...]
    truncated: bool = False


def one_line(text: str) -> str:
    """Shorten untrusted text to `DESCRIPTION_CHARS_MAX` characters, and replace those that are not printable by `?`."""
    return "".join(c if c.isprintable() else "?" for c in text[:DESCRIPTION_CHARS_MAX])


def check_description(text: str) -> str:
    """Validate and return a command's description, with ordinary spaces in place of special ones.

    Invisible joiners are removed, as in a joined emoji, because readers would show them as `?`.

    Raises:
        ValueError: it is too long, or is not one line of printable characters.
    """
    rule = f"a description is one line of at most {DESCRIPTION_CHARS_MAX} printable characters"
    if len(text) > DESCRIPTION_CHARS_MAX:
        raise ValueError(rule)
    text = "".join(" " if unicodedata.category(character) == "Zs" else character for character in text)
    text = text.replace("\u200d", "").replace("\u200c", "")
    for position, character in enumerate(text, 1):
        if not character.isprintable():
            raise ValueError(f"{rule}: remove U+{ord(character):04X} at position {position}")
    return text


def is_command(name: str) -> bool:
    """Return whether a request can have this command name."""
    try:
        check_command(name)
    except CommandRefused:
        return False
    return True


def read_query(payload: bytes) -> PeersQuery:
    """Parse the payload of an `rmb.peers` request. An empty payload asks for the first page.

    Raises:
        ValueError: the payload is invalid.
    """
    try:
        return PeersQuery(**orjson.loads(payload or b"{}"))
    except (TypeError, orjson.JSONDecodeError):
        raise ValueError("expected a JSON object with the optional fields after, limit and timeout_s") from None


def read_group(payload: bytes) -> str | None:
    """Return the group whose members an `rmb.peers` request asks for, if it does."""
    with suppress(ValueError):
        match orjson.loads(payload):
            case {"members_of": str(group)} if is_marked_group(group):
                return group
    return None


def read_members(payload: bytes) -> list[int | str]:
    """Parse the response to such a request.

    Raises:
        ValueError: the payload is malformed.
    """
    match orjson.loads(payload):
        case {"members": list(members)}:
            return [int(one) if one.isdecimal() else one for one in map(str, members)]
    raise ValueError("expected a list of members")


def read_page(payload: bytes) -> PeerPage:
    """Parse the local gateway's response to `rmb.peers`, ignoring unknown fields.

    Raises:
        ValueError: the payload is malformed.
    """
    try:
        page = orjson.loads(payload)
        peers = tuple(Peer(**{name: peer[name] for name in Peer.__slots__ if name in peer}) for peer in page["peers"])
        return PeerPage(peers, page["next_after"], page["problem"])
    except (TypeError, KeyError):
        raise ValueError("expected a list of sites") from None


def read_commands(payload: bytes) -> CommandList:
    """Parse another site's response to `rmb.commands`, ignoring unknown fields.

    Raises:
        ValueError: the payload is malformed.
    """
    match orjson.loads(payload):
        case {"commands": list(entries), **rest}:
            truncated = rest.get("truncated") is True or len(entries) > COMMANDS_MAX
            return CommandList(tuple(map(_offered, entries[:COMMANDS_MAX])), truncated)
    raise ValueError("expected a list of commands")


def _offered(entry: object) -> OfferedCommand:
    match entry:
        case {"command": str(name), **rest} if is_command(name):
            workers = rest.get("workers")
            text = rest.get("description")
            count = workers if type(workers) is int and workers >= 0 else None
            return OfferedCommand(name, count, one_line(text) if isinstance(text, str) else None)
    raise ValueError("an entry has no valid command name")
