"""Argument parsing and output helpers shared by the subcommands of `rmb-relay`."""

import os
import sys
from argparse import ArgumentParser, RawDescriptionHelpFormatter
from collections.abc import Collection, Sequence

from rmb_peer.runtime.configuration.arguments import SuggestingParser
from rmb_peer.runtime.display import tables
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.display.printable import printable as escaped

EXIT_OK = 0
EXIT_FAILED = 1
EXIT_USAGE = 2

BOLD = "1"
RED = "31"
GREEN = "32"
YELLOW = "33"
"""ANSI colour codes (ECMA-48, SGR)."""

_SHOWN_MAX = 200


def make_parser(name: str, description: str, epilog: str) -> ArgumentParser:
    """Create the parser of `rmb-relay NAME`. Its help preserves the line breaks of the epilog."""
    return SuggestingParser(
        prog=f"rmb-relay {name}",
        description=description,
        epilog=epilog,
        formatter_class=RawDescriptionHelpFormatter,
        allow_abbrev=False,  # an abbreviation that works today becomes ambiguous with the next flag
    )


def complain(name: str, text: str) -> None:
    """Print `rmb-relay NAME: TEXT` to standard error."""
    print(f"rmb-relay {name}: {without_wire_prefix(text)}", file=sys.stderr)


def coloured(text: str, colour: str) -> str:
    """Return `text` in colour if standard output is a terminal and NO_COLOR is not set (no-color.org)."""
    if not sys.stdout.isatty() or os.environ.get("NO_COLOR"):
        return text
    return f"\x1b[{colour}m{text}\x1b[0m"


def printable(text: str) -> str:
    """Truncate untrusted text and escape its control characters, for display on one line."""
    return escaped(text if len(text) <= _SHOWN_MAX else text[: _SHOWN_MAX - 1] + "…")


def print_fields(fields: Sequence[tuple[str, str, str]]) -> None:
    """Print one line per (name, value, colour); an empty colour means none."""
    for name, value, colour in fields:
        text = tables.wrapped(printable(value), 18, 18)
        shown = coloured(text, colour) if colour else text
        print(f"{coloured(f'{name:18}', BOLD)}{shown}".rstrip())


def print_table(heads: Sequence[str], rows: Sequence[Sequence[str]], numbers: Collection[int] = ()) -> None:
    """Print a table, truncating and escaping its untrusted cells. `numbers` indexes the right-aligned columns."""
    tables.print_table(heads, [[printable(cell) for cell in row] for row in rows], numbers)
