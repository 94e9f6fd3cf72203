"""`rmb-peer commands`: lists the commands that this site may call at another site."""

import argparse
from dataclasses import asdict
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import EXIT_OK, EXIT_TIMEOUT, complain, make_parser
from rmb_peer.commands.shared.discovery import with_client
from rmb_peer.commands.shared.store import EXIT_NO_STORE, add_store_flags, print_json
from rmb_peer.protocol.discovery import COMMANDS_S_DEFAULT
from rmb_peer.runtime.configuration.quantities import read_duration
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.tables import print_table

if TYPE_CHECKING:
    from rmb_peer.sdk.sync import SyncClient

PROG = "rmb-peer commands"

_EPILOG = f"""\
examples:
  rmb-peer commands lisbon
  rmb-peer commands 7 --json | jq -r '.commands[] | select(.workers == 0) | .command'

Lists the commands that the site's services have announced and that its access rules allow you to call. `rmb-peer serve`
and SDK services announce themselves. A service that only pops its Redis list is not listed, but can be called.

workers: how many requests the running services can process at once. 0: none is running, so requests wait.
?: the service sends no heartbeats, so the gateway cannot tell.

--json: one object: commands (command, workers, description), truncated.

exit codes:
  0  listed, even if the list is empty
  1  the site is unknown or offline, denies you, or cannot list its commands
  2  wrong usage
  {EXIT_TIMEOUT}  no response before the timeout
  {EXIT_NO_STORE}  Redis cannot be used
"""

_IF_SILENT = "some other RMB software ignores this request; `rmb-peer peers` shows whether the site is online"


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer commands`."""
    parser = make_parser(PROG, "List the commands that you may call at a site.", _EPILOG)
    parser.add_argument("site", metavar="TWIN", help="the site's name or twin id")
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=flag_type(read_duration, positive=True),
        default=COMMANDS_S_DEFAULT,
        help=f"how long to wait for the response (default {COMMANDS_S_DEFAULT:g})",
    )
    add_store_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer commands` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    return with_client(PROG, arguments.redis, lambda client: _commands(client, arguments), if_silent=_IF_SILENT)


def _commands(client: "SyncClient", arguments: argparse.Namespace) -> int:
    site = arguments.site
    listed = client.commands(int(site) if site.isdecimal() else site, timeout_s=arguments.timeout)
    if arguments.json:
        print_json(asdict(listed))
        return EXIT_OK
    rows = [
        (printable(one.command), "?" if one.workers is None else str(one.workers), one.description or "")
        for one in listed.commands
    ]
    if rows:
        print_table(("command", "workers", "description"), rows, numbers={1})
    else:
        complain(PROG, f"no service at {site} has announced a command that you may call")
    if listed.truncated:
        complain(PROG, "the list is incomplete: the site has too many commands or workers")
    return EXIT_OK
