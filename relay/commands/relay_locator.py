"""Decides which relay a subcommand means: by `--redis`, `--data` or `--config`, or else by the current directory."""

import argparse
import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from relay.settings.config import DATA_FOLDER, RelayConfig
from relay.settings.location import LOCATION_FILE, read_location
from relay.settings.network import VARIABLES
from relay.settings.parser import named_config
from rmb_peer.embedded.valkey import STORE_FOLDER
from rmb_peer.runtime.configuration.setting_values import plain
from rmb_peer.runtime.configuration.settings import path_type
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.ownership import is_trusted, planted
from rmb_peer.runtime.processes.installed_units import RELAY, data_in, service_data
from rmb_peer.store.library import knows_slots

LOCATOR_HELP = f"""\
If no flag names a relay, the command uses RMB_RELAY_CONFIG and RMB_RELAY_REDIS, else ./{DATA_FOLDER}. If that
does not exist, it uses the relay whose data directory is the current directory or directly inside it."""


def add_locator_flags(parser: argparse.ArgumentParser) -> None:
    """Add the `--config` and `--data` flags to `parser`. After parsing, call `find_relay`."""
    parser.add_argument("--config", type=path_type, metavar="FILE", help="the relay's configuration file")
    parser.add_argument("--data", type=path_type, metavar="FOLDER", help="the relay's data directory")


def find_relay(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> RelayConfig:
    """Return the settings of the relay that `flags` mean, and set `flags.data` and `flags.redis` to its store.

    Without `--config`, all other settings have their defaults.

    Raises:
        SystemExit: the configuration file is invalid, or several relays were found (2).
    """
    redis = getattr(flags, "redis", None)
    if not (redis or flags.config or flags.data):
        flags.config = named_config()
        redis = plain(os.environ.get(VARIABLES["redis"], "")) or None
    if flags.config is None:
        folder = flags.data or (DATA_FOLDER if redis else _folder_here(parser))
        config = RelayConfig(data_folder=folder)
    else:
        config = _read_config(parser, flags)
    config = replace(config, data_folder=_folder_in_use(config.data_folder, flags))
    flags.data = config.data_folder
    flags.redis = redis or config.redis_url
    if not redis and config.redis_cluster:
        flags.redis = next(filter(knows_slots, config.redis_cluster), config.redis_cluster[0])
    return config


def _folder_in_use(folder: Path, flags: argparse.Namespace) -> Path:
    """Return `folder`, or the data directory of the systemd service that the flags lead to."""
    if flags.data is None:
        return folder if flags.config is None else service_data(RELAY, flags.config, folder)
    if os.path.lexists(folder / STORE_FOLDER) or read_location(folder) is not None:
        return folder
    inner = folder / DATA_FOLDER
    return inner if read_location(inner) is not None and not planted(inner) else data_in(RELAY, folder, DATA_FOLDER)


def _read_config(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> RelayConfig:
    from relay.settings.flags import parse_arguments
    from relay.settings.parser import WrongSetting

    data = [f"--data={flags.data}"] if flags.data else []
    try:
        return parse_arguments([f"--config={flags.config}", *data], raises=True)
    except WrongSetting as error:
        parser.error(str(error))


def _folder_here(parser: argparse.ArgumentParser) -> Path:
    if reason := planted(DATA_FOLDER):
        parser.error(f"{printable(reason)}: name the relay's directory with --data")
    if os.path.lexists(DATA_FOLDER):
        return DATA_FOLDER
    if _is_own_relay(Path()):
        return Path()
    found: list[Path] = []
    with suppress(OSError):
        found = sorted(filter(_is_own_relay, Path().iterdir()))
    found = [folder for folder in found if os.path.lexists(folder / STORE_FOLDER)] or found
    if len(found) > 1:
        names = printable(", ".join(map(str, found[:10])))
        parser.error(f"several relays have their data here ({names}): choose one with --data")
    return found[0] if found else DATA_FOLDER


def _is_own_relay(folder: Path) -> bool:
    """Return whether `folder` is the data directory of a relay of a trusted user."""
    try:
        return is_trusted((folder / LOCATION_FILE).lstat().st_uid) and read_location(folder) is not None
    except OSError:
        return False
