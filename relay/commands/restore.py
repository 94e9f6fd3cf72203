"""`rmb-relay restore`: restores a relay's backup into an empty Redis."""

import argparse
import time
from typing import TYPE_CHECKING

from relay.commands.access_review import read_access, review, review_network
from relay.commands.backup import RELAY
from relay.commands.backup_check import verify_restored
from relay.commands.backup_identity import other_relay
from relay.commands.common import make_parser, printable
from relay.commands.network_restore import keep_directory, merge_kept, stored_network, stored_pin
from relay.commands.relay_locator import LOCATOR_HELP, find_relay
from relay.commands.restored_invitations import end_single_use
from relay.commands.store import add_store_flags
from relay.settings.config import DATA_FOLDER
from relay.store.keys import DIRECTORY_REPLACED, PROCESSES, REPLACED_KEYS
from rmb_peer.embedded.backup_commands import add_check_flag, check_command, restore_command
from rmb_peer.runtime.configuration.settings import path_type
from rmb_peer.runtime.processes import installed_units
from rmb_peer.store.backup import BackupFailed, CopyResult, restore
from rmb_peer.store.data_format import RESTORING

if TYPE_CHECKING:
    from redis import Redis

NAME = "restore"

_ONLY_ONE = "Start this data only in place of the original relay. To test a backup, use `rmb-relay restore --check`."

_EPILOG = f"""\
examples:
  rmb-relay restore --check relay.backup
  rmb-relay restore relay.backup --data /var/lib/rmb-relay
  rmb-relay restore relay.backup --redis redis://10.0.0.5:6379
  rmb-relay restore relay.backup --data /var/lib/rmb-relay --replace

Start the relay afterwards. Without --replace, a Redis that already has relay data is left unchanged.
A backup of a single server also restores into a cluster, and the reverse; give any of its servers with --redis.
Deletions, suspensions and revocations of keys and invitations after the backup are undone: the output lists what is
valid again, and how to revoke it. Invitations with a limit of uses end, and are listed too.
In a named network, --replace keeps all later changes to sites, groups and invitations instead.

{LOCATOR_HELP}

exit codes:
  0  everything is restored, or with --check could be
  1  the restore failed; the last line gives the reason
  2  wrong usage
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay restore`."""
    parser = make_parser(NAME, "Restore a relay's backup into an empty Redis.", _EPILOG)
    parser.add_argument("file", metavar="FILE", type=path_type, help="a file written by rmb-relay backup")
    parser.add_argument(
        "--replace", action="store_true", help="delete the data of the stopped relay, if the backup can be restored"
    )
    add_check_flag(parser)
    add_store_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-relay restore` and return its exit code; the help lists the codes."""
    parser = build_parser()
    arguments = parser.parse_args(argv)
    if arguments.check:
        return check_command(f"rmb-relay {NAME}", RELAY, arguments.file, verify_restored)
    installed_units.create_lost_directories(installed_units.RELAY)
    named = arguments.config or arguments.data or arguments.redis
    find_relay(parser, arguments)
    if arguments.replace and not named and (arguments.config or arguments.redis):
        parser.error("--replace deletes data, so a variable is not enough: confirm the relay with --config or --redis")
    if arguments.replace and not named and arguments.data != DATA_FOLDER:
        parser.error(f"--replace deletes data: confirm the directory with --data {printable(str(arguments.data))}")

    def work(redis: "Redis") -> tuple[CopyResult, list[str]]:
        before = None
        merged = []
        if arguments.replace:
            _check_stopped(redis)
            if any(RELAY.keys(redis)) and not redis.hexists(RELAY.format_key, RESTORING):
                before = read_access(redis, int(time.time()))
        if (arguments.replace or redis.hexists(RELAY.format_key, RESTORING)) and (network := stored_network(redis)):
            keep_directory(redis, network, arguments.file)
        discarded_pin = stored_pin(redis) if arguments.replace and other_relay(redis, arguments.file) else None

        def finish() -> None:
            if discarded_pin and stored_pin(redis) not in (None, discarded_pin):
                redis.hset(REPLACED_KEYS, discarded_pin, "1")  # the next start then overwrites that key's file
            merged.extend(merge_kept(redis, arguments) if stored_network(redis) else end_single_use(redis))

        is_kept = redis.exists(DIRECTORY_REPLACED)
        try:
            done = restore(redis, RELAY, arguments.file, replace=arguments.replace, finish=finish)
        except BackupFailed:
            if is_kept and not redis.hexists(RELAY.format_key, RESTORING):  # nothing was replaced
                redis.unlink(DIRECTORY_REPLACED)
            raise
        network = stored_network(redis)
        after = read_access(redis, int(time.time()))
        if network is None:
            return done, [*merged, *review(after, before)]
        return done, [
            _ONLY_ONE,
            *merged,
            *review_network(network.name, after, before, is_merged=bool(is_kept)),
        ]

    url = arguments.redis
    data = arguments.data
    place = "" if url else printable(f"The relay's data directory is {data.absolute()}")
    return restore_command(f"rmb-relay {NAME}", RELAY, arguments.file, url, data, place, work=work)


def _check_stopped(redis: "Redis") -> None:
    seconds, _ = redis.time()
    if redis.zcount(PROCESSES, seconds * 1000, "+inf"):
        raise BackupFailed("a relay is running on this Redis: stop it, wait a few seconds, and try again")
