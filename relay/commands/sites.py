"""`rmb-relay sites`: lists the sites of a named network. It holds only one page of them in memory."""

import argparse
import shutil
import sys
import time
from collections.abc import AsyncIterator, Sequence
from fnmatch import fnmatchcase
from itertools import takewhile
from typing import Any

import orjson

from relay.commands.common import EXIT_OK, make_parser, printable
from relay.commands.group import check_group
from relay.commands.network import EXIT_CODES, OpenNetwork, add_network_flags, read_group, run_in_network
from relay.commands.relay_locator import LOCATOR_HELP
from relay.network.listing import HEADS, TROUBLE, ListedSite, SiteListing
from relay.network.pending_withdrawals import read_withdrawals
from rmb_peer.protocol.fingerprint import fingerprint
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.display.tables import print_table

WIDE = 130
"""Columns that a terminal needs for the fingerprints of all sites."""

_EXAMPLES = f"""\
examples:
  rmb-relay sites
  rmb-relay sites --trouble
  rmb-relay sites --group shops --json
  rmb-relay sites 'shop-*' --removed

Version and contact are those that this relay has seen. For a site that it has not seen, `uses` names the
relays to ask. `clones at` means that two gateways run with that site's key.
Problems are those that connected gateways report; `-` means unknown.
{EXIT_CODES}
{LOCATOR_HELP}"""


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay sites` with the arguments after its name, and return the exit code."""
    return run_in_network("sites", build_parser(), argv, _run, writes=False)


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay sites`."""
    parser = make_parser("sites", "List the sites of the network.", _EXAMPLES)
    parser.add_argument("name", nargs="?", metavar="NAME", help="only sites with this name; * matches any text")
    parser.add_argument("--group", metavar="GROUP", type=flag_type(read_group), help="only the sites in this group")
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--trouble", action="store_true", help="only the sites that have problems or are offline")
    which.add_argument("--removed", action="store_true", help="list the removed sites instead")
    add_network_flags(parser)
    return parser


async def _run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    pages = _pages(flags, network)
    is_narrow = sys.stdout.isatty() and shutil.get_terminal_size().columns < WIDE
    heads = HEADS if is_narrow and not flags.name else (*HEADS, "fingerprint")
    if flags.json:
        await print_json_pages([site.fields() for site in page] async for page in pages)
    elif not await print_table_pages(heads, ([_cells(site)[: len(heads)] for site in page] async for page in pages)):
        is_filtered = flags.name or flags.group or flags.removed
        nothing = "no such sites" if is_filtered else "no sites: `rmb-relay invite --for NAME --once` invites one"
        print("no site is known to have problems or to be offline" if flags.trouble else nothing)
    elif heads == HEADS:
        print("`rmb-relay sites NAME` also shows the fingerprint")
    if flags.removed and not flags.json and (recorded := await read_withdrawals(network.store, network.writer)):
        print("These commands also apply to what a restore has lost, when it returns:", file=sys.stderr)
        for command in sorted({withdrawal.command for withdrawal in recorded}):
            print(f"  {printable(command)}", file=sys.stderr)
    return EXIT_OK


async def _pages(flags: argparse.Namespace, network: OpenNetwork) -> AsyncIterator[list[ListedSite]]:
    listing = SiteListing(network.store)
    pattern = flags.name or "*"
    if flags.removed:
        pages = listing.removed()
    elif flags.group:
        await check_group(network, flags.group)
        pages = listing.in_group(flags.group)
    else:
        pages = listing.current("".join(takewhile(lambda char: char.isalnum() or char == "-", pattern)))
    async for page in pages:
        named = (site for site in page if fnmatchcase(site.name or "", pattern))
        grouped = (site for site in named if not flags.group or flags.group in site.groups)
        yield [site for site in grouped if not flags.trouble or site.condition in TROUBLE]


async def print_json_pages(pages: AsyncIterator[list[dict[str, Any]]]) -> None:
    """Print the objects of all pages as one JSON array."""
    before = "["
    async for page in pages:
        if page:
            sys.stdout.write(before + orjson.dumps(page).decode()[1:-1])
            before = ","
    print("[]" if before == "[" else "]")


async def print_table_pages(heads: Sequence[str], pages: AsyncIterator[list[Sequence[str]]]) -> bool:
    """Print a table of printable cells, whose columns widen if a later page needs it; return whether it had a row."""
    widths: list[int] = []
    async for page in pages:
        if rows := [heads, *page] if page and not widths else page:
            widths = [
                max(map(len, column)) for column in zip(*rows, [" " * one for one in widths] or heads, strict=True)
            ]
            if sys.stdout.isatty():
                print_table(heads, page)
            else:
                sys.stdout.writelines("  ".join(map(str.ljust, row, widths)).rstrip() + "\n" for row in rows)
    return bool(widths)


def _cells(site: ListedSite) -> Sequence[str]:
    return *site.cells(time.time()), fingerprint(site.account)
