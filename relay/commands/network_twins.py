"""`rmb-relay twins` in a named network, where it reads and changes the directory."""

import argparse
from collections.abc import Sequence
from typing import Any

import orjson

from relay.commands.common import EXIT_OK, complain, printable
from relay.commands.network import OpenNetwork
from relay.commands.remove import after_removal
from relay.commands.sites import print_json_pages, print_table_pages
from relay.network.listing import ListedSite, SiteListing
from rmb_peer.protocol.ss58 import encode_account

_DONE = {"suspend": "suspended", "resume": "resumed", "delete": "deleted"}


async def run_twins(flags: argparse.Namespace, network: OpenNetwork) -> int:
    """Run any action of `rmb-relay twins` but `detach`, and return the exit code."""
    if flags.command == "list":
        await _list(flags, SiteListing(network.store))
    elif flags.command == "add":
        await _add(flags, network)
    else:
        await _change(flags, network)
    return EXIT_OK


async def _add(flags: argparse.Namespace, network: OpenNetwork) -> None:
    ids = {encode_account(account): twin for account, twin in (await network.changes.add(flags.account)).items()}
    if flags.json:
        print(orjson.dumps(ids).decode())
        return
    for account, twin in ids.items():
        print(f"{account} is twin {twin}, and needs no ticket; `rmb-relay rename {twin} NAME` names it")


async def _change(flags: argparse.Namespace, network: OpenNetwork) -> None:
    if flags.command == "delete":
        outcomes = await network.changes.remove(flags.twin)
    else:
        outcomes = await network.changes.suspend(flags.twin, is_suspended=flags.command == "suspend")
    twins = [one.twin for one in outcomes]
    if flags.json:
        names = {str(one.twin): one.name for one in outcomes if one.name}
        print(orjson.dumps({"command": flags.command, "twins": twins, "without_record": [], "names": names}).decode())
    else:
        for one in outcomes:
            print(one.label, f"is {_DONE[flags.command]}")
    if flags.command == "delete":
        for line in await after_removal(network, twins):
            complain("twins", line)


async def _list(flags: argparse.Namespace, listing: SiteListing) -> None:
    pages = (page for part in (listing.current(), listing.removed()) async for page in part)
    if flags.json:
        await print_json_pages(list(map(_fields, page)) async for page in pages)
    else:
        heads = ("twin", "account", "relays", "name", "")
        await print_table_pages(heads, (list(map(_cells, page)) async for page in pages))


def _fields(site: ListedSite) -> dict[str, Any]:
    row = {"twin": site.twin, "account": encode_account(site.account), "relays": site.relays}
    more = {"deleted": True} if site.state == "removed" else {"name": site.name} if site.name else {}
    return row | {"suspended": site.state != "member"} | more


def _cells(site: ListedSite) -> Sequence[str]:
    state = {"member": "", "removed": "deleted"}.get(site.state, site.state)
    relays = printable(", ".join(site.relays)) or "-"
    return str(site.twin), encode_account(site.account), relays, site.name or "-", state
