"""The selection of dead letters by site and command. No I/O."""

from rmb_peer.commands.bulk.selection import Selection
from rmb_peer.inspection.dead_groups import fields_of, sites_of
from rmb_peer.inspection.store_reader import Letter


def is_selected(letter: Letter, selection: Selection) -> bool:
    """Return whether a letter has a selected site and command."""
    if not selection.sites and selection.command is None:
        return True
    fields = fields_of(letter)
    has_site = not selection.sites or any(map(selection.has_site, sites_of(letter, fields)))
    return has_site and selection.has_command(fields.get("cmd"))
