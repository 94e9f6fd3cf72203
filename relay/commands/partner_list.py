"""`rmb-relay partner list`: shows the partners of a named network, as one relay knows them."""

import argparse
import json
import time
from collections.abc import Sequence

from relay.commands.common import EXIT_OK, RED, YELLOW, coloured, print_fields, print_table
from relay.commands.network import OpenNetwork
from relay.network.partners.status import HEADS, PartnerStatus, read_partners
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.runtime.display.printable import printable


async def run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    """Print all partners, or `flags.partner` in detail. With `--json`, both give an array."""
    await network.writer.store.catch_up(directory := Directory(), COMMON)
    statuses = await read_partners(network.store, directory.partners, now_s := time.time())
    if flags.partner is not None:
        if (named := directory.partners.named(flags.partner)) is None:
            raise RegistryRefused(f"the network has no partner {flags.partner}: `rmb-relay partner list` lists all")
        statuses = [one for one in statuses if one.partner == named]
    if flags.json:
        print(json.dumps([one.fields(now_s) for one in statuses]))
        return EXIT_OK
    if flags.partner is not None:
        _print_details(statuses[0], network.writer.network.key, now_s)
    elif statuses:
        print_partners(statuses, now_s)
    else:
        print("no partners: `rmb-relay partner invite NAME` invites one")
    for problem in (problem for one in statuses for problem in one.problems(now_s)):
        print(coloured(f"problem: {printable(problem)}", RED))
    return EXIT_OK


def print_partners(statuses: Sequence[PartnerStatus], now_s: float) -> None:
    """Print a table with one row for each partner."""
    print_table(HEADS, [one.cells(now_s) for one in statuses])
    _print_throttling(statuses, now_s)


def _print_throttling(statuses: Sequence[PartnerStatus], now_s: float) -> None:
    for text in (text for one in statuses for text in one.throttling(now_s)):
        print(coloured(f"throttled: {text}", YELLOW))


def _print_details(status: PartnerStatus, own_key: bytes, now_s: float) -> None:
    fields = [*zip(HEADS, status.cells(now_s), strict=True), ("key", status.partner.key.hex())]
    if status.keys is not None and status.keys.recovery is not None:
        fields += [("recovery key", status.keys.recovery.hex()), ("signing key", status.keys.signing.hex())]
    fields.append(("own key", own_key.hex()))
    print_fields([(name, text, "") for name, text in (*fields, *(("relay", relay) for relay in status.relays))])
    _print_throttling([status], now_s)
    state = status.state
    partner = status.partner.name
    rows = [(f"@{group}", "", f"shared with {partner}") for group in status.groups]
    rows += [(name, "", "dormant") for name in status.dormant]
    for twin, name in status.exported.items():
        note = ", but not imported there" if twin in state.not_imported_there else ""
        rows.append((name, str(twin), f"shared with {partner}{note}"))
    rows += [(name, str(twin), f"shared by {partner}") for twin, name in status.imported.items()]
    rows += [("-", str(twin), "not imported") for twin in (*state.not_imported, *state.over_limit)]
    if rows:
        print()
        print_table(("site or group", "twin", "state"), rows)
