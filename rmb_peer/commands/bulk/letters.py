"""What the content of a dead letter says about its message. No I/O."""

from typing import Any

from rmb_peer.commands.bulk.selection import Selection
from rmb_peer.inspection.store_reader import Letter
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.codec import json_fields, lenient_json


def fields_of(letter: Letter) -> dict[str, Any]:
    """Return the fields of a letter's message; none if it is not a JSON object."""
    try:
        return json_fields.object_of(letter.raw)
    except BadRequest:
        return lenient_json.object_of(letter.raw) or {}


def sites_of(letter: Letter, fields: dict[str, Any]) -> list[str]:
    """Return the other sites of a letter's message, as names or decimal twin ids: its destinations, or its source."""
    found = fields.get("dst" if letter.goes_back_to and not letter.list_name else "src")
    sites = found if isinstance(found, list) else [found]
    return [str(site).partition(":")[0] for site in sites if isinstance(site, int | str)]


def is_selected(letter: Letter, selection: Selection) -> bool:
    """Return whether a letter has a selected site and command."""
    if not selection.sites and selection.command is None:
        return True
    fields = fields_of(letter)
    has_site = not selection.sites or any(map(selection.has_site, sites_of(letter, fields)))
    return has_site and selection.has_command(fields.get("cmd"))
