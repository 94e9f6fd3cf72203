"""Printing of tables and long lines for the command-line output of `rmb-peer` and `rmb-relay`."""

import re
import shutil
import sys
import textwrap
from collections.abc import Collection, Sequence


def wrapped(text: str, indent: int = 2, start: int = 0) -> str:
    """On a terminal, break printable text between words. Keys and `commands` stay whole, so that they can be copied.

    The first line begins in the column `start`, and the others in `indent`.
    """
    if not sys.stdout.isatty():
        return text
    lines = textwrap.fill(
        re.sub("`[^`]*`", lambda command: command[0].replace(" ", "\0"), text),
        shutil.get_terminal_size().columns,
        initial_indent=" " * start,
        subsequent_indent=" " * indent,
        break_long_words=False,
        break_on_hyphens=False,
    )
    return lines[start:].replace("\0", " ")


def print_table(heads: Sequence[str], rows: Sequence[Sequence[str]], numbers: Collection[int] = ()) -> None:
    """Print a table: styled on a terminal, else in plain aligned columns.

    Args:
        heads: the column headings.
        rows: one string per column in each row.
        numbers: indexes of the right-aligned columns.
    """
    if sys.stdout.isatty():
        _print_on_terminal(heads, rows, numbers)
        return
    widths = [max(len(row[index]) for row in (heads, *rows)) for index in range(len(heads))]
    for row in (heads, *rows):
        cells = [
            cell.rjust(width) if index in numbers else cell.ljust(width)
            for index, (cell, width) in enumerate(zip(row, widths, strict=True))
        ]
        sys.stdout.write("  ".join(cells).rstrip() + "\n")


def _print_on_terminal(heads: Sequence[str], rows: Sequence[Sequence[str]], numbers: Collection[int]) -> None:
    """Narrow the columns as far as their words allow. If that is not enough, print each row as a paragraph."""
    from rich.cells import cell_len
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    console = Console()
    columns = list(zip(heads, *rows, strict=True))
    least = [max(map(cell_len, " ".join(column).split()), default=0) for column in columns]
    room = console.width - sum(least) - 2 * len(heads)
    if room < 0:
        for row in rows:
            fields = (f"{head}: {cell}" for head, cell in zip(heads, row, strict=True) if cell)
            sys.stdout.write(wrapped("; ".join(fields)) + "\n")
        return
    extra = [max(map(cell_len, column)) - width for column, width in zip(columns, least, strict=True)]
    while sum(extra) > room:
        extra[extra.index(max(extra))] -= 1
    table = Table(box=None, padding=(0, 2, 0, 0), header_style="bold")
    for index, head in enumerate(heads):
        width = least[index] + extra[index]
        table.add_column(head, justify="right" if index in numbers else "left", overflow="fold", width=width)
    for row in rows:
        table.add_row(*map(Text, row))
    console.print(table)
