"""Chooses a service's working directory, so that it continues with the data that the program already has."""

import logging
import os
from pathlib import Path

from rmb_peer.commands.systemd.manager import CannotServe
from rmb_peer.commands.systemd.programs import BRIDGE, GATEWAY, PX, RELAY, SERVE, WATCH, WORKER, Program
from rmb_peer.embedded.valkey import STORE_FOLDER
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.px.settings import read_settings
from rmb_peer.runtime.configuration.setting_values import file_path
from rmb_peer.runtime.configuration.settings import read_toml
from rmb_peer.runtime.configuration.site_files import read_config_file
from rmb_peer.runtime.files.ownership import planted
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.installed_units import InstalledUnit, is_same_file, take_flag
from rmb_peer.store.url import DATA_DEFAULT, is_embedded

RELAY_DATA = Path("rmb-relay-data")
"""The default data directory of `rmb-relay`."""

_EXTERNAL = ("redis", "redis-cluster", "redis_cluster")


def data_of(program: Program) -> Path | None:
    """Return a program's data directory, which may be relative; None if it keeps nothing or its file is invalid."""
    kind = program.kind
    config = program.config
    try:
        if kind is RELAY:
            flags = {name: take_flag(program.words, f"--{name}")[0] for name in ("data", *_EXTERNAL)}
            values = read_toml(config) if config else {name: value for name, value in flags.items() if value}
            default, is_used = RELAY_DATA, not any(map(values.get, _EXTERNAL))
        elif kind in (GATEWAY, BRIDGE) and config:
            values = read_config_file(config)
            default, is_used = DATA_DEFAULT, kind is BRIDGE or is_embedded(str(values.get("redis")))
        else:
            return read_settings(config).data if kind is PX and config else None
        data = file_path(str(values.get("data", default)))
    except (OSError, ValueError, BadRequest):
        return None
    return data if is_used or data.is_absolute() else None


def working_directory(
    program: Program, data: Path | None, state: Path, previous: InstalledUnit | None, running_in: Path | None, user: int
) -> Path:
    """Return the directory in which the service must run.

    Args:
        program: what it runs.
        data: the result of `data_of`.
        state: the directory that systemd would create for it.
        previous: the unit that it replaces.
        running_in: the working directory of the program that it replaces.
        user: the id of the service's user.

    Raises:
        CannotServe: it is unclear which data is meant.
    """
    here = running_in or Path.cwd()
    kept = previous.directory if previous else state
    if data is None or data.is_absolute():
        if program.kind in (SERVE, WATCH, WORKER):
            return here
        return here if _names_a_file_in(here, program) else state if program.words else kept
    places = [here, *([program.config.parent] if program.config else [])]
    found = next((place for place in places if _has_data(place, data, user)), None)
    if os.path.lexists(kept / data):
        if found and not is_same_file(found, kept) and (running_in or program.words):
            raise CannotServe(
                f"the service has its data in {kept / data}, and there is other data in {found / data}: install "
                "a second service with --name, or move the service's data away"
            )
        return kept
    if found is not None:
        return found
    if os.path.lexists(state / STORE_FOLDER):
        raise CannotServe(f"the service would not use the data in {state}: set `data` to that directory")
    if program.words:
        raise CannotServe(
            f"there is no {data} here: run this where the relay has run. For a new relay, add --data {state}"
        )
    return kept


def _has_data(place: Path, data: Path, user: int) -> bool:
    """Return whether `data` exists in `place`, unless another user has put it into a shared directory such as /tmp."""
    for path in (place / part for part in (data, *data.parents[:-1])):
        if (reason := planted(path)) and path.lstat().st_uid != user:
            event(get_logger("service"), logging.WARNING, f"{reason}: the service ignores it")
            return False
    return os.path.lexists(place / data)


def _names_a_file_in(directory: Path, program: Program) -> bool:
    """Return whether the program needs to run in `directory` for a relative path."""
    paths = [Path(word.rpartition("=")[2].removeprefix("px:")) for word in program.words if word.strip("=")]
    if program.kind is PX and program.config:
        settings = read_settings(program.config)
        paths = [settings.certificate, settings.key, settings.roots]
    return any(not path.is_absolute() and os.path.lexists(directory / path) for path in paths)
