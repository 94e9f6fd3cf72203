"""`rmb-peer restore`: restores a gateway's backup into an empty Redis."""

import argparse
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from rmb_peer.apps.logins import LOGINS, read_logins
from rmb_peer.commands.backup import GATEWAY, add_place_flags, last_status, place_of
from rmb_peer.commands.shared.command_line import make_parser
from rmb_peer.embedded.backup_commands import add_check_flag, check_command, restore_command
from rmb_peer.runtime.printable import printable
from rmb_peer.runtime.settings import path_type
from rmb_peer.store.backup import CopyResult, restore
from rmb_peer.store.data_format import RESTORING
from rmb_peer.store.url import public_url

PROG = "rmb-peer restore"

_EPILOG = """\
examples:
  rmb-peer restore --check gateway.backup
  rmb-peer restore gateway.backup --config rmb-gateway
  rmb-peer restore gateway.backup --redis redis://10.0.0.5:6379/1
  rmb-peer restore gateway.backup --data /var/lib/rmb-peer

Start the gateway afterwards, with the same mnemonic and settings. A database that is not empty is left unchanged.

exit codes:
  0  everything is restored, or with --check could be
  1  the restore failed; the last line gives the reason
  2  wrong usage
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer restore`."""
    parser = make_parser(PROG, "Restore a gateway's backup into an empty Redis.", _EPILOG)
    parser.add_argument("file", metavar="FILE", type=path_type, help="a file written by rmb-peer backup")
    add_check_flag(parser)
    add_place_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer restore` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    if arguments.check:
        return check_command(PROG, GATEWAY, arguments.file, _rules_note)
    url, data = place_of(arguments)
    place = f"the data directory {data.absolute()}" if url is None else f"the Redis at {public_url(url)}"
    work = partial(_restore, arguments.file)
    return restore_command(PROG, GATEWAY, arguments.file, url, data, printable(f"they are in {place}"), work=work)


def _restore(file: Path, redis: Any) -> tuple[CopyResult, list[str]]:
    """Restore a backup. Logins that Redis still holds are newer than the backup's, which may have been removed."""
    if redis.exists(LOGINS) and not redis.hexists(GATEWAY.format_key, RESTORING):
        done = restore(redis, replace(GATEWAY, made_anew=(*GATEWAY.made_anew, LOGINS)), file)
        kept = "kept the present application logins instead of the backup's: see `rmb-peer app list`"
        return done, [kept, *_rules_note(redis)]
    done = restore(redis, GATEWAY, file)
    names = ", ".join(login.name for login in read_logins(redis.hgetall(LOGINS)))
    advice = "If you had removed one, run `rmb-peer app remove NAME` before you start the gateway"
    logins = [f"these application logins are valid again: {names}. {advice}"] if names else []
    return done, [*logins, *_rules_note(redis)]


def _rules_note(redis: Any) -> list[str]:
    """Return a warning if the gateway had access rules or tables, which only its settings bring back."""
    from rmb_peer.gateway.access_control.access import Access
    from rmb_peer.gateway.access_control.exposure import exposure

    if (text := last_status(redis, "access").get("text")) in (None, exposure(Access())["text"]):
        return []
    return [
        "warning: a backup holds no access rules or [[serve]] tables, and without them every own site may call every "
        "command: restore the settings file before you start the gateway",
        f"access at the time of the backup: {text}",
    ]
