"""`rmb-peer twin names`: lists every site name that is pinned at this site."""

import argparse
import json
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import EXIT_OK
from rmb_peer.commands.twin.accept import name_fields, with_pins
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.tables import print_table

if TYPE_CHECKING:
    from rmb_peer.registry.known_twins import KnownTwins
    from rmb_peer.registry.name_pins import StoredName


def list_names(arguments: argparse.Namespace) -> int:
    """Run `twin names`, and return the exit code."""
    return with_pins(arguments, _list)


async def _list(known: "KnownTwins", arguments: argparse.Namespace) -> int:
    found = []
    for registry in await known.name_pins().registries():
        stored, _ = await known.under([registry]).name_pins().all_stored()
        found += [(name, registry, stored[name]) for name in sorted(stored)]
    if arguments.json:
        print(json.dumps({"names": [_fields(*one) for one in found]}))
    else:
        print_table(("name", "pinned to", "state", "holders", "registry"), [_row(*one) for one in found])
    return EXIT_OK


def _fields(name: str, registry: str, stored: "StoredName") -> dict[str, object]:
    return {
        "name": name,
        "registry": registry,
        "pin": name_fields(stored.pin),
        "confirmed": stored.is_confirmed,
        "conflict": name_fields(stored.conflict),
        "holders": sorted(stored.holders),
    }


def _row(name: str, registry: str, stored: "StoredName") -> tuple[str, ...]:
    if stored.pin is None:
        state = "given up before its first use"
    elif stored.conflict is not None:
        state = "not in the registry" if stored.conflict == stored.pin else f"in conflict with {stored.conflict}"
    else:
        state = "confirmed" if stored.is_confirmed else "unconfirmed"
    return name, str(stored.pin or "-"), state, " ".join(map(str, sorted(stored.holders))), printable(registry)
