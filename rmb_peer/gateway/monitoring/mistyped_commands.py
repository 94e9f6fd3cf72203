"""Recognizes a mistyped command by its edit distance to a command that has or had a worker. No I/O."""

from collections.abc import Iterable, Sequence
from itertools import takewhile
from operator import eq

EDITS_MAX = 2


def intended_commands(names: Iterable[str], known: Sequence[str]) -> dict[str, str]:
    """Return, for each name that looks mistyped, the first of the `known` commands that it resembles."""
    found = {}
    for name in names:
        if similar := next((command for command in known if _is_within(name, command, EDITS_MAX)), None):
            found[name] = similar
    return found


def _is_within(first: str, second: str, edits: int) -> bool:
    """Return whether the Levenshtein distance is at most `edits`."""
    if abs(len(first) - len(second)) > edits:
        return False
    if first == second or edits == 0:
        return first == second
    start = sum(takewhile(bool, map(eq, first, second)))  # the length of the common prefix
    skips = (1, 1), (1, 0), (0, 1)
    return any(_is_within(first[start + one :], second[start + other :], edits - 1) for one, other in skips)
