"""The selection of dead letters by the flags of `rmb-peer dead`. No I/O."""

import argparse

from rmb_peer.commands.bulk.selection import Selection
from rmb_peer.durable.letters.letter import Letter, fields_of, sites_of
from rmb_peer.inspection.dead_groups import ending_texts


def is_selected(letter: Letter, selection: Selection) -> bool:
    """Return whether a letter has a selected site and command."""
    if not selection.sites and selection.command is None:
        return True
    fields = fields_of(letter)
    has_site = not selection.sites or any(map(selection.has_site, sites_of(letter, fields)))
    return has_site and selection.has_command(fields.get("cmd"))


def passes_filters(letter: Letter, arguments: argparse.Namespace, acknowledged: str) -> bool:
    """Return whether the flags that need no content select a letter. `acknowledged` is the newest acknowledged id."""
    if arguments.unacknowledged and not (letter.is_failure and letter.follows(acknowledged)):
        return False
    if arguments.until and letter.follows(arguments.until):
        return False
    ending, _ = ending_texts(letter)
    return arguments.kind in (None, letter.kind) and (not arguments.ending or ending in arguments.ending)
