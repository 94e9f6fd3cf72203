"""`rmb-relay rename OLD NEW`: gives a site of a named network another name."""

import argparse
from collections.abc import Sequence

from relay.commands.common import EXIT_OK, complain, make_parser
from relay.commands.network import (
    EXIT_CODES,
    OpenNetwork,
    add_network_flags,
    read_name,
    read_site,
    report,
    run_in_network,
)
from relay.commands.relay_locator import LOCATOR_HELP
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.site_names import twin_labels
from rmb_peer.runtime.configuration.settings import flag_type

_EXAMPLES = f"""\
examples:
  rmb-relay rename porto oporto
  rmb-relay rename 731204958 faro --data /var/lib/rmb-relay

{EXIT_CODES}
{LOCATOR_HELP}"""


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay rename` with the arguments after its name, and return the exit code."""
    return run_in_network("rename", build_parser(), argv, _run)


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay rename`."""
    parser = make_parser("rename", "Give a site another name. It keeps its id, keys and groups.", _EXAMPLES)
    parser.add_argument("site", metavar="OLD", type=flag_type(read_site), help="the site's name or twin id")
    parser.add_argument("name", metavar="NEW", type=flag_type(read_name), help="its new name")
    add_network_flags(parser)
    return parser


async def _run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    changes = network.changes
    outcome = await changes.rename(flags.site, flags.name)
    await network.writer.store.catch_up(directory := Directory(), COMMON)
    known = directory.partners.known
    partners = sorted(known[key].name for key in known if directory.partners.is_exported(outcome.twin, key))
    report(
        "rename",
        flags,
        [outcome],
        (f"is now {flags.name}", "has that name already"),
        name=flags.name,
        **({"partners": partners} if partners else {}),
    )
    if outcome.is_changed and outcome.name:
        complain("rename", f"change the rules and programs that use the name {outcome.name}")
        if partners:
            effect = "until another site gets that name"
            complain("rename", f"tell {', '.join(partners)}: their rules for {outcome.name} apply {effect}")
    remaining, removed = await changes.former_holders(flags.name, outcome.twin)
    if outcome.is_changed and (former := remaining + removed):
        accept = f"sites that knew it under that name need `rmb-peer twin accept {flags.name}`, or `follow-names`"
        complain("rename", f"{twin_labels(former, {})} had the name {flags.name} before: {accept}")
    return EXIT_OK
