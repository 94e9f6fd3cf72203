"""`rmb-peer restore`: restores a gateway's backup into an empty Redis."""

import argparse

from rmb_peer.commands.backup import GATEWAY, add_place_flags, place_of
from rmb_peer.commands.shared.command_line import make_parser
from rmb_peer.embedded.backup_commands import restore_command
from rmb_peer.runtime.printable import printable
from rmb_peer.runtime.settings import path_type
from rmb_peer.store.url import public_url

PROG = "rmb-peer restore"

_EPILOG = """\
examples:
  rmb-peer restore gateway.backup --config rmb-gateway
  rmb-peer restore gateway.backup --redis redis://10.0.0.5:6379/1
  rmb-peer restore gateway.backup --data /var/lib/rmb-peer

Start the gateway afterwards, with the same mnemonic. A database that is not empty is left unchanged.

exit codes:
  0  everything is restored
  1  the restore failed; the last line gives the reason
  2  wrong usage
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer restore`."""
    parser = make_parser(PROG, "Restore a gateway's backup into an empty Redis.", _EPILOG)
    parser.add_argument("file", metavar="FILE", type=path_type, help="a file written by rmb-peer backup")
    add_place_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer restore` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    url, data = place_of(arguments)
    place = f"the data directory {data.absolute()}" if url is None else f"the Redis at {public_url(url)}"
    return restore_command(PROG, GATEWAY, arguments.file, url, data, printable(f"they are in {place}"))
