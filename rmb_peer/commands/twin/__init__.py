"""`rmb-peer twin`: `show`, `accept`, `names`, `create`, `update` and `list`, each in a module of this package."""

import argparse

from rmb_peer.commands.shared.command_line import add_action, make_parser
from rmb_peer.commands.twin.common import PROG

_EPILOG = """\
examples:
  rmb-peer twin show 7
  rmb-peer twin show lisbon
  rmb-peer twin show --account 5EWpy8kzz8ZjnevdVo1aL6fpm3DBRCBzrunjq97gzuhKW2AX
  rmb-peer twin show 7 --registry https://relay.example.org --json
  rmb-peer twin show 7 --registry file:twins.toml
  rmb-peer twin show 7 --substrate wss://tfchain.dev.grid.tf
  rmb-peer twin accept 7
  rmb-peer twin accept lisbon
  rmb-peer twin names
  rmb-peer twin create --substrate wss://tfchain.dev.grid.tf --relay wss://relay.dev.grid.tf --mnemonic-file me.mnemonic
  rmb-peer twin update --substrate wss://tfchain.dev.grid.tf --mnemonic-file me.mnemonic
  rmb-peer twin list --substrate wss://tfchain.dev.grid.tf --relay relay.dev.grid.tf --json

A gateway pins the account of each twin, as ssh pins host keys, and rejects a changed one until you accept it.
`show` prints a fingerprint of the account: compare it with what its owner sees in `rmb-peer keys show`.

Writing to tfchain costs a fee of about 0.001 TFT, whether it succeeds or not. An unchanged record is not written.

--json: one object: id, account (SS58), account_hex, relays (list), public_key (hex; null when the twin receives plain
payloads), version; or null when there is no such twin. `list`: one such object per line.
`accept`: id, before and now, each with account_hex and version; for a name: name, before and now (id, account_hex).
`names`: names, a list of name, registry, pin and conflict (id, account_hex; or null), confirmed, holders.

exit codes:
  0  found, or done
  1  there is no such twin, or the registry rejected the request
  2  wrong usage
  3  the registry does not respond
  5  accept, names: Redis or the data directory cannot be used
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer twin`."""
    from rmb_peer.commands.twin import accept, create, listing, names, show, update

    parser = make_parser(PROG, "Show, create, update and list twins.", _EPILOG)
    actions = parser.add_subparsers(dest="action", required=True, metavar="show|accept|names|create|update|list")
    action = add_action(actions, "show", "show the record of a twin", _EPILOG)
    show.add_show(action)
    action.set_defaults(act=show.show)
    action = add_action(actions, "accept", "trust a twin's changed account in place of the pinned one", _EPILOG)
    accept.add_accept(action)
    action.set_defaults(act=accept.accept)
    action = add_action(actions, "names", "list the site names that are pinned here", _EPILOG)
    accept.add_store_flags(action)
    action.set_defaults(act=names.list_names)
    action = add_action(actions, "create", "create a twin for an account", _EPILOG)
    create.add_create(action)
    action.set_defaults(act=create.create)
    action = add_action(actions, "update", "change the record of a twin", _EPILOG)
    update.add_update(action)
    action.set_defaults(act=update.update)
    action = add_action(actions, "list", "list the twins of tfchain", _EPILOG)
    listing.add_list(action)
    action.set_defaults(act=listing.list_twins)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer twin` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    return int(arguments.act(arguments))
