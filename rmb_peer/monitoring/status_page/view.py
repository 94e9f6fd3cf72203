"""The data model of a status page: text, tables and charts without markup."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Literal, get_args

from rmb_peer.monitoring.offers import Selection
from rmb_peer.runtime.problem_levels import Urgency, urgency
from rmb_peer.runtime.problems import Problem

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
        site: if not empty, that link selects the message's copy for this site.
    """

    text: str
    tone: Tone = ""
    retry: str = ""
    find: str = ""
    site: str = ""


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
class Sites:
    """The sites of a network, with which a relay's page begins.

    Attributes:
        tone, headline: their overall health, and how many are in which state.
        table: the first of them, without a filter.
        groups, states: the choices of the filter, which `Source.sites` applies.
    """

    tone: Tone
    headline: str
    table: Table
    groups: tuple[str, ...] = ()
    states: tuple[str, ...] = ()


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
class Card:
    """A problem as the page shows it.

    Attributes:
        line: its sentence in `View.problems`, in place of which the page shows this card.
        level: decides the colour, the order and the banner.
        code, cause, remedy: see `Problem`. The commands between backticks in the remedy can be copied.
    """

    line: str
    level: Urgency
    code: str
    cause: str
    remedy: str


@dataclass(frozen=True, slots=True)
class View:
    """A snapshot of everything that a status page shows.

    Attributes:
        title: the page title, which names the program.
        about: version and uptime, in one line.
        tone, state: the overall health and its description.
        problems: one sentence per problem; add them with `with_problems`. One without a card is shown as a plain note.
        charts: see `Chart`.
        tables: see `Table`.
        can_search: whether the page offers a message search.
        cards: the problems with their levels and remedies, the most urgent first.
        detail: a second line of the banner.
        sites: see `Sites`.
    """

    title: str
    about: str
    tone: Tone
    state: str
    problems: tuple[str, ...] = ()
    charts: tuple[Chart, ...] = ()
    tables: tuple[Table, ...] = ()
    can_search: bool = False
    cards: tuple[Card, ...] = ()
    detail: str = ""
    sites: Sites | None = None

    def with_problems(self, found: Iterable[tuple[Problem, str]]) -> "View":
        """Return this view with more problems, each given with its sentence, as in the relay's `Notice`."""
        added = [Card(line, urgency(one.code, one.severity), one.code, one.cause, one.remedy) for one, line in found]
        cards = sorted((*self.cards, *added), key=lambda card: get_args(Urgency).index(card.level))
        return replace(self, problems=(*self.problems, *(card.line for card in added)), cards=tuple(cards))

    def with_selection(self, selection: Selection) -> "View":
        """Return this view with the flags of `selection` in the commands that it offers."""
        return replace(self, cards=tuple(replace(card, remedy=selection.in_text(card.remedy)) for card in self.cards))

    def judged(self) -> "View":
        """Return the view that a browser gets: its banner is never green above a problem that wakes somebody."""
        waking = sum(card.level == "wakes somebody" for card in self.cards)
        if not waking or self.tone != "good":
            return self
        count = "1 problem needs" if waking == 1 else f"{waking} problems need"
        return replace(self, tone="bad", state=f"{count} attention now. {self.state}")


def shortened(rows: Sequence[tuple[Cell, ...]], most: int) -> tuple[tuple[tuple[Cell, ...], ...], str]:
    """Truncate rows to `most`; return them with a note on how many were omitted (empty if none)."""
    left = len(rows) - most
    return tuple(rows[:most]), f"{left} more are not shown" if left > 0 else ""
