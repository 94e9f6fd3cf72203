"""The data model of a status page: text, tables and charts without markup."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

Tone = Literal["good", "bad", "wait", ""]
"""A health state. The page shows it with both a colour and a symbol, so it does not depend on colour vision."""


@dataclass(frozen=True, slots=True)
class Cell:
    """A cell of a table on the status page.

    Attributes:
        text: the text shown.
        tone: the health state that determines the colour.
        retry: if not empty, the cell has a "retry now" button, which passes this name to `Source.retry`.
        find: if not empty, the text is a link to the timeline of the message with this uid.
    """

    text: str
    tone: Tone = ""
    retry: str = ""
    find: str = ""


@dataclass(frozen=True, slots=True)
class Table:
    """A table on the status page.

    Attributes:
        title: the table's heading.
        heads: the column headings.
        rows: one cell per column in each row.
        empty: the text shown if there are no rows.
        note: an optional sentence below the title.
    """

    title: str
    heads: tuple[str, ...]
    rows: tuple[tuple[Cell, ...], ...]
    empty: str
    note: str = ""


@dataclass(frozen=True, slots=True)
class Chart:
    """A chart of one value over the last hour.

    Attributes:
        title: the chart's title.
        unit: the suffix for values, such as "/s".
        values: samples, oldest first; `None` where there is no data.
        step_s: seconds between samples.
    """

    title: str
    unit: str
    values: tuple[float | None, ...]
    step_s: float


@dataclass(frozen=True, slots=True)
class View:
    """A snapshot of everything that a status page shows.

    Attributes:
        title: the page title, which names the program.
        about: version and uptime, in one line.
        tone, state: the overall health and its description.
        problems: one sentence per problem, with the remedy if known.
        charts: see `Chart`.
        tables: see `Table`.
        can_search: whether the page offers a message search.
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
    """Truncate rows to `most`; return them with a note on how many were omitted (empty if none)."""
    left = len(rows) - most
    return tuple(rows[:most]), f"{left} more are not shown" if left > 0 else ""
