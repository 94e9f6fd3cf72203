"""`rmb-peer peers`: lists sites with their name, twin id, state and round-trip time."""

import argparse
from dataclasses import asdict
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, EXIT_TIMEOUT, EXIT_USAGE, complain, make_parser
from rmb_peer.commands.shared.discovery import with_client
from rmb_peer.commands.shared.store import EXIT_NO_STORE, add_store_flags, print_json
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.discovery import PEERS_DEFAULT, PEERS_MAX, PROBE_S_DEFAULT, PROBE_S_MAX, Peer
from rmb_peer.protocol.errors import BadRequest, LocalError
from rmb_peer.protocol.site_names import names_a_site
from rmb_peer.runtime.configuration.quantities import read_duration, read_integer
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.tables import print_table

if TYPE_CHECKING:
    from rmb_peer.sdk.sync import SyncClient

PROG = "rmb-peer peers"

_EPILOG = f"""\
examples:
  rmb-peer peers
  rmb-peer peers --after 50                  the next page
  rmb-peer peers --json | jq -r '.peers[] | select(.state == "online") | .name // .twin'

Lists the registry's sites and those in the gateway's [names] table; with tfchain, only the latter. Partners' sites are
listed if this site may reach them. The gateway sends each one the request rmb.version, which relays do not store for an
offline site.

states:
  online   the site responded; the note says if it responded with an error. "restricted" is no fault: its access
           rules deny you rmb.version, and may allow other commands
  offline  its relay says that it is not connected
  silent   no response before the timeout
  unknown  the request could not be delivered; the note says why

--json: one object: peers (twin, name, state, rtt_ms, version, denied, own, detail, groups), next_after, problem.

exit codes:
  0  listed, whatever the states
  1  the registry could not list its sites, or the gateway returned an error
  2  wrong usage
  {EXIT_TIMEOUT}  the gateway did not respond
  {EXIT_NO_STORE}  Redis cannot be used
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer peers`."""
    parser = make_parser(PROG, "List sites, and show which of them are online.", _EPILOG)
    parser.add_argument(
        "--after",
        metavar="TWIN",
        type=flag_type(_cursor),
        default=0,
        help="list only sites with a higher twin id than this id or site name",
    )
    parser.add_argument(
        "--limit",
        metavar="N",
        type=flag_type(read_integer, 1, PEERS_MAX),
        default=PEERS_DEFAULT,
        help=f"sites per page (default {PEERS_DEFAULT}, at most {PEERS_MAX})",
    )
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=flag_type(read_duration, 0.1, PROBE_S_MAX),
        default=PROBE_S_DEFAULT,
        help=f"how long each site has to respond (default {PROBE_S_DEFAULT:g})",
    )
    add_store_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer peers` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    if isinstance(arguments.after, str):
        from rmb_peer.commands.shared.site_registry import twin_ids

        try:
            [arguments.after] = twin_ids(PROG, [arguments.after], arguments.config)
        except LocalError as error:
            complain(PROG, printable(str(error)))
            return EXIT_USAGE if isinstance(error, BadRequest) else EXIT_FAILED
    return with_client(PROG, arguments.redis, lambda client: _peers(client, arguments))


def _cursor(text: str) -> int | str:
    return text if names_a_site(text) else read_integer(text, 0, TWIN_ID_MAX)


def _peers(client: "SyncClient", arguments: argparse.Namespace) -> int:
    page = client.peers(after=arguments.after, limit=arguments.limit, timeout_s=arguments.timeout)
    if arguments.json:
        print_json(asdict(page))
    else:
        rows = [("name", "twin", "state", "rtt", "groups", "note"), *map(_row, page.peers)]
        if not any(peer.groups for peer in page.peers):
            rows = [(*row[:4], row[5]) for row in rows]
        print_table(rows[0], rows[1:], numbers={1, 3})
        if page.next_after is not None:
            complain(PROG, f"there are more sites: add --after {page.next_after}")
    if page.problem is not None:
        complain(PROG, f"the list is incomplete, because the registry did not list its sites: {page.problem}")
        return EXIT_FAILED
    return EXIT_OK


def _row(peer: Peer) -> tuple[str, ...]:
    note = "restricted" if peer.denied else peer.detail
    rtt = "-" if peer.rtt_ms is None else f"{max(peer.rtt_ms, 1):.0f} ms"
    groups = "?" if peer.groups is None else ",".join(f"@{one}" for one in peer.groups) or "-"
    cells = peer.name or "-", str(peer.twin), peer.state, rtt, groups, note or ("this site" if peer.own else "")
    return tuple(map(printable, cells))
