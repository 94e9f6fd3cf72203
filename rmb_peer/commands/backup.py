"""`rmb-peer backup`: backs up a gateway's Redis database and its bridge's files to one file."""

import argparse
import os
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import orjson

from rmb_peer.bridges.state.backup_files import own_record, saved_record, snapshots
from rmb_peer.bridges.state.positions import LEASE_KEY
from rmb_peer.commands.shared.command_line import add_redis_flag, make_parser
from rmb_peer.commands.shared.message_files import left_out
from rmb_peer.durable.keys import FILES_USED
from rmb_peer.embedded.backup_commands import EXIT_OK, add_backup_flags, back_up_command, reporting_errors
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
from rmb_peer.runtime.configuration.setting_values import file_path
from rmb_peer.runtime.configuration.settings import path_type
from rmb_peer.runtime.configuration.site_files import (
    named_config,
    read_config_file,
    read_tunnel_tables,
    with_service_data,
)
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.processes import installed_units
from rmb_peer.sdk.site_redis import EmbeddedUrl
from rmb_peer.store.archive import strings_of
from rmb_peer.store.backup import BackupFailed, BackupScope, back_up_files
from rmb_peer.store.data_format import FILES_FORMAT
from rmb_peer.store.fenced_lease import lease_keys
from rmb_peer.store.url import DATA_DEFAULT

PROG = "rmb-peer backup"


def _other_site(redis: Any, file: Path, bridge_record: bytes | None = None) -> str | None:
    """Describe the site in the backup `file`, unless `redis` is that site's.

    A bridge's twin record counts only against a backup without a gateway. `redis` is None if there is only a bridge.
    """
    own = None if redis is None else owner_in(redis.get(OWN_RECORD))
    if (saved := owner_in(*strings_of(file, OWN_RECORD))) is None:
        saved = owner_in(saved_record(file))
        own = own or owner_in(bridge_record)
    if saved is None:
        return None
    if own is None or own.accounts.isdisjoint(saved.accounts):
        return f"another site, {saved.label}"
    return f"{saved.label} in another network" if own.network and saved.network not in (None, own.network) else None


GATEWAY = BackupScope(
    "gateway",
    FORMAT,
    newest=FILES_FORMAT,
    other_identity=_other_site,
    own=(b"rmb:", b"rmb-", b"msgbus."),
    made_anew=(
        TOPIC_NUMBERS,
        CONNECTION_ADVERT,
        CONNECTION_TRUST,
        INSTANCE,
        FILES_USED,
        *lease_keys(STANDBY),
        *lease_keys(LEASE_KEY),
    ),
)

_EPILOG = """\
examples:
  rmb-peer backup gateway.backup
  rmb-peer backup gateway.backup --config /etc/rmb
  rmb-peer backup gateway.backup --data /var/lib/rmb-peer

The file contains the whole database, including the applications' lists, and the positions of the site's bridge.
Back up the mnemonic and the settings, with their access rules and tables, separately.
The files of durable messages are left out too.

exit codes:
  0  the backup was written and verified
  1  the backup failed; the last line gives the reason
  2  wrong usage
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer backup`."""
    parser = make_parser(PROG, "Back up a site's gateway and bridge, running or stopped, to a file.", _EPILOG)
    add_backup_flags(parser)
    add_place_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer backup` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    return reporting_errors(PROG, arguments.file, partial(_back_up, arguments))


def _back_up(arguments: argparse.Namespace) -> int:
    url, data = place_of(arguments)
    scope = GATEWAY
    lines = []
    failures: list[str] = []
    with ExitStack() as stack:
        try:
            if (bridge := bridge_data(arguments)) is None:
                lines.append("if this site has a bridge, its files are not in the backup: use --config to include them")
            elif files := stack.enter_context(snapshots(bridge, failures.append)):
                other_site = partial(_other_site, bridge_record=own_record(files))
                scope = replace(GATEWAY, files=files, other_identity=other_site)
                lines.append(f"it has the bridge's {', '.join(files)} from {bridge.absolute()}")
        except (OSError, BadRequest) as error:  # access to Redis is enough for a gateway's backup
            lines.append(f"warning: if this site has a bridge, its files are not in the backup: {error}")
        if (scope.files or failures) and url is None and not (data / STORE_FOLDER).is_dir():
            if failures:
                raise BackupFailed(failures[0])
            back_up_files(scope, arguments.file, partial(other_site, None))
            print(printable(f"{arguments.file}: a bridge, written and verified; no gateway has data in {data}"))
        else:

            def note(redis: Any) -> str:
                lines.extend(left_out(redis))
                return _tables_note(arguments.site_file or named_config(arguments.config), redis)

            if code := back_up_command(PROG, scope, arguments, url, data, note=note):
                return code
    lines += [f"warning: a file of the bridge is not in the backup: {failure}" for failure in failures]
    for line in lines:
        print(printable(line))
    return EXIT_OK


def bridge_data(arguments: argparse.Namespace) -> Path | None:
    """Return the data directory of the bridge of the site that the flags select; None if they name only a Redis.

    Raises:
        BadRequest: the settings are unreadable, or name a directory that root may not use.
    """
    if arguments.data is None and (file := arguments.site_file or named_config(arguments.config)):
        settings = with_service_data(read_config_file(file), file, DATA_DEFAULT, installed_units.BRIDGE)
        return file_path(str(settings.get("data", DATA_DEFAULT)))
    url, data = place_of(arguments)
    return None if url else installed_units.data_in(installed_units.BRIDGE, data, DATA_DEFAULT)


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
    add_redis_flag(parser, is_administrative=True)
    parser.add_argument(
        "--data",
        type=path_type,
        metavar="DIR",
        help="data directory of a bridge, or of a gateway with --redis embedded",
    )


def place_of(arguments: argparse.Namespace) -> tuple[str | None, Path]:
    """Return the Redis URL (None for the embedded Redis) and the data directory that the flags select."""
    if (data := arguments.data) is not None:
        is_store = os.path.lexists(data / STORE_FOLDER)
        return None, data if is_store else installed_units.data_in(installed_units.GATEWAY, data, DATA_DEFAULT)
    return (None, arguments.redis.data) if isinstance(arguments.redis, EmbeddedUrl) else (arguments.redis, DATA_DEFAULT)
