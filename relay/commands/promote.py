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
from relay.network.relay_changes import promote_relay

_EXAMPLES = f"""\
examples:
  rmb-relay promote                   after the primary was lost
  rmb-relay promote --force           take over from a primary that still runs

No relay needs a restart, and no site a change. If the old primary returns, it is an ordinary relay.
Invitations with a limit of uses end, unless the old primary runs and this relay has all its changes.
{EXIT_CODES}
{LOCATOR_HELP}"""


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay promote` with the arguments after its name, and return the exit code."""
    return run_in_network("promote", build_parser(), argv, _run, if_stopped=True)


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay promote`."""
    parser = make_parser("promote", "Make this relay the primary, which alone changes the network.", _EXAMPLES)
    parser.add_argument("--force", action="store_true", help="also if the primary responds, or is this relay")
    add_network_flags(parser)
    return parser


async def _run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    writer = network.writer
    own, old, ended = await promote_relay(network.store, writer, force=flags.force)
    name = own.name if own else "this relay"
    advice = []
    if old is not None and old != own:
        state = (await PeerStates(network.store).read()).peers.get(old.key, PeerState())
        if not state.is_current(time.time()):
            age = replace(state, error="", contact_s=0.0).text(time.time())
            advice.append(f"the latest changes at {old.name} may be missing (the copy here: {age})")
        advice.append(f"if {old.name} is gone for good, run `rmb-relay relays remove {old.name}`")
    if ended:
        names = ", ".join(sorted(set(ended)))
        advice.append(f"these invitations may have been used, and have ended; create them again if needed: {names}")
    if flags.json:
        print(json.dumps({"primary": own and own.name, "before": old and old.name, "advice": advice}))
    else:
        print(f"{name} is the primary of {writer.network.name}")
    for line in advice:
        complain("promote", printable(line))
    return EXIT_OK
