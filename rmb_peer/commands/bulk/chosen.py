"""Reads the dead letters that the flags of `rmb-peer dead` select, and carries out a change to them."""

import argparse
from collections.abc import Iterator
from typing import Any

from rmb_peer.commands.bulk.letters import is_selected, passes_filters
from rmb_peer.commands.bulk.selection import selection_of
from rmb_peer.commands.shared.command_line import complain
from rmb_peer.commands.shared.store import is_confirmed
from rmb_peer.durable.letters.letter import Letter
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.queues.dead.dead_totals import FAILED_FIELD
from rmb_peer.queues.keys import DEAD
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.progress import progress


def chosen_letters(
    prog: str, store: StoreReader, arguments: argparse.Namespace, missing: list[str], label: str = ""
) -> Iterator[Letter]:
    """Yield the selected letters, with a progress bar for a `label`. Unknown ids and sites go to `missing`."""

    def named() -> Iterator[Letter]:
        for name in dict.fromkeys(arguments.ids):
            if (letter := store.letter(name)) is None:
                complain_of_missing(prog, name)
                missing.append(name)
            else:
                yield letter

    selection = selection_of(arguments, store.site_names())
    has_ids = getattr(arguments, "ids", ())
    acknowledged = store.dead_totals().text(FAILED_FIELD)
    is_empty = True
    older_than = getattr(arguments, "older_than", None)
    until_s = float("inf") if older_than is None else store.now_s() - older_than
    with progress(label, store.call("XLEN", DEAD), bool(label) and not has_ids, counts_items=True) as advance:
        for letter in named() if has_ids else store.letters():
            advance(1)
            passes = letter.at_s < until_s and passes_filters(letter, arguments, acknowledged)
            if passes and is_selected(letter, selection):
                is_empty = False
                yield letter
    if is_empty and selection.hint:
        complain(prog, selection.hint)
        missing += selection.unknown


def carry_out(
    prog: str, store: StoreReader, arguments: argparse.Namespace, what: str, ids: Iterator[str], total: int = 0
) -> tuple[dict[str, Any], bool]:
    """Run the work that yields `ids`, with a progress bar if their `total` is known. Without `--json`, print a count.

    Return the fields for `--json`, and whether Redis's replicas have the change.
    """
    count = 0
    listed = []
    with progress(what, total, total > 0, counts_items=True) as advance:
        for name in ids:
            advance(1)
            count += 1
            if arguments.json:
                listed.append(name)
    if not arguments.json:
        print(f"{'would be ' * arguments.dry_run}{what}: {count}")
    is_safe = not count or arguments.dry_run or is_confirmed(prog, store, arguments.redis)
    return {what: listed, **({"dry_run": True} if arguments.dry_run else {})}, is_safe


def complain_of_missing(prog: str, name: str) -> None:
    """Say that no letter has this id."""
    complain(prog, f"there is no dead letter {printable(name[:80])!r}; see `{prog} list`")
