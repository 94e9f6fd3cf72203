"""Finding and reading a site's configuration file. A site is one gateway, with its identity and its Redis."""

import logging
import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration.retired import migrated, retired_warnings
from rmb_peer.runtime.configuration.setting_values import file_path, plain, variable
from rmb_peer.runtime.configuration.settings import CONFIG_BYTES_MAX, read_toml
from rmb_peer.runtime.configuration.tunnel_tables import KINDS, Table, tables_of
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.directory_owner import check_chosen_data
from rmb_peer.runtime.files.ownership import foreign_control
from rmb_peer.runtime.files.text_file import NotText, TooLarge, read_text_file
from rmb_peer.runtime.processes.installed_units import GATEWAY, service_data

CONFIG_VARIABLE = "RMB_CONFIG"
"""The environment variable that names a gateway's configuration file, or its directory."""

CONFIG_NAME = "gateway.toml"
"""The name of the configuration file in a site directory."""

DIRECTORY_DEFAULT = Path("rmb-gateway")
"""The site directory that `rmb-peer join` creates by default."""

_FILE_REGISTRY = "file:"


def relay_file(path: str | Path) -> Path:
    """Return the file beside the configuration in which a gateway saves the relays of its network."""
    return config_file(path).with_suffix(".relays.json")


def own_file(path: str | Path) -> Path:
    """Return the file beside the configuration in which a site saves its own entries of the network's directory."""
    return config_file(path).with_suffix(".site.json")


def pin_file(path: str | Path) -> Path:
    """Return the file beside the configuration in which a gateway saves its pins."""
    return config_file(path).with_suffix(".pins.json")


def config_file(path: str | Path) -> Path:
    """Return the configuration file that `path` names: itself, or `gateway.toml` in it if it is a directory."""
    named = file_path(path)
    return named / CONFIG_NAME if os.path.isdir(named) else named  # noqa: PTH112 - never raises


def named_config(given: str | Path | None = None) -> Path | None:
    """Return the configuration file that `given` or else `RMB_CONFIG` names; None if neither is set."""
    path = given or variable(CONFIG_VARIABLE)
    return config_file(path) if path else None


def nearby_config(directory: Path = Path()) -> Path | None:
    """Return `gateway.toml` or else `rmb-gateway/gateway.toml` in `directory`, if it names a mnemonic file; else None.

    A site that is unreadable, or that another user can change, is ignored with a warning: in a shared directory such
    as /tmp, it could send this user's messages to another Redis.

    Raises:
        BadRequest: the file is invalid.
    """
    for path in _configs_in(directory):
        if reason := _why_ignored(path):
            from rmb_peer.runtime.logs import event, get_logger  # slow to import

            event(get_logger("site"), logging.WARNING, f"{path} is ignored, because {reason}: name it with --config")
        elif {"mnemonic-file", "mnemonic_file"} & read_config_file(path).keys():
            return path.absolute()
    return None


def _configs_in(directory: Path) -> list[Path]:
    return list(filter(os.path.isfile, (directory / CONFIG_NAME, directory / DIRECTORY_DEFAULT / CONFIG_NAME)))


def _why_ignored(file: Path) -> str:
    return foreign_site(file) if os.access(file, os.R_OK) else "it is unreadable"


def config_above() -> Path | None:
    """Return the result of `nearby_config` for the nearest parent of the working directory that has one.

    The search ends at an ignored site: the user has probably meant that one, and would act as another.

    Raises:
        BadRequest: the file is invalid.
    """
    with suppress(FileNotFoundError):  # the working directory was deleted
        below = Path.cwd()
        for directory in below.parents:
            if any(map(_why_ignored, _configs_in(below))):
                break
            if site := nearby_config(directory):
                return site
            below = directory
    return None


def advice_on_site_above() -> str:
    """Return a sentence on how to use the site in a parent directory; an empty string if there is none."""
    with suppress(BadRequest):
        if site := config_above():
            return printable(f"To use the site {site.parent}, put `rmb-peer exec --` before the command")
    return ""


def foreign_site(file: Path) -> str:
    """Return how another user can change the site whose configuration is `file`; an empty string if none can.

    This covers its directory, the file, and the paths in that directory that the file names. The file may be missing.

    Raises:
        BadRequest: the file is invalid.
    """
    directory = file.parent.absolute()
    if (reason := foreign_control(directory, [file])) or not os.path.lexists(file):
        return reason
    paths = [Path(value) for value in read_config_file(file).values() if isinstance(value, str) and "\0" not in value]
    return foreign_control(directory, [path for path in paths if path.is_relative_to(directory)])


def read_document(path: Path) -> dict[str, Any]:
    """Read all of a TOML file, or of `gateway.toml` in a directory. Raise `BadRequest` if that fails."""
    path = config_file(path)
    try:
        return {name.strip().lower(): value for name, value in read_toml(path).items()}
    except OSError as error:
        site = path.parent / DIRECTORY_DEFAULT
        hint = f"; did you mean {site}?" if os.path.isfile(site / path.name) else ""  # noqa: PTH113 - never raises
        raise BadRequest(f"cannot read the configuration {path}: {error.strerror}{hint}") from None
    except ValueError as error:
        raise BadRequest(f"the configuration {path} {error}") from None


def read_config_file(path: Path) -> dict[str, Any]:
    """Read the gateway's settings from a TOML file, or from `gateway.toml` in a directory.

    Relative paths are resolved as `with_resolved_paths` describes.

    Raises:
        BadRequest: the file is unreadable, is invalid, or contains a mnemonic.
    """
    path = config_file(path)
    settings = migrated(read_document(path))
    if "mnemonic" in settings:
        raise BadRequest(f"{path}: put the mnemonic into a file of its own and name it with mnemonic-file")
    for name in ("bridge", *KINDS):  # `rmb-peer bridge` and `rmb-peer tunnels` share the file
        settings.pop(name, None)
    return with_resolved_paths(settings, path)


def retired_in(path: Path | None) -> list[str]:
    """Return the warnings about the retired keys in a settings file that has been found valid."""
    with suppress(BadRequest):  # it has changed since, and the next reload reports that
        if path:
            return [f"{config_file(path)}: {text}" for text in retired_warnings(read_document(path))]
    return []


def log_retired(path: Path | None) -> None:
    """Log the warnings of `retired_in`, for a program that starts with this file."""
    from rmb_peer.runtime.logs import get_logger

    for warning in retired_in(path):
        get_logger("site").warning(warning)


def read_tunnel_tables(path: Path, settings: Collection[str] = ()) -> list[Table]:
    """Read the tables of `rmb-peer tunnels` from a TOML file, or from `gateway.toml` in a directory; see `tables_of`.

    Raises:
        BadRequest: the file is unreadable or invalid; the message names the line.
    """
    path = config_file(path)
    try:
        return tables_of(read_text_file(path, CONFIG_BYTES_MAX), str(path), settings)
    except OSError as error:
        raise BadRequest(f"cannot read the configuration {path}: {error.strerror}") from None
    except (NotText, TooLarge) as error:
        raise BadRequest(f"the configuration {path} {error}") from None
    except ValueError as error:
        raise BadRequest(f"the configuration {path} is not TOML: {error}") from None


def with_service_data(
    settings: dict[str, Any], file: Path, default: Path, purpose: str = GATEWAY, *, redis: str | None = None
) -> dict[str, Any]:
    """Return the settings read from `file`, with the data directory of the systemd service that runs with it, if any.

    `default` is the program's default data directory, and `purpose` the description of its unit. `redis` wins over
    the file's. A directory that root may not use is left out if the gateway does not need one.

    Raises:
        BadRequest: root may not use the directory that the file names.
    """
    data = _relative_path("data", settings.get("data", str(default)))
    if data is not None and (found := service_data(purpose, file, data)) != data:
        settings = settings | {"data": str(found)}
    stores = [redis] if redis else [value for name, value in settings.items() if name.strip().lower() == "redis"]
    needs_data = purpose != GATEWAY or any("://" not in str(store) for store in stores)
    allowed = dict(settings)
    for name, value in settings.items():
        if name.strip().lower() == "data" and isinstance(value, str) and "\0" not in value:
            try:
                check_chosen_data(file, file_path(value))
            except ValueError as error:
                if needs_data:
                    raise BadRequest(f"the configuration {file} {error}") from None
                del allowed[name]
    return allowed


def with_resolved_paths(settings: Mapping[str, Any], file: Path) -> dict[str, Any]:
    """Return the settings read from `file`, with relative paths joined to the file's directory where that is meant.

    It is meant in a site directory: a `gateway.toml` whose relative `mnemonic-file` exists beside it. In any other file
    it is meant if one of the paths exists beside the file and none in the working directory. Otherwise the paths stay
    relative to the working directory. One rule covers all paths of a file, so that two sites are never mixed.
    """
    paths = {name: path for name, value in settings.items() if (path := _relative_path(name, value)) is not None}
    beside = {name.replace("_", "-") for name, path in paths.items() if os.path.lexists(file.parent / path)}
    is_site = file.name == CONFIG_NAME and "mnemonic-file" in beside
    if not is_site and (not beside or any(map(os.path.lexists, paths.values()))):
        return dict(settings)
    directory = file.parent.absolute()
    prefixes = {"registry": _FILE_REGISTRY}
    return {**settings, **{name: f"{prefixes.get(name, '')}{directory / path}" for name, path in paths.items()}}


def _relative_path(name: str, value: Any) -> Path | None:
    """Return the relative path that a setting holds; None if it holds anything else."""
    if not isinstance(value, str) or "\0" in value:
        return None
    if name == "registry" and plain(value).startswith(_FILE_REGISTRY):
        value = plain(value).removeprefix(_FILE_REGISTRY)
    elif name not in ("data", "files", "order") and not name.endswith(("-file", "_file")):
        return None
    path = file_path(value)
    return path if plain(value) and not path.is_absolute() else None
