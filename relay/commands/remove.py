"""`rmb-relay remove SITE...`: removes sites from a named network for good."""

import argparse
import shlex
import time
from collections.abc import Sequence

from relay.commands.common import EXIT_OK, complain, make_parser
from relay.commands.network import EXIT_CODES, OpenNetwork, add_network_flags, read_site, report, run_in_network
from relay.commands.relay_locator import LOCATOR_HELP
from relay.network.invitations import NetworkInvitations
from rmb_peer.runtime.configuration.settings import flag_type

_EXAMPLES = f"""\
examples:
  rmb-relay remove porto
  rmb-relay remove faro 731204958 --data /var/lib/rmb-relay

A removal cannot be undone. To keep a site out for a while, use `rmb-relay twins suspend`.
{EXIT_CODES}
{LOCATOR_HELP}"""


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay remove` with the arguments after its name, and return the exit code."""
    return run_in_network("remove", build_parser(), argv, _run)


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay remove`."""
    text = "Remove sites from the network for good. All relays and sites then reject their ids and keys."
    parser = make_parser("remove", text, _EXAMPLES)
    parser.add_argument("site", nargs="+", metavar="SITE", type=flag_type(read_site), help="site names or twin ids")
    add_network_flags(parser)
    return parser


async def _run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    outcomes = await network.changes.remove(flags.site)
    advice = await after_removal(network, [one.twin for one in outcomes])
    report("remove", flags, outcomes, ("is removed", "was removed before"), advice=advice)
    for line in advice:
        complain("remove", line)
    return EXIT_OK


async def after_removal(network: OpenNetwork, twins: list[int]) -> list[str]:
    """Return what the operator may still have to do after removing sites."""
    invitations = NetworkInvitations(network.store, network.writer)
    advice = []
    if (about := await invitations.about()) is not None and about.admission == "open":
        advice.append("this relay is open, so anyone can still join with a new key (see --admission)")
    listed = await invitations.listed()
    used = (one for one, guests in listed if not (set(guests).isdisjoint(twins) or one.is_used_up(guests)))
    for name in sorted({ticket.name for ticket in used if not ticket.is_over(time.time())}):
        revoke = f"`rmb-relay invite --revoke {shlex.quote(name)}`"
        advice.append(f"the invitation that was used still admits new keys: {revoke} ends it")
    advice.append(
        "if a removed site had topic tickets or a px certificate for ordered lists, replace them; durable messages "
        "that wait for it fail (`rmb-peer dead`)"
    )
    return advice
