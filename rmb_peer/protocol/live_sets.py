"""Sets of twins that a setting names, and whose members change while the program runs: a network's groups, and
the sites of its partners (guests).

A set can be large, so its members are looked up in place and never copied.
"""

from collections.abc import Callable, Iterator
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class LiveSet:
    """One such set. Two are equal if they have the same word.

    Attributes:
        word: its name in the settings, such as `@shops`, `warehouse@acme` or `*@acme`.
        members: returns the current members; `None` while they are not known.
    """

    word: str
    members: Callable[[], AbstractSet[int] | None] = field(default=lambda: None, compare=False, repr=False)

    def __str__(self) -> str:
        return self.word

    @property
    def partner(self) -> str:
        """The name of the partner whose sites these are; empty for a group."""
        return "" if self.word.startswith("@") else self.word.partition("@")[2]

    def has(self, twin: int, if_unknown: bool = False) -> bool:
        """Return whether a twin is a member, or `if_unknown` while the members are not known."""
        members = self.members()
        return if_unknown if members is None else twin in members


LiveSetOf = Callable[[str], LiveSet]
"""A function that returns the set for a word. `LiveSet` itself is one, whose sets never get members."""


@dataclass(frozen=True, slots=True)
class TwinSet:
    """The union of fixed twin ids and live sets. A set whose members are not known adds nobody.

    Attributes:
        is_open: whether it also contains every site of the own network. Iteration leaves those out.
    """

    ids: frozenset[int]
    live: frozenset[LiveSet]
    is_open: bool = False

    def __contains__(self, twin: object) -> bool:
        return self.is_open or twin in self.ids or any(twin in (one.members() or ()) for one in self.live)

    def __iter__(self) -> Iterator[int]:
        return iter(self.ids.union(*(one.members() or () for one in self.live)))


def includes(twins: frozenset[int] | TwinSet | None, twin: int, *, is_guest: bool) -> bool:
    """Return whether a list includes a twin. `None` includes all own sites; a guest needs its name or its partner's."""
    if is_guest:
        return isinstance(twins, TwinSet) and any(one.partner and one.has(twin) for one in twins.live)
    return twins is None or twin in twins


def listed(twins: frozenset[int] | TwinSet) -> list[int | str]:
    """Return the sorted ids in `twins`, followed by the words of its live sets."""
    if not isinstance(twins, TwinSet):
        return [*sorted(twins)]
    return [*sorted(twins.ids), *"*" * twins.is_open, *sorted(map(str, twins.live))]
