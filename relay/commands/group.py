"""`rmb-relay group ...`: lists the groups of a named network, and changes their members."""

import argparse
from collections.abc import Sequence
from difflib import get_close_matches

import orjson

from relay.commands.common import EXIT_OK, complain, make_parser, print_table
from relay.commands.network import (
    EXIT_CODES,
    OpenNetwork,
    add_network_flags,
    read_group,
    read_site,
    report,
    run_in_network,
)
from relay.commands.relay_locator import LOCATOR_HELP
from relay.network.listing import SiteListing, group_names, has_members, members_of
from relay.network.pending_withdrawals import RECORDED
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.runtime.configuration.settings import flag_type

SHOWN_MAX = 8
"""Number of sites that `group list` names for each group."""

_EXAMPLES = f"""\
examples:
  rmb-relay group add shops porto faro
  rmb-relay group remove shops faro
  rmb-relay group list

A group exists while a site is in it. Rules at the sites refer to it as @shops.
{EXIT_CODES}
{LOCATOR_HELP}"""

_HELP = {
    "add": "put sites into a group, which is created if necessary",
    "remove": "take sites out of a group; this ends a share through that group, and fails its waiting messages",
    "list": "list the groups with their sizes; `rmb-relay sites --group` lists all sites of one",
}


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay group` with the arguments after its name, and return the exit code."""
    return run_in_network("group", build_parser(), argv, _run)


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay group` and its actions."""
    parser = make_parser("group", "List the groups of the network's sites, and change their members.", _EXAMPLES)
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    for name, text in _HELP.items():
        command = commands.add_parser(name, help=text, description=text[0].upper() + text[1:] + ".")
        if name != "list":
            command.add_argument("group", metavar="GROUP", type=flag_type(read_group), help="the group's name")
            kind = flag_type(read_site)
            command.add_argument("site", nargs="+", metavar="SITE", type=kind, help="site names or twin ids")
        add_network_flags(command)
    return parser


async def check_group(network: OpenNetwork, group: str, note: str = "") -> None:
    """Raise `RegistryRefused` unless the group exists. `note` ends the error's text."""
    if not await has_members(network.writer.store, group):
        hint = await _similar(network, group) or "`rmb-relay group list` lists the groups"
        raise RegistryRefused(f"the network has no group {group}: {hint}{note}")


async def _similar(network: OpenNetwork, group: str) -> str | None:
    others = [name for name in await group_names(network.writer.store) if name != group]
    return next((f"did you mean {name}?" for name in get_close_matches(group, others, 1)), None)


async def _run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    if flags.command == "list":
        return await _list(flags, network)
    group = flags.group
    directory = network.writer.store
    is_new = not await has_members(directory, group)
    if flags.command == "remove":
        outcomes = await network.changes.regroup(group, flags.site, is_member=False)
        if is_new:
            await check_group(network, group, f" ({RECORDED}.)")
        report("group", flags, outcomes, (f"has left @{group}", f"was not in @{group}"), group=group)
        return EXIT_OK
    outcomes = await network.changes.regroup(group, flags.site, is_member=True)
    if is_new and not flags.json:
        print(f"created group @{group}")
    report("group", flags, outcomes, (f"is now in @{group}", f"was in @{group} already"), group=group, created=is_new)
    if is_new and (hint := await _similar(network, group)):
        complain("group", f"{group} is a new group: {hint}")
    return EXIT_OK


async def _list(flags: argparse.Namespace, network: OpenNetwork) -> int:
    directory = network.writer.store
    listing = SiteListing(network.store)
    groups = await group_names(directory)
    sizes = {group: sum([len(ids) async for ids in members_of(directory, group)]) for group in groups}
    if flags.json:
        print(orjson.dumps([{"group": group, "sites": size} for group, size in sizes.items()]).decode())
    elif not groups:
        print("no groups: `rmb-relay group add GROUP SITE` creates one")
    else:
        rows = []
        for group, size in sizes.items():
            names = [site.name or str(site.twin) for site in (await anext(listing.in_group(group), []))[:SHOWN_MAX]]
            rows.append((f"@{group}", str(size), ", ".join(names) + (", ..." if size > SHOWN_MAX else "")))
        print_table(("group", "size", "sites"), rows, {1})
    return EXIT_OK
