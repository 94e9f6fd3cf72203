"""What a status page shows, as values. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

Tone = Literal["good", "bad", "wait", ""]
"""How something is: the page adds a colour and a sign to it, so that nobody needs to tell colours apart."""


@dataclass(frozen=True, slots=True)
class Cell:
    """A text in a table; with `retry`, the name of what a button beside it tries again at once."""

    text: str
    tone: Tone = ""
    retry: str = ""


@dataclass(frozen=True, slots=True)
class Table:
    """Rows under heads.

    Attributes:
        title: what it is about.
        heads: of the columns.
        rows: as many cells as heads.
        empty: what is said when there are no rows.
        note: a sentence below the title, or nothing.
    """

    title: str
    heads: tuple[str, ...]
    rows: tuple[tuple[Cell, ...], ...]
    empty: str
    note: str = ""


@dataclass(frozen=True, slots=True)
class Chart:
    """A number over the last hour.

    Attributes:
        title: what is counted.
        unit: what stands behind a number, such as "/s".
        values: the oldest first, `step_s` apart; `None` where nothing is known.
        step_s: seconds.
    """

    title: str
    unit: str
    values: tuple[float | None, ...]
    step_s: float


@dataclass(frozen=True, slots=True)
class View:
    """One moment.

    Attributes:
        title: whose page it is.
        about: version and age, in a line.
        tone, state: whether messages flow, in words.
        problems: what is wrong, a sentence each, with what to do where that is known.
        charts: see `Chart`.
        tables: see `Table`.
        can_search: whether single messages can be looked for.
    """

    title: str
    about: str
    tone: Tone
    state: str
    problems: tuple[str, ...] = ()
    charts: tuple[Chart, ...] = ()
    tables: tuple[Table, ...] = ()
    can_search: bool = False


def shortened(rows: Sequence[tuple[Cell, ...]], most: int) -> tuple[tuple[tuple[Cell, ...], ...], str]:
    """The first rows, and a sentence about the others; nothing when there are none."""
    left = len(rows) - most
    return tuple(rows[:most]), f"{left} more are not shown" if left > 0 else ""
