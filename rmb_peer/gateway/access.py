"""Access control: the operator's allow and deny rules, such as `7:vm.*`. No I/O.

A rule names twins and commands. Without rules every twin may call every command; a service can still reject a request
based on its `src`.

A twin is given by its id, its site name or a group. In an allow rule, an unresolved name matches no twin. In a deny
rule, a name matches every twin that is known to have or have had it, and all twins if none is known.
Likewise, a network's group that is not loaded matches no twin in an allow rule, and all twins in a deny rule.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.gate import Gate
from rmb_peer.protocol.cancellation import CANCEL_COMMAND
from rmb_peer.protocol.discovery import COMMANDS_COMMAND
from rmb_peer.protocol.errors import BadRequest, NotAllowed
from rmb_peer.protocol.groups import LIVE_SETS_MAX, Groups, Member
from rmb_peer.protocol.live_sets import LiveSet, TwinSet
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
        twins: twin ids, site names and live sets; `None` matches every twin.
        commands: must match the whole command; `None` matches every command.
        site_names: the site names in `twins`.
        patterns: the command patterns as they were written.
        live: the live sets in `twins`.
    """

    twins: frozenset[Member] | None
    commands: re.Pattern[str] | None
    site_names: tuple[str, ...] = ()
    patterns: tuple[str, ...] = (EVERYTHING,)
    live: tuple[LiveSet, ...] = ()

    def allows(self, twin: int, id_of: IdOf, lenient: bool) -> bool:
        if self.twins is None or twin in self.twins or twin in map(id_of, self.site_names):
            return True
        return bool(self.live) and any(one.has(twin, lenient) for one in self.live)

    def denies(self, twin: int, holders_of: HoldersOf, lenient: bool) -> bool:
        if self.twins is None or twin in self.twins:
            return True
        if self.live and any(one.has(twin, not lenient) for one in self.live):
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
    _lenient: bool = False

    @classmethod
    def read(cls, allow: Iterable[str], deny: Iterable[str], groups: Iterable[str] | Groups) -> "Access":
        """Parse allow rules, deny rules and group definitions.

        Args:
            allow, deny: strings such as `8,9:vm.*,net.*`. Twins are ids, groups, site names or `*`; see
                `Groups`. In commands, `*` matches any characters.
            groups: strings such as `friends=7,lisbon`, or the parsed groups.

        Raises:
            BadRequest: a rule or group is invalid.
        """
        members = _parsed(groups)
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

    def lenient(self) -> "Access":
        """Return these rules with the best assumed of groups that are not loaded. What they deny is certain."""
        return replace(self, _lenient=True)

    def joined(self, twin: int) -> "Access":
        """Return the lenient rules as they would be if `twin` joined every live set in an allow rule."""
        allow = (replace(rule, twins=frozenset([twin])) if rule.live else rule for rule in self._allow)
        return replace(self, _allow=tuple(allow), _lenient=True)

    def permits(self, twin: int, command: str) -> bool:
        """Return whether a twin may call a command.

        Any allow rule for a twin also permits `rmb.commands` and `rmb.cancel`.
        """
        if self.denies(twin, command):
            return False
        id_of, lenient = self._id_of, self._lenient
        if command in (COMMANDS_COMMAND, CANCEL_COMMAND):  # they concern only commands that the twin may call
            return not self._allow or any(rule.allows(twin, id_of, lenient) for rule in self._allow)
        return not self._allow or any(
            rule.allows(twin, id_of, lenient) and rule.covers_command(command) for rule in self._allow
        )

    def denies(self, twin: int, command: str) -> bool:
        """Return whether a deny rule matches a twin and a command."""
        return any(
            rule.denies(twin, self._holders_of, self._lenient) and rule.covers_command(command) for rule in self._deny
        )

    def excludes(self, twin: int) -> bool:
        """Return whether the rules forbid a twin every command."""
        if self._allow and not any(rule.allows(twin, self._id_of, self._lenient) for rule in self._allow):
            return True
        return any(rule.commands is None and rule.denies(twin, self._holders_of, self._lenient) for rule in self._deny)

    def enforce_at(self, gate: Gate, own_twin: int) -> None:
        """Make these rules those of an endpoint. The gateway's own twin, `own_twin`, may always call."""
        has_rules = bool(self._allow or self._deny)
        gate.rules = self.check_for(own_twin) if has_rules else None
        excludes = self.lenient().excludes  # no twin is blocked because a group is not loaded
        gate.outsiders.includes = (lambda twin: twin != own_twin and excludes(twin)) if has_rules else None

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
    members = topic_lists(lists, Groups(groups))
    return {topic: Sites(one for one in members[topic] if not isinstance(one, LiveSet)) for topic in members}


def topic_twins(lists: Iterable[str], groups: Groups, id_of: IdOf) -> dict[str, frozenset[int] | TwinSet]:
    """Like `topic_members`, but with the live sets that `groups` provides."""
    found: dict[str, frozenset[int] | TwinSet] = {}
    for topic, members in topic_lists(lists, groups).items():
        ids, live = frozenset(twin_ids(members, id_of)), frozenset(one for one in members if isinstance(one, LiveSet))
        found[topic] = TwinSet(ids, live) if live else ids
    return found


def topic_lists(lists: Iterable[str], known: Groups) -> dict[str, frozenset[Member]]:
    """Like `topic_twins`, but leave the site names as they are."""
    found: dict[str, frozenset[Member]] = {}
    for text in lists:
        topic, _, who = (part.strip() for part in text.rpartition("="))
        names = who.replace(",", " ").split()
        try:
            check_topic(topic)
            found[topic] = found.get(topic, frozenset()).union(known.members(names or [""], topic))
        except BadRequest:
            if len(known.live_sets) > LIVE_SETS_MAX:
                raise
            form = "expected TOPIC=TWINS with ids, site names or known groups, such as news=7,8"
            raise BadRequest(f"topic-members {text[:80]!r}: {form}") from None
    return found


def twin_ids(sites: Iterable[Member], id_of: IdOf) -> list[int]:
    """Convert twin ids and site names to twin ids, leaving out live sets and unresolved names."""
    return [twin for site in sites if isinstance(twin := id_of(site) if isinstance(site, str) else site, int)]


def _parsed(groups: Iterable[str] | Groups) -> Groups:
    return groups if isinstance(groups, Groups) else Groups(groups)


def _rule(text: str, groups: Groups) -> _Rule:
    who, _, what = text.partition(":")
    names, patterns = who.split(","), what.split(",")
    if not all(names) or not all(patterns) or ":" in what:
        raise BadRequest(f"rule {text[:80]!r}: {_FORM}")
    twins = None if EVERYBODY in names else frozenset(groups.members(names, f"rule {text[:80]!r}"))
    site_names = tuple(sorted(site for site in twins or () if isinstance(site, str)))
    live = tuple(site for site in twins or () if isinstance(site, LiveSet))
    return _Rule(twins, None if EVERYTHING in patterns else _pattern_of(patterns), site_names, tuple(patterns), live)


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


def site_label(site: Member, id_of: IdOf) -> str:
    """Return a site's twin id as text, or its name if it is a live set or `id_of` does not resolve it."""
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
