"""Reads the units that `rmb-peer service install` has written, so that commands find a service's data.

A relative data directory, as the default ones are, is relative to the unit's working directory.
"""

import os
import pwd
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from rmb_peer.runtime.configuration.settings import read_toml
from rmb_peer.runtime.files.ownership import is_trusted

SYSTEM_UNITS = Path("/etc/systemd/system")
SYSTEM_STATE = Path("/var/lib")

GATEWAY = "RMB message gateway"
BRIDGE = "RMB bridge"
RELAY = "RMB relay"
"""The descriptions of the units. They tell the programs of installed units apart, so they must not change."""

_UNIT = re.compile(r"^Description=(RMB .*?)$.*^ExecStart=(.*?)$.*^WorkingDirectory=(.*?)$", re.M | re.S)
_USER = re.compile(r"^User=(.+)$", re.M)


@dataclass(frozen=True, slots=True)
class InstalledUnit:
    """A unit file, read back.

    Attributes:
        name: the unit's name without `.service`.
        purpose: its description.
        words: the program and its arguments.
        directory: the working directory.
        is_own_directory: whether systemd creates that directory, as the unit's `StateDirectory`.
        user: the user of a system service with its own directory.
    """

    name: str
    purpose: str
    words: tuple[str, ...]
    directory: Path
    is_own_directory: bool
    user: str | None = None

    @property
    def config(self) -> Path | None:
        """The program's configuration file, if it has one."""
        named = take_flag(self.words, "--config")[0]
        return None if named is None else Path(named)

    def uses(self, config: Path) -> bool:
        """Return whether the unit's program reads this configuration file.

        A third user's symbolic link does not count: it would lead the file's commands to that user's data.
        """
        if (own := self.config) is None or not is_same_file(own, config):
            return False
        try:
            owners = {path.lstat().st_uid for path in (own, *own.parents) if path.is_symlink()}
            return own == config.absolute() or all(map(is_trusted, owners - {config.stat().st_uid}))
        except OSError:
            return False


def is_same_file(one: Path | None, other: Path | None) -> bool:
    """Return whether both paths are given and lead to the same existing file."""
    try:
        return one is not None and other is not None and one.samefile(other)
    except (OSError, ValueError):
        return False


def take_flag(words: Sequence[str], flag: str) -> tuple[str | None, tuple[str, ...]]:
    """Return the last value of a flag in a command line, and the other words. Nothing after `--` is a flag."""
    value = None
    rest = []
    remaining = iter(words)
    for word in remaining:
        if word == flag:
            value = next(remaining, "")
        elif word.startswith(f"{flag}="):
            value = word.partition("=")[2]
        else:
            rest += [word, *remaining] if word == "--" else [word]
    return value, tuple(rest)


def installed_units(purpose: str) -> Iterator[InstalledUnit]:
    """Yield the units of one program: the system's, this user's, and those of the user who ran `sudo`."""
    places = [unit_directories(is_root=True), unit_directories(is_root=False)]
    if os.geteuid() == 0:
        with suppress(KeyError):
            home = Path(pwd.getpwnam(os.environ["SUDO_USER"]).pw_dir)
            places.append((home / ".config/systemd/user", home / ".local/state"))
    for units, state in places:
        with suppress(OSError):
            found = (read_unit(path, state) for path in sorted(units.glob("*.service")))
            yield from (unit for unit in found if unit is not None and unit.purpose == purpose)


def unit_directories(*, is_root: bool) -> tuple[Path, Path]:
    """Return the directories of the units and of their state, for the system or for this user."""
    if is_root:
        return SYSTEM_UNITS, SYSTEM_STATE
    home = Path(os.path.expanduser("~"))  # noqa: PTH111 (`Path.home` fails for a container's user)
    units = Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config") / "systemd/user"
    return units, state_home()


def state_home() -> Path:
    """Return this user's XDG state directory. The path is relative if the user has no home."""
    return Path(os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state"))  # noqa: PTH111 (as above)


def read_unit(path: Path, state: Path) -> InstalledUnit | None:
    """Read a unit whose manager keeps state in `state`. Return None if it is missing or another program's."""
    try:
        text = path.read_text(encoding="utf-8")
        found = _UNIT.search(text)
        if found is None or not path.name.isprintable():
            return None
        words = tuple(word.replace("%%", "%").replace("$$", "$") for word in shlex.split(found[2]))
    except (OSError, ValueError):
        return None
    if not found[3].startswith("%S/"):
        return InstalledUnit(path.stem, found[1], words, Path(found[3].replace("%%", "%")), False)
    directory = state / found[3].removeprefix("%S/")
    former = path.parent.parent.parent / directory.name  # before systemd 254, a user's state is in ~/.config
    if state != SYSTEM_STATE and not os.path.lexists(directory) and os.path.lexists(former):
        directory = former
    user = _USER.search(text) if state == SYSTEM_STATE else None
    return InstalledUnit(path.stem, found[1], words, directory, True, user[1] if user else None)


def create_lost_directories(*purposes: str) -> None:
    """As root, create the missing state directories of system services, as systemd would at their next start."""
    for unit in (unit for purpose in purposes for unit in installed_units(purpose)):
        if os.geteuid() == 0 and unit.user is not None:
            with suppress(OSError, KeyError):  # it exists, or the restore reports what is wrong with it
                account = pwd.getpwnam(unit.user)
                unit.directory.mkdir(0o700)
                os.chown(unit.directory, account.pw_uid, account.pw_gid, follow_symlinks=False)


def service_data(purpose: str, config: Path, data: Path) -> Path:
    """Return the directory that the setting `data` in the file `config` means.

    That is the directory of the service that runs with the file, if there is one. But while that service is stopped, an
    existing directory below the current one is preferred.
    """
    if data.is_absolute():
        return data
    places = [unit.directory / data for unit in installed_units(purpose) if unit.uses(config)]
    if running := next(filter(_has_socket, places), None):
        return running
    return places[0] if places and not os.path.lexists(data) else data


def data_in(purpose: str, directory: Path, default: Path) -> Path:
    """Return the data directory that `--data DIRECTORY` means: for a service's state directory, `default` in it.

    That also holds if the service's data is lost, so that a backup is restored where the service looks for it.
    """
    for unit in installed_units(purpose):
        if unit.is_own_directory and unit.config and os.path.realpath(directory) == os.path.realpath(unit.directory):
            with suppress(OSError, ValueError):
                if "data" not in read_toml(unit.config):
                    return directory / default
    return directory


def _has_socket(directory: Path) -> bool:
    with suppress(OSError):
        return any(directory.glob("*.sock"))
    return False
