"""`rmb-relay promote`: makes this relay the primary of its named network."""

import argparse
import json
import time
from collections.abc import Sequence
from dataclasses import replace

from relay.commands.common import EXIT_OK, complain, make_parser, printable
from relay.commands.network import EXIT_CODES, OpenNetwork, add_network_flags, run_in_network
from relay.commands.relay_locator import LOCATOR_HELP
from relay.network.peer_state import PeerState, PeerStates
from relay.registry.peers.client import responds
from rmb_peer.protocol.directory.facts import COMMON
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.errors import RegistryRefused

_EXAMPLES = f"""\
examples:
  rmb-relay promote                   after the primary was lost
  rmb-relay promote --force           take over from a primary that still runs

No relay needs a restart, and no site a change. If the old primary returns, it is an ordinary relay.
{EXIT_CODES}
{LOCATOR_HELP}"""


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay promote` with the arguments after its name, and return the exit code."""
    return run_in_network("promote", build_parser(), argv, _run)


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay promote`."""
    parser = make_parser("promote", "Make this relay the primary, which alone changes the network.", _EXAMPLES)
    parser.add_argument("--force", action="store_true", help="also if the primary responds, or is this relay")
    add_network_flags(parser)
    return parser


async def _run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    writer = network.writer
    await writer.store.catch_up(directory := Directory(), COMMON)
    if directory.is_shared:
        raise RegistryRefused("this network has no primary: each relay changes it through the px cluster")
    if (own := directory.relays.get(writer.relay_key)) is None:
        raise RegistryRefused("this relay was removed from the network: promote another one")
    if writer.network.seed is None:
        others = ", ".join(sorted(relay.name for relay in directory.relays.values() if relay.has_key))
        raise RegistryRefused(f"this relay was invited without the network's key; these relays hold it: {others}")
    old = directory.relays.get(directory.primary.relay) if directory.primary else None
    if old is not None and not flags.force:
        if old == own:
            raise RegistryRefused("this relay is the primary already")
        if await responds(old):
            raise RegistryRefused(f"the primary, {old.name}, responds: to take over from it, add --force")
    await writer.promote()
    advice = ["open invitations of the old primary do not work here: create them again with `rmb-relay invite`"]
    if old is not None and old != own:
        state = (await PeerStates(network.store).read()).peers.get(old.key, PeerState())
        if not state.is_current(time.time()):
            age = replace(state, error="", contact_s=0.0).text(time.time())
            advice.append(f"the latest changes at {old.name} may be missing (the copy here: {age})")
        advice.append(f"if {old.name} is gone for good, run `rmb-relay relays remove {old.name}`")
    if flags.json:
        print(json.dumps({"primary": own.name, "before": old and old.name, "advice": advice}))
    else:
        print(f"{own.name} is the primary of {writer.network.name}")
    for line in advice:
        complain("promote", printable(line))
    return EXIT_OK
