"""`rmb-relay relays`: lists the relays of a named network, and removes one."""

import argparse
import json
import re
import time
from collections.abc import Sequence
from typing import Any

from relay.commands.common import EXIT_OK, complain, make_parser, print_table, printable
from relay.commands.network import EXIT_CODES, OpenNetwork, add_network_flags, run_in_network
from relay.commands.relay_locator import LOCATOR_HELP
from relay.commands.terminal import ask, is_terminal
from relay.network.at_risk import AtRisk, at_risk
from relay.network.peer_state import PeerState, PeerStates
from relay.network.pending_withdrawals import RECORDED, Withdrawal, record_withdrawal
from relay.network.relay_changes import (
    HAND_ON_S,
    UnknownRelay,
    check_not_replaced,
    relay_id,
    relays_to_retire,
    retire_relays,
)
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.runtime.configuration.relay_values import relay_name
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.display.durations import span_text

_ID_OR_KEY = re.compile(r"[0-9a-f]{16}|[0-9a-f]{64}")

_EXAMPLES = f"""\
examples:
  rmb-relay relays
  rmb-relay relays remove 203.0.113.8:8443        at the primary; cannot be undone

`remove` also takes a relay's id, which stays when the relay moves. It names the sites and partners that may know no
other relay, and then asks if it runs on a terminal. After a theft, add --no-hand-on.
`copy` says whether this relay has all changes of the other one. To add a relay, use `rmb-relay invite --relay`.
{EXIT_CODES}
{LOCATOR_HELP}"""


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay relays` with the arguments after its name, and return the exit code."""
    return run_in_network("relays", build_parser(), argv, _run, if_stopped="remove" in argv, writes="remove" in argv)


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay relays`."""
    parser = make_parser("relays", "List the relays of the network, or remove one.", _EXAMPLES)
    add_network_flags(parser)
    remove = parser.add_subparsers(dest="action", metavar="[remove]").add_parser(
        "remove", help="remove a relay for good", description="Remove a relay for good.", allow_abbrev=False
    )
    remove.add_argument(
        "name", metavar="NAME", type=flag_type(_read_relay), help="its name, or its id in `rmb-relay relays`"
    )
    add_network_flags(remove)
    for action in remove._actions:  # or a default would replace a flag that was given before `remove`
        action.default = argparse.SUPPRESS
    remove.add_argument("--yes", action="store_true", help="do not ask on a terminal")
    remove.add_argument(
        "--hand-on",
        action=argparse.BooleanOptionalAction,
        help=f"accept its waiting messages for {HAND_ON_S // 60} more minutes (default: if it has the network's key)",
    )
    return parser


def _read_relay(text: str) -> str:
    return text if _ID_OR_KEY.fullmatch(text) else relay_name(text)


async def _run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    await (_remove if flags.action else _list)(flags, network)
    return EXIT_OK


async def _list(flags: argparse.Namespace, network: OpenNetwork) -> None:
    await network.writer.store.catch_up(directory := Directory(), COMMON)
    report = await PeerStates(network.store).read()
    now_s = time.time()
    rows: list[dict[str, Any]] = []
    for relay in sorted(directory.relays.values(), key=lambda relay: relay.name):
        state = report.peers.get(relay.key, PeerState())
        is_own = relay.key == network.writer.relay_key
        is_primary = directory.is_primary(relay.key)
        row = {"name": relay.name, "url": relay.url, "aliases": relay.aliases, "has_key": relay.has_key}
        row |= {"role": "primary" if is_primary else "relay", "this": is_own, "contact_s": state.contact_s or None}
        row |= {"id": relay_id(relay), "key": relay.key.hex()}
        copy = "see `rmb-peer px status`" if directory.is_shared else state.text(now_s)
        rows.append(row | {"copy": None if is_own else copy, "rejected": state.rejected})
    if flags.json:
        print(json.dumps({"relays": rows, "problem": report.problem or None, "dropped": report.dropped}))
        return
    print_table(
        ("name", "role", "key", "id", "last contact", "copy"), [_cells(row, now_s, directory.is_shared) for row in rows]
    )
    if report.problem:
        complain("relays", printable(report.problem))
    for text in report.dropped:
        complain("relays", f"dropped by a promotion: {text}")


def _cells(row: dict[str, Any], now_s: float, is_shared: bool) -> tuple[str, ...]:
    unknown = "-" if is_shared else "never"
    contact = f"{span_text(max(0.0, now_s - row['contact_s']))} ago" if row["contact_s"] else unknown
    copy = (row["copy"] or "") + (f"; {row['rejected']} invalid items, see the log" if row["rejected"] else "")
    has_key = "yes" if row["has_key"] else "no"
    return row["name"], row["role"], has_key, row["id"], "this relay" if row["this"] else contact, copy


def _warn(risk: AtRisk, name: str) -> None:
    if risk.sites:
        complain(
            "relays",
            f"these sites may know no other relay: {', '.join(risk.sites)}. Keep {name} running "
            "until they have connected: it refers them to the others. Otherwise each needs `rmb-peer join` with the "
            "output of `rmb-relay invite --address`",
        )
    if risk.partners:
        complain(
            "relays",
            f"these partners may know no other relay: {', '.join(risk.partners)}. They learn of one when it "
            "reaches them",
        )


def _is_confirmed(hand_on: bool) -> bool:
    loss = "" if hand_on else ", and drop its waiting messages (--hand-on keeps them)"
    return ask(f"Remove it{loss}? [y/N]") in ("y", "yes")


async def _remove(flags: argparse.Namespace, network: OpenNetwork) -> None:
    writer = network.writer
    risk = AtRisk([], [])
    await writer.check_primary()
    await writer.store.catch_up(directory := Directory(), COMMON)
    try:
        found = relays_to_retire(directory, writer.relay_key, flags.name, hand_on=flags.hand_on is not False)
    except UnknownRelay as error:
        await record_withdrawal(network.store, writer, Withdrawal("retire", flags.name))
        raise RegistryRefused(f"{error.detail}. {RECORDED}") from None
    for relay in found:
        await check_not_replaced(network.store, writer, directory, flags.name, relay)
    # A holder of the network's key could list itself again anyway, so only others gain anything from the delay.
    hand_on = all(relay.has_key for relay in found) if flags.hand_on is None else flags.hand_on
    if any(relay.key in directory.relays for relay in found):
        risk = await at_risk(network.store, directory, writer.relay_key, found)
    if risk.sites or risk.partners:
        _warn(risk, found[0].name)
        if not flags.yes and is_terminal() and not _is_confirmed(hand_on):
            raise RegistryRefused("nothing was removed")
    await retire_relays(writer, found, hand_on=hand_on)
    had_key = any(relay.has_key for relay in found)
    name = found[0].name
    fields = {"removed": name, "had_key": had_key, "at_risk": risk._asdict()}
    print(json.dumps(fields) if flags.json else f"{name} is removed")
    dropped = "requests and responses that still wait there are dropped: their callers get a timeout"
    handed_on = (
        f"it may hand on its waiting messages for {HAND_ON_S // 60} minutes (after a theft, repeat this with "
        f"--no-hand-on). If it does not run in that time, {dropped}"
    )
    complain("relays", handed_on if hand_on else dropped)
    if had_key:
        complain(
            "relays",
            f"open invitations may name only {name}. They work while it runs and refers to the "
            "others. Before you stop it, check `rmb-relay invite --list`, and replace those that are still needed",
        )
        complain(
            "relays",
            "it holds the network's key, with which anyone can change the directory: erase its data and backups. "
            "If someone else has them, run `rmb-relay replace-key`",
        )
