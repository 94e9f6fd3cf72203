"""`rmb-peer backup`: backs up a gateway's Redis database to a file."""

import argparse
import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import orjson

from rmb_peer.bridges.positions import LEASE_KEY
from rmb_peer.commands.shared.command_line import add_redis_flag, make_parser
from rmb_peer.embedded.backup_commands import add_backup_flags, back_up_command
from rmb_peer.embedded.valkey import STORE_FOLDER
from rmb_peer.gateway.identity.database_owner import owner_in
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.keys import (
    CONNECTION_ADVERT,
    CONNECTION_TRUST,
    FORMAT,
    INSTANCE,
    OWN_RECORD,
    STANDBY,
    STATUS_LIVE,
    TOPIC_NUMBERS,
)
from rmb_peer.runtime import installed_units
from rmb_peer.runtime.settings import path_type
from rmb_peer.runtime.site_files import named_config, read_tunnel_tables
from rmb_peer.sdk.site_redis import EmbeddedUrl
from rmb_peer.store.archive import strings_of
from rmb_peer.store.backup import BackupScope
from rmb_peer.store.data_format import COMPACT_FORMAT
from rmb_peer.store.fenced_lease import lease_keys
from rmb_peer.store.url import DATA_DEFAULT

PROG = "rmb-peer backup"


def _other_site(redis: Any, file: Path) -> str | None:
    """Describe the site in the backup `file`, unless `redis` is that site's."""
    if (saved := owner_in(*strings_of(file, OWN_RECORD))) is None:
        return None
    own = owner_in(redis.get(OWN_RECORD))
    if own is None or own.accounts.isdisjoint(saved.accounts):
        return f"another site, {saved.label}"
    return f"{saved.label} in another network" if own.network and saved.network not in (None, own.network) else None


GATEWAY = BackupScope(
    "gateway",
    FORMAT,
    newest=COMPACT_FORMAT,
    other_identity=_other_site,
    made_anew=(
        TOPIC_NUMBERS,
        CONNECTION_ADVERT,
        CONNECTION_TRUST,
        INSTANCE,
        *lease_keys(STANDBY),
        *lease_keys(LEASE_KEY),
    ),
)

_EPILOG = """\
examples:
  rmb-peer backup gateway.backup
  rmb-peer backup gateway.backup --config /etc/rmb
  rmb-peer backup gateway.backup --data /var/lib/rmb-peer

The file contains the whole database, including the applications' lists. Back up the mnemonic and the settings,
with their access rules and tables, separately.

exit codes:
  0  the backup was written and verified
  1  the backup failed; the last line gives the reason
  2  wrong usage
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer backup`."""
    parser = make_parser(PROG, "Back up the Redis database of a running or stopped gateway to a file.", _EPILOG)
    add_backup_flags(parser)
    add_place_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer backup` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    note = partial(_tables_note, arguments.site_file or named_config(arguments.config))
    return back_up_command(PROG, GATEWAY, arguments, *place_of(arguments), note=note)


def last_status(redis: Any, part: str) -> dict[str, Any]:
    """Return an object in the status that the gateway wrote last; empty if there is none."""
    with suppress(ValueError, LookupError, TypeError):
        return dict(orjson.loads(redis.get(STATUS_LIVE))[part])
    return {}


def _tables_note(file: Path | None, redis: Any) -> str:
    with suppress(BadRequest):  # an invalid file may have tables too
        if not (last_status(redis, "tunnels").get("entries") or (file and read_tunnel_tables(file))):
            return ""
    return "it holds no settings, so no tables of `rmb-peer tunnels` and no `allow` lists: copy the settings file too"


def add_place_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags that `place_of` reads."""
    add_redis_flag(parser)
    parser.add_argument(
        "--data", type=path_type, metavar="DIR", help="data directory of a gateway with --redis embedded"
    )


def place_of(arguments: argparse.Namespace) -> tuple[str | None, Path]:
    """Return the Redis URL (None for the embedded Redis) and the data directory that the flags select."""
    if (data := arguments.data) is not None:
        is_store = os.path.lexists(data / STORE_FOLDER)
        return None, data if is_store else installed_units.data_in(installed_units.GATEWAY, data, DATA_DEFAULT)
    return (None, arguments.redis.data) if isinstance(arguments.redis, EmbeddedUrl) else (arguments.redis, DATA_DEFAULT)
