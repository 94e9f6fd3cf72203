"""`rmb-relay history`: lists who has changed what in a named network."""

import argparse
from collections.abc import Sequence

import orjson

from relay.commands.common import EXIT_OK, complain, make_parser
from relay.commands.network import EXIT_CODES, OpenNetwork, add_network_flags, read_site, run_in_network
from relay.commands.relay_locator import LOCATOR_HELP
from relay.directory.alarm import clear_alarm, read_alarm
from relay.directory.history.records import BY_COMMANDS, BY_PARTNERS, BY_RELAY, KEPT
from relay.network.history import HEADS, Change, all_changes
from rmb_peer.protocol.directory.facts import Site, fact_of, site_place
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.display.tables import print_table

_LIMIT = (
    f"The history keeps {KEPT[BY_COMMANDS]:,} records of commands, {KEPT[BY_RELAY]:,} of the relay's own changes, "
    f"and {KEPT[BY_PARTNERS]:,} about partners."
)

_EXAMPLES = f"""\
examples:
  rmb-relay history
  rmb-relay history lisbon --json

Times are in UTC. The user `(relay)` is the running relay, as when a site joins. `(no record)` marks a change
whose record is missing, or that someone else signed.
{_LIMIT}
{EXIT_CODES}
{LOCATOR_HELP}"""


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay history` with the arguments after its name, and return the exit code."""
    parser = build_parser()
    flags = parser.parse_args(argv)
    if flags.seen is not None and not flags.acknowledge:
        parser.error("--seen needs --acknowledge")
    return run_in_network("history", parser, argv, _run, if_stopped=True, writes=False)


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay history`."""
    parser = make_parser("history", "List the changes of the network, oldest first.", _EXAMPLES)
    about = "only the changes of this twin id, or of the sites that have or had this name"
    parser.add_argument("site", nargs="?", metavar="SITE", type=flag_type(_read_site), help=about)
    about = "also end the alarm of `status` about changes that this relay did not make"
    parser.add_argument("--acknowledge", action="store_true", help=about)
    about = "with --acknowledge: fail if more such changes have arrived since `status` printed this mark"
    parser.add_argument("--seen", metavar="MARK", type=int, help=about)
    add_network_flags(parser)
    return parser


def _read_site(text: str) -> int | str:
    return text if "@" in text[1:] and text.isprintable() else read_site(text)


async def _run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    changes, is_cut = await all_changes(network.writer)
    if is_cut:
        complain("history", f"older changes are only in the relay's log. {_LIMIT}")
    if flags.site is not None:
        changes = await _of_site(network, changes, flags.site)
    if flags.json:
        print(orjson.dumps([one.fields() for one in changes]).decode())
    elif changes:
        print_table(HEADS, [one.cells() for one in changes])
    else:
        print("no changes")
    if flags.acknowledge:
        await _acknowledge(network, flags.seen)
    return EXIT_OK


async def _acknowledge(network: OpenNetwork, seen: int | None) -> None:
    if await clear_alarm(network.store, seen):
        complain("history", "the alarm has ended")
    elif (await read_alarm(network.store)).raised_ms:
        raise RegistryRefused("the alarm stays, because more changes have arrived: check them, and read `status` again")
    else:
        complain("history", "this relay has no alarm")


async def _of_site(network: OpenNetwork, changes: Sequence[Change], site: int | str) -> list[Change]:
    store = network.writer.store
    entries = await (store.get([site_place(site)]) if isinstance(site, int) else store.labelled(f"name:{site}"))
    twins = {fact.twin_id for fact in map(fact_of, entries) if isinstance(fact, Site)}
    twins |= {one.line.twin for one in changes if one.line.twin and site in (one.line.twin, one.line.site)}
    found = [one for one in changes if one.line.twin in twins or one.line.site == site]
    if not found and not twins:
        raise RegistryRefused(f"the network has no site {site}: `rmb-relay sites` lists the sites")
    return found
