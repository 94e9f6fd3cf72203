"""Finds the working directory of a relay that `rmb-peer service install` has made a systemd service."""

import os
import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

SYSTEM_UNITS, SYSTEM_STATE = Path("/etc/systemd/system"), Path("/var/lib")

_UNIT = re.compile(r"^Description=RMB relay$.*^ExecStart=(.*?)$.*^WorkingDirectory=%S/([\w-]+)$", re.M | re.S)


def working_directories(config: Path) -> Iterator[Path]:
    """Yield the possible working directories of the services that run a relay with this configuration file."""
    home = Path(os.path.expanduser("~"))  # noqa: PTH111 (`Path.home` fails for a container's user)
    own = Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config")
    own_state = Path(os.environ.get("XDG_STATE_HOME") or home / ".local/state")  # before systemd 254, `own`
    for units, states in ((SYSTEM_UNITS, [SYSTEM_STATE]), (own / "systemd/user", [own_state, own])):
        for unit in sorted(units.glob("*.service")):
            if (name := _state_name(unit, config)) is not None:
                yield from (state / name for state in states)


def _state_name(unit: Path, config: Path) -> str | None:
    with suppress(OSError, ValueError, IndexError):
        if found := _UNIT.search(unit.read_text(encoding="utf-8")):
            path = shlex.split(found[1])[-1].replace("%%", "%").replace("$$", "$")
            if config.samefile(path):
                return found[2]
    return None
