"""Access control: the operator's allow and deny rules, such as `7:vm.*`. No I/O.

A rule names twins and commands. Without rules every twin may call every command; a service can still reject a request
based on its `src`.

A twin is given by its id, its site name or a group. In an allow rule, an unresolved name matches no twin. In a deny
rule, a name matches every twin that is known to have or have had it, and all twins if none is known.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.gate import Gate
from rmb_peer.protocol.cancellation import CANCEL_COMMAND
from rmb_peer.protocol.discovery import COMMANDS_COMMAND
from rmb_peer.protocol.errors import BadRequest, NotAllowed
from rmb_peer.protocol.groups import Groups
from rmb_peer.protocol.names import DURABLE_COMMAND, check_command, check_topic
from rmb_peer.protocol.site_names import HoldersOf, IdOf

EVERYBODY = EVERYTHING = "*"

_FORM = "expected TWINS:COMMANDS, such as 7:vm.* or 8,9:* or *:status"

Sites = frozenset[int | str]
"""A set of twin ids and site names."""


def _unresolved(_name: str) -> None:
    return None


def _no_holders(_name: str) -> tuple[()]:
    return ()


@dataclass(frozen=True, slots=True)
class _Rule:
    """One access rule: a set of twins and a command pattern.

    Attributes:
        twins: twin ids and site names; `None` matches every twin.
        commands: must match the whole command; `None` matches every command.
        site_names: the site names in `twins`.
        patterns: the command patterns as they were written.
    """

    twins: Sites | None
    commands: re.Pattern[str] | None
    site_names: tuple[str, ...] = ()
    patterns: tuple[str, ...] = (EVERYTHING,)

    def allows(self, twin: int, id_of: IdOf) -> bool:
        return self.twins is None or twin in self.twins or twin in map(id_of, self.site_names)

    def denies(self, twin: int, holders_of: HoldersOf) -> bool:
        if self.twins is None or twin in self.twins:
            return True
        return bool(self.site_names) and any(not held or twin in held for held in map(holders_of, self.site_names))

    def covers_command(self, command: str) -> bool:
        return self.commands is None or self.commands.fullmatch(command) is not None


@dataclass(frozen=True, slots=True)
class Access:
    """An access control list that decides which twins may call which commands.

    A call that matches a deny rule is always rejected. If there are allow rules, a call must also match one of them.
    """

    _allow: tuple[_Rule, ...] = ()
    _deny: tuple[_Rule, ...] = ()
    _id_of: IdOf = _unresolved
    _holders_of: HoldersOf = _no_holders

    @classmethod
    def read(cls, allow: Iterable[str], deny: Iterable[str], groups: Iterable[str]) -> "Access":
        """Parse allow rules, deny rules and group definitions.

        Args:
            allow, deny: strings such as `8,9:vm.*,net.*`. Twins are ids, groups, site names or `*`; see
                `Groups`. In commands, `*` matches any characters.
            groups: strings such as `friends=7,lisbon`.

        Raises:
            BadRequest: a rule or group is invalid.
        """
        members = Groups(groups)
        return cls(tuple(_rule(text, members) for text in allow), tuple(_rule(text, members) for text in deny))

    @property
    def site_names(self) -> frozenset[str]:
        """The site names that the rules use."""
        return frozenset(name for rule in (*self._allow, *self._deny) for name in rule.site_names)

    def resolved_by(self, id_of: IdOf, *, holders_of: HoldersOf | None = None) -> "Access":
        """Return these rules with `id_of` as the source of twin ids. Until then, every site name is unresolved.

        Deny rules use `holders_of`; by default a name's only holder is the twin that `id_of` returns.
        """
        return replace(self, _id_of=id_of, _holders_of=holders_of or (lambda name: twin_ids([name], id_of)))

    def permits(self, twin: int, command: str) -> bool:
        """Return whether a twin may call a command.

        Any allow rule for a twin also permits `rmb.commands` and `rmb.cancel`.
        """
        if self.denies(twin, command):
            return False
        if command in (COMMANDS_COMMAND, CANCEL_COMMAND):  # they concern only commands that the twin may call
            return not self._allow or any(rule.allows(twin, self._id_of) for rule in self._allow)
        return not self._allow or any(
            rule.allows(twin, self._id_of) and rule.covers_command(command) for rule in self._allow
        )

    def denies(self, twin: int, command: str) -> bool:
        """Return whether a deny rule matches a twin and a command."""
        return any(rule.denies(twin, self._holders_of) and rule.covers_command(command) for rule in self._deny)

    def excludes(self, twin: int) -> bool:
        """Return whether the rules forbid a twin every command."""
        if self._allow and not any(rule.allows(twin, self._id_of) for rule in self._allow):
            return True
        return any(rule.commands is None and rule.denies(twin, self._holders_of) for rule in self._deny)

    def enforce_at(self, gate: Gate, own_twin: int) -> None:
        """Make these rules those of an endpoint. The gateway's own twin, `own_twin`, may always call."""
        has_rules = bool(self._allow or self._deny)
        gate.rules = self.check_for(own_twin) if has_rules else None
        gate.outsiders.includes = (lambda twin: twin != own_twin and self.excludes(twin)) if has_rules else None

    def check_for(self, own_twin: int) -> Callable[[Arrival], None]:
        """Return a function that raises `CommandRefused` for an incoming request that these rules forbid.

        Requests from the gateway's own twin, `own_twin`, are always allowed. Pass the function to `Endpoint.admit_by`.
        """

        def check(request: Arrival) -> None:
            twin, command = request.source.twin, request.envelope.request.command
            if twin != own_twin and command != DURABLE_COMMAND:  # its handler checks each message in the batch
                check_command(command)  # limits the length before pattern matching
                if not self.permits(twin, command):
                    raise NotAllowed(twin, command)

        return check

    def canonical(self, *, with_names: bool = True) -> list[object]:
        """Return these rules as JSON values that do not depend on their order, grouping or repetition.

        With `with_names`, rules that differ only in the results of `names` are different too.
        """
        allow = _pairs(self._allow or (_Rule(None, None),), self._id_of)
        named = [replace(rule, twins=None) for rule in self._allow if with_names and rule.commands is not None]
        return [allow, _pairs(self._deny, self._id_of), _pairs(named, self._id_of)]

    def names(self, command: str) -> bool:
        """Return whether an allow rule matches the command by name or by a pattern such as `vm.*`.

        A rule for all commands (`*`) does not count.
        """
        return any(rule.commands is not None and rule.covers_command(command) for rule in self._allow)


def topic_members(lists: Iterable[str], groups: Iterable[str], id_of: IdOf = _unresolved) -> dict[str, frozenset[int]]:
    """Parse topic member lists such as `news=7,8,friends` into a dict from topic name to twin ids. Lists for the same
    topic are merged.

    `groups` defines the group names that a list may use, such as `friends=7,8`. `id_of` is called with each site
    name; unresolved names are left out.

    Raises:
        BadRequest: a list or group is invalid.
    """
    return {topic: frozenset(twin_ids(sites, id_of)) for topic, sites in topic_sites(lists, groups).items()}


def topic_sites(lists: Iterable[str], groups: Iterable[str]) -> dict[str, Sites]:
    """Like `topic_members`, but leave the site names as they are."""
    known, found = Groups(groups), dict[str, Sites]()
    for text in lists:
        topic, _, who = (part.strip() for part in text.rpartition("="))
        names = who.replace(",", " ").split()
        try:
            check_topic(topic)
            found[topic] = found.get(topic, frozenset()).union(known.expand(names or [""], topic))
        except BadRequest:
            form = "expected TOPIC=TWINS with ids, site names or known groups, such as news=7,8"
            raise BadRequest(f"topic-members {text[:80]!r}: {form}") from None
    return found


def twin_ids(sites: Iterable[int | str], id_of: IdOf) -> list[int]:
    """Convert twin ids and site names to twin ids, leaving out the names that `id_of` does not resolve."""
    return [twin for site in sites if (twin := id_of(site) if isinstance(site, str) else site) is not None]


def _rule(text: str, groups: Groups) -> _Rule:
    who, _, what = text.partition(":")
    names, patterns = who.split(","), what.split(",")
    if not all(names) or not all(patterns) or ":" in what:
        raise BadRequest(f"rule {text[:80]!r}: {_FORM}")
    twins = None if EVERYBODY in names else Sites(groups.expand(names, f"rule {text[:80]!r}"))
    site_names = tuple(sorted(site for site in twins or () if isinstance(site, str)))
    return _Rule(twins, None if EVERYTHING in patterns else _pattern_of(patterns), site_names, tuple(patterns))


def _pairs(rules: Iterable[_Rule], id_of: IdOf) -> list[tuple[str, str]]:
    """Return the sorted pairs of a site and a command pattern in `rules`, without those that another pair includes."""
    by_site: dict[str, set[str]] = {}
    for rule in rules:
        for site in (EVERYBODY,) if rule.twins is None else rule.twins:
            patterns = by_site.setdefault(site_label(site, id_of), set())
            patterns.update(re.sub(r"\*+", "*", pattern) for pattern in rule.patterns)
    return sorted(
        (site, pattern)
        for site, patterns in by_site.items()
        for pattern in patterns
        if not any(
            (wider, other) != (site, pattern)
            and (re.fullmatch(_expression(other), pattern, re.DOTALL) if "*" in other else other == pattern)
            for wider in (site, EVERYBODY)
            for other in by_site.get(wider, ())
        )
    )


def site_label(site: int | str, id_of: IdOf) -> str:
    """Return a site's twin id as text, or its name if `id_of` does not resolve it."""
    return str(id_of(site) or site if isinstance(site, str) else site)


def _pattern_of(patterns: Sequence[str]) -> re.Pattern[str]:
    return re.compile("|".join(map(_expression, patterns)), re.DOTALL)


def _expression(pattern: str) -> str:
    """Translate a command pattern, in which `*` matches any characters, to a regular expression.

    Commands are untrusted input, so the expression uses atomic groups to prevent excessive backtracking.
    """
    first, *others = map(re.escape, pattern.split("*"))
    between = "".join(f"(?>.*?{text})" for text in others[:-1])
    return first + between + (f".*{others[-1]}" if others else "")
