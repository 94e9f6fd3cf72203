"""Access control: the operator's allow and deny rules, such as `7:vm.*`. No I/O.

A rule names twins and commands. Without rules every twin may call every command; a service can still reject a request
based on its `src`.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.discovery import COMMANDS_COMMAND
from rmb_peer.protocol.errors import BadRequest, NotAllowed
from rmb_peer.protocol.names import check_command, check_topic

EVERYBODY = EVERYTHING = "*"

_FORM = "expected TWINS:COMMANDS, such as 7:vm.* or 8,9:* or *:status"
_GROUP = re.compile(r"[A-Za-z_][A-Za-z0-9_-]*")


@dataclass(frozen=True, slots=True)
class _Rule:
    """One access rule: a set of twins and a command pattern.

    Attributes:
        twins: twin ids; `None` matches every twin.
        commands: must match the whole command; `None` matches every command.
    """

    twins: frozenset[int] | None
    commands: re.Pattern[str] | None

    def covers(self, twin: int, command: str) -> bool:
        return self.covers_twin(twin) and self.covers_command(command)

    def covers_twin(self, twin: int) -> bool:
        return self.twins is None or twin in self.twins

    def covers_command(self, command: str) -> bool:
        return self.commands is None or self.commands.fullmatch(command) is not None


@dataclass(frozen=True, slots=True)
class Access:
    """An access control list that decides which twins may call which commands.

    A call that matches a deny rule is always rejected. If there are allow rules, a call must also match one of them.
    """

    _allow: tuple[_Rule, ...] = ()
    _deny: tuple[_Rule, ...] = ()

    @classmethod
    def read(cls, allow: Iterable[str], deny: Iterable[str], groups: Iterable[str]) -> "Access":
        """Parse allow rules, deny rules and group definitions.

        Args:
            allow, deny: strings such as `8,9:vm.*,net.*`. Twins are ids, group names or `*`. In commands, `*` matches
                any characters.
            groups: strings such as `friends=7,8`.

        Raises:
            BadRequest: a rule or group is invalid.
        """
        members = dict(map(_group, groups))
        return cls(tuple(_rule(text, members) for text in allow), tuple(_rule(text, members) for text in deny))

    def permits(self, twin: int, command: str) -> bool:
        """Return whether a twin may call a command. Any allow rule for a twin also permits `rmb.commands`."""
        if self.denies(twin, command):
            return False
        if command == COMMANDS_COMMAND:  # its response names only the commands that the twin may call
            return not self._allow or any(rule.covers_twin(twin) for rule in self._allow)
        return not self._allow or any(rule.covers(twin, command) for rule in self._allow)

    def denies(self, twin: int, command: str) -> bool:
        """Return whether a deny rule matches a twin and a command."""
        return any(rule.covers(twin, command) for rule in self._deny)

    def check_for(self, own_twin: int) -> Callable[[Arrival], None]:
        """Return a function that raises `CommandRefused` for an incoming request that these rules forbid.

        Requests from the gateway's own twin, `own_twin`, are always allowed. Pass the function to `Endpoint.admit_by`.
        """

        def check(request: Arrival) -> None:
            twin, command = request.source.twin, request.envelope.request.command
            if twin != own_twin:
                check_command(command)  # limits the length before pattern matching
                if not self.permits(twin, command):
                    raise NotAllowed(twin, command)

        return check

    def names(self, command: str) -> bool:
        """Return whether an allow rule matches the command by name or by a pattern such as `vm.*`.

        A rule for all commands (`*`) does not count.
        """
        return any(rule.commands is not None and rule.covers_command(command) for rule in self._allow)


def topic_members(lists: Iterable[str], groups: Iterable[str]) -> dict[str, frozenset[int]]:
    """Parse topic member lists such as `news=7,8,friends` into a dict from topic name to twin ids. Lists for the same
    topic are merged.

    `groups` defines the group names that a list may use, such as `friends=7,8`.

    Raises:
        BadRequest: a list or group is invalid.
    """
    known, found = dict(map(_group, groups)), dict[str, frozenset[int]]()
    for text in lists:
        topic, _, who = (part.strip() for part in text.rpartition("="))
        names = who.replace(",", " ").split()
        try:
            check_topic(topic)
            found[topic] = found.get(topic, frozenset()).union(*(_twins(name, text, known) for name in names or [""]))
        except BadRequest:
            form = "expected TOPIC=TWINS with ids or known groups, such as news=7,8"
            raise BadRequest(f"topic-members {text[:80]!r}: {form}") from None
    return found


def _group(text: str) -> tuple[str, frozenset[int]]:
    name, _, ids = text.partition("=")
    if not _GROUP.fullmatch(name):
        raise BadRequest(f"group {text[:80]!r}: expected NAME=TWINS, such as friends=7,8")
    return name, frozenset(_twin(item, text) for item in ids.split(",") if item)


def _rule(text: str, groups: Mapping[str, frozenset[int]]) -> _Rule:
    who, _, what = text.partition(":")
    names, patterns = who.split(","), what.split(",")
    if not all(names) or not all(patterns) or ":" in what:
        raise BadRequest(f"rule {text[:80]!r}: {_FORM}")
    twins = None if EVERYBODY in names else frozenset[int]().union(*(_twins(name, text, groups) for name in names))
    return _Rule(twins, None if EVERYTHING in patterns else _pattern_of(patterns))


def _twins(name: str, text: str, groups: Mapping[str, frozenset[int]]) -> frozenset[int]:
    if name in groups:
        return groups[name]
    if _GROUP.fullmatch(name):
        raise BadRequest(
            f"rule {text[:80]!r}: there is no group {name!r}; known are {', '.join(sorted(groups)) or 'none'}"
        )
    return frozenset((_twin(name, text),))


def _twin(name: str, text: str) -> int:
    if not (name.isascii() and name.isdigit() and 1 <= int(name[:20]) <= TWIN_ID_MAX and len(name) <= 20):
        raise BadRequest(f"{'group' if '=' in text else 'rule'} {text[:80]!r}: {name[:20]!r} is not a twin id")
    return int(name)


def _pattern_of(patterns: Sequence[str]) -> re.Pattern[str]:
    return re.compile("|".join(map(_expression, patterns)), re.DOTALL)


def _expression(pattern: str) -> str:
    """Translate a command pattern, in which `*` matches any characters, to a regular expression.

    Commands are untrusted input, so the expression uses atomic groups to prevent excessive backtracking.
    """
    first, *others = map(re.escape, pattern.split("*"))
    between = "".join(f"(?>.*?{text})" for text in others[:-1])
    return first + between + (f".*{others[-1]}" if others else "")
