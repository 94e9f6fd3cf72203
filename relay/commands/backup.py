"""`rmb-relay backup`: backs up a relay's data to a file."""

import argparse
import re
from functools import partial

from relay.commands.backup_identity import other_relay
from relay.commands.common import make_parser
from relay.commands.network_restore import stored_network
from relay.commands.relay_locator import LOCATOR_HELP, find_relay
from relay.commands.store import add_store_flags
from relay.store.keys import (
    COPY,
    COPY_STATE,
    DIRECTORY_REPLACED,
    FORMAT,
    NETWORK_PEERS,
    OURS,
    PARTNER_LINKS,
    PROCESSES,
    REGISTRY_FEED,
    REPLICAS,
)
from rmb_peer.embedded.backup_commands import add_backup_flags, back_up_command
from rmb_peer.store.backup import BackupScope, ClusterKeys
from rmb_peer.store.data_format import NEW_KEY_FORMAT

NAME = "backup"
_CLUSTER = ClusterKeys(
    on_cluster=partial(re.compile(rb"\Astream:(\d+)(?=:|\Z)").sub, rb"stream:{\1}"),
    in_backup=partial(re.compile(rb"\Astream:\{(\d+)\}(?=:|\Z)").sub, rb"stream:\1"),
    left_out=(
        b"relay.appended.",
        b"relay.dropped.",
        b"relay.presence:",
        b"relay.lease:",
        b"relay.outbox.lease:",
        b"relay.shard-stored:",
    ),
)
RELAY = BackupScope(
    "relay",
    FORMAT,
    OURS,
    (REGISTRY_FEED, COPY_STATE + COPY, NETWORK_PEERS, PARTNER_LINKS, PROCESSES),
    _CLUSTER,
    newest=NEW_KEY_FORMAT,
    spared=(DIRECTORY_REPLACED, REPLICAS),
    other_identity=other_relay,
)

_EPILOG = f"""\
examples:
  rmb-relay backup relay.backup --data /var/lib/rmb-relay
  rmb-relay backup relay.backup --redis redis://10.0.0.5:6379

The file contains the twin ids, the queued messages, and the relay's secret key unless that is in a --key-file.
It also contains the key of --tls own, and a named network's directory and secret key.
For a cluster, give any of its servers with --redis.

{LOCATOR_HELP}

exit codes:
  0  the backup was written and verified
  1  the backup failed; the last line gives the reason
  2  wrong usage
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay backup`."""
    parser = make_parser(NAME, "Back up a running or stopped relay to a file.", _EPILOG)
    add_backup_flags(parser)
    add_store_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-relay backup` and return its exit code; the help lists the codes."""
    parser = build_parser()
    arguments = parser.parse_args(argv)
    find_relay(parser, arguments)
    return back_up_command(f"rmb-relay {NAME}", RELAY, arguments, arguments.redis, arguments.data, note=_note)


def _note(redis: object) -> str:
    if (network := stored_network(redis)) is None or network.seed is None:
        return ""
    return f"It holds the secret key of the network {network.name}, which can add sites and change groups: keep it safe"
