"""`rmb-relay restore`: fills an empty store from a backup."""

import argparse

from relay.commands.backup import RELAY
from relay.commands.common import make_parser
from relay.commands.store import add_store_flags
from rmb_peer.embedded.keeping import restore_command
from rmb_peer.runtime.settings import path_type

NAME = "restore"

_UNDONE = """\
Changes made after that time are undone, so access that was withdrawn may work again.
Start the relay, then check and repeat (with the same --data or --redis):
  suspended or deleted twins   rmb-relay twins list; rmb-relay twins suspend ID; rmb-relay twins delete ID
  withdrawn invitations        rmb-relay invite --list; rmb-relay invite --revoke NAME
  revoked or replaced keys     gateways that saw the newer record send it back. Ask the owners to check with
                               rmb-peer twin show ID, and to repeat rmb-peer keys revoke or rmb-peer keys root
"""

_EPILOG = """\
examples:
  rmb-relay restore relay.backup --data /var/lib/rmb-relay
  rmb-relay restore relay.backup --redis redis://10.0.0.5:6379

Start the relay afterwards. A store that holds something of a relay is left as it is.
Revocations, suspensions and withdrawals of invitations made after the backup are undone: the output says how to
repeat them.

exit codes:
  0  everything is restored
  1  it is not; the last line says why
  2  wrong usage
"""


def build_parser() -> argparse.ArgumentParser:
    """The flags of this command."""
    parser = make_parser(NAME, "Fill an empty store from a backup of a relay.", _EPILOG)
    parser.add_argument("file", metavar="FILE", type=path_type, help="what rmb-relay backup wrote")
    add_store_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run the command; see the help for exit codes."""
    arguments = build_parser().parse_args(argv)
    return restore_command(f"rmb-relay {NAME}", RELAY, arguments.file, arguments.redis, arguments.data, _UNDONE)
