"""`rmb-peer service`: runs a gateway, bridge or relay as a systemd service."""

import argparse
import json
import os
import pwd
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from rmb_peer.commands.check_config import UNNAMED
from rmb_peer.commands.shared.command_line import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_USAGE,
    add_action,
    add_config_flag,
    complain,
    make_parser,
)
from rmb_peer.commands.shared.site import require_config
from rmb_peer.commands.shared.unit_file import Unit, check_word
from rmb_peer.runtime.output_files import check_output, replacing
from rmb_peer.runtime.setting_values import file_path
from rmb_peer.runtime.settings import read_toml

PROG = "rmb-peer service"

_HOMES = ("/home/", "/root/", "/run/user/")
"""The home directories, which systemd's `ProtectHome` option hides from a service (systemd.exec(5))."""

_PROTECTED = ("/etc/", "/usr/", "/boot/", "/efi/")
"""The directories that `ProtectSystem=full` makes read-only."""

_EPILOG = """\
examples:
  sudo rmb-peer service install --config /etc/rmb/gateway.toml
  sudo rmb-peer service install relay --config /etc/rmb/relay.toml --user rmb
  rmb-peer service install --config ~/gateway.toml      without root: a user service
  rmb-peer service show relay --config /etc/rmb/relay.toml
  sudo rmb-peer service remove relay

The settings are checked first, by the user who will run the service. Data goes to /var/lib/NAME unless the settings say
otherwise, and stays there after remove.

exit codes:
  0  done
  1  failure; the last line gives the reason
  2  wrong usage
"""


@dataclass(frozen=True, slots=True)
class _Kind:
    name: str
    purpose: str
    words: tuple[str, ...]
    low_ports: bool = False


_KINDS = {
    "gateway": _Kind("rmb-peer", "RMB message gateway", ("rmb-peer",)),
    "bridge": _Kind("rmb-bridge", "RMB bridge", ("rmb-peer", "bridge")),
    "relay": _Kind("rmb-relay", "RMB relay", ("rmb-relay",), low_ports=True),
}


class CannotServe(Exception):
    """The service cannot be installed or removed; the message gives the reason."""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer service` and its actions."""
    parser = make_parser(
        PROG,
        "Run a gateway, bridge or relay as a systemd service that starts at boot and restarts on failure.",
        _EPILOG,
    )
    actions = parser.add_subparsers(dest="action", required=True, metavar="ACTION")
    for name, text in (
        ("install", "write the unit and start the service"),
        ("show", "print the unit only"),
        ("remove", "stop the service and remove its unit"),
    ):
        action = add_action(actions, name, text, _EPILOG)
        action.add_argument(
            "kind", nargs="?", choices=_KINDS, default="gateway", help="the program to run (default gateway)"
        )
        action.add_argument("--name", help="service name, to run several (default rmb-peer, rmb-bridge, rmb-relay)")
        if name != "remove":
            add_config_flag(action, _select_config)
            action.add_argument(
                "--user", help="user that runs the service, when root installs it (default: the user of sudo)"
            )
    return parser


def _select_config(arguments: argparse.Namespace) -> None:
    if arguments.kind != "relay":
        require_config(arguments)
    elif arguments.config is None:
        raise ValueError("--config is required for a relay: give its configuration file")
    else:
        arguments.config = file_path(arguments.config)


def main(argv: list[str]) -> int:
    """Run `rmb-peer service` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    kind = _KINDS[arguments.kind]
    name = arguments.name or kind.name
    if not name.replace("-", "").replace("_", "").isalnum() or not name.isascii():
        complain(PROG, f"--name {name!r}: expected letters, digits, - and _")
        return EXIT_USAGE
    manager = Manager(is_root=os.geteuid() == 0)
    try:
        if arguments.action == "remove":
            manager.remove(name)
            return EXIT_OK
        unit = unit_for(kind, name, arguments.config, arguments.user, is_root=manager.is_root)
        if arguments.action == "show":
            print(unit.text(), end="")
        else:
            manager.install(unit)
    except (CannotServe, OSError) as error:
        complain(PROG, str(error))
        return EXIT_FAILED
    return EXIT_OK


def unit_for(kind: _Kind, name: str, config: Path, user: str | None, *, is_root: bool) -> Unit:
    """Validate a configuration file and return the systemd unit that runs the program with it.

    Raises:
        CannotServe: the configuration is invalid, or the user does not exist.
    """
    runs_as = _account(user) if is_root else None
    if not is_root and user is not None:
        raise CannotServe("--user requires root: use sudo, or leave it out")
    program = Path(sys.executable).with_name(kind.words[0])
    path = config.expanduser().absolute()
    try:
        check_word(str(program))
        check_word(str(path))
    except ValueError as error:
        raise CannotServe(f"{error}; rename it") from None
    settled = _check([str(program), "check-config", "--config", str(path)], runs_as)
    return Unit(
        name,
        kind.purpose,
        (str(program), *kind.words[1:], "--config", str(path)),
        None if runs_as is None else runs_as.pw_name,
        kind.low_ports,
        sees_homes=runs_as is not None and _needs_homes(kind, path, settled, runs_as.pw_dir),
        writable=None if runs_as is None else _protected_data(settled),
    )


def _protected_data(settled: str) -> Path | None:
    """Return the data directory in the output of `check-config`, if the unit's sandbox would make it read-only."""
    found = re.search(r'(?m)^data = ("(?:[^"\\]|\\.)*")', settled)
    data = Path(json.loads(found[1]) if found else "")
    if not (data.is_absolute() and f"{data.resolve()}/".startswith(_PROTECTED)):
        return None
    try:
        check_word(str(data.resolve()))
    except ValueError as error:
        raise CannotServe(f"{error}; rename it") from None
    return data.resolve()


def _needs_homes(kind: _Kind, config: Path, settled: str, home: str) -> bool:
    """Return whether the service needs access to home directories. If so, its unit must not set `ProtectHome`.

    Access is needed if Python, this package or a configured file is under a home directory, directly or through a
    symlink. `settled` is the output of `check-config`. `home` is the home directory of the service's user.
    """
    values = read_toml(config)
    paths = [sys.executable, sys.base_prefix, __file__, str(config)]
    paths += [home + text[1:] if text.startswith("~/") else text for text in _strings(values)]
    if kind is _KINDS["bridge"] and {"s3", "buckets"} & set(_strings(values.get("bridge"))):
        paths.append(f"{home}/.aws")
    targets = [os.path.realpath(path) for path in paths if path.startswith("/") and "\0" not in path]
    return any(hidden in f"{text}/" for hidden in _HOMES for text in (settled, *paths, *targets))


def _strings(value: object) -> Iterator[str]:
    """Yield all keys and string values of a TOML document."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for item in [*value, *value.values()] if isinstance(value, dict) else value:
            yield from _strings(item)


def _account(user: str | None) -> pwd.struct_passwd:
    name = user or os.environ.get("SUDO_USER", "")
    if not name:
        raise CannotServe("give the service's user with --user; useradd --system rmb creates a dedicated one")
    try:
        return pwd.getpwnam(name)
    except KeyError:
        raise CannotServe(f"there is no user {name!r}: useradd --system {name} creates one") from None


def _check(words: Sequence[str], account: pwd.struct_passwd | None) -> str:
    """Validate the settings of a systemd service, and return the effective settings as text.

    `words` is the `check-config` command line. It runs as the service's user and in `/`, so that relative paths fail
    here as they would in the service.
    """
    env = {name: value for name, value in os.environ.items() if not name.startswith(("RMB_", "AWS_"))}
    rights: dict[str, object] = {}
    if account is not None:
        env |= {"HOME": account.pw_dir, "USER": account.pw_name, "LOGNAME": account.pw_name}
        if account.pw_uid != os.geteuid():
            groups = os.getgrouplist(account.pw_name, account.pw_gid)
            rights = {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": groups}
    try:
        checked = subprocess.run(words, capture_output=True, text=True, check=False, cwd="/", env=env, **rights)  # type: ignore[call-overload]  # noqa: S603
    except OSError as error:
        who = "you" if account is None else account.pw_name
        raise CannotServe(
            f"{who} cannot run {words[0]} ({error.strerror}): install it where the user of the service may read it"
        ) from None
    if checked.returncode or UNNAMED in checked.stderr:  # a service has no terminal to prompt for the mnemonic
        reason = checked.stderr.strip().splitlines()[-1:] or [f"exit code {checked.returncode}"]
        raise CannotServe(f"the settings are invalid for a service: {reason[0].rpartition(' check-config: ')[2]}")
    return str(checked.stdout)


def _create_for(account: pwd.struct_passwd, folder: Path) -> None:
    """Create a missing directory with the rights of `account`, which may be able to edit the setting that names it."""
    words = ["/bin/mkdir", "-p", "-m", "700", str(folder)]
    subprocess.run(words, capture_output=True, check=False, user=account.pw_uid, group=account.pw_gid, extra_groups=[])  # noqa: S603


def _check_ours(path: Path) -> None:
    check_output(path, "a unit of rmb-peer", lambda unit: b"\nDescription=RMB " in unit.read_bytes())


class Manager:
    """A wrapper around `systemctl`, for the system's or the user's service manager."""

    def __init__(self, *, is_root: bool, folder: Path | None = None) -> None:
        """Select the service manager.

        Args:
            is_root: use the system's manager rather than the user's.
            folder: the unit directory; by default systemd's standard one.
        """
        self.is_root = is_root
        own = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "systemd" / "user"
        self.folder = folder or (Path("/etc/systemd/system") if is_root else own)

    def install(self, unit: Unit) -> None:
        """Write a unit, then enable and start its service. On failure, restore the previous unit.

        Raises:
            CannotServe: systemd is not running, or `systemctl` failed.
            OSError: the unit cannot be written, or the name belongs to another program.
        """
        self._systemctl("daemon-reload")
        path = self.folder / f"{unit.name}.service"
        _check_ours(path)
        if loaded := self._systemctl("show", "--property=FragmentPath", "--value", unit.name):
            _check_ours(Path(loaded))  # ours would override a unit of the distribution
        previous = path.read_text(encoding="utf-8") if path.exists() else ""
        self.folder.mkdir(parents=True, exist_ok=True)
        if unit.writable is not None:
            _create_for(_account(unit.user), unit.writable)
        try:
            self._write(path, unit.text())
            self._systemctl("enable", unit.name)
            self._systemctl("restart", unit.name)
        except CannotServe as error:
            self._undo(path, previous)
            raise CannotServe(f"{error}; the unit was not installed") from None
        flags = "" if self.is_root else "--user "
        status = self._systemctl("show", "--property=StatusText", "--value", unit.name)
        print(
            f"{path}: running. Inspect it with: systemctl {flags}status {unit.name}; journalctl {flags}-u {unit.name}"
        )
        if status:
            print(f"Status: {status}")
        if not self.is_root:
            print("It stops when you log out, unless you run: loginctl enable-linger")

    def _write(self, path: Path, text: str) -> None:
        with replacing(path, 0o644) as part:
            part.write_text(text, encoding="utf-8")
        self._systemctl("daemon-reload")

    def _undo(self, path: Path, previous: str) -> None:
        with suppress(CannotServe):  # the first error is reported
            if previous:
                self._write(path, previous)
                self._systemctl("try-restart", path.stem)
                return
            try:
                self._systemctl("disable", "--now", path.stem)
            finally:
                path.unlink()
            self._systemctl("daemon-reload")

    def remove(self, name: str) -> None:
        """Stop and disable a service and delete its unit. Its data is kept.

        Raises:
            CannotServe: the unit does not exist, or `systemctl` failed.
            OSError: the unit belongs to another program.
        """
        path = self.folder / f"{name}.service"
        if not path.exists():
            raise CannotServe(f"there is no {path}")
        _check_ours(path)
        self._systemctl("disable", "--now", name)
        path.unlink()
        self._systemctl("daemon-reload")

    def _systemctl(self, *words: str) -> str:
        program = shutil.which("systemctl")
        if program is None:
            raise CannotServe("there is no systemd on this machine: `rmb-peer service show` prints the unit")
        flags = () if self.is_root else ("--user",)
        done = subprocess.run([program, *flags, *words], capture_output=True, text=True, check=False)  # noqa: S603
        if done.returncode and not Path("/run/systemd/system").exists():  # see sd_booted(3)
            raise CannotServe("systemd does not run on this machine: `rmb-peer service show` prints the unit")
        if done.returncode:
            reason = done.stderr.strip().splitlines()[-1:] or [f"exit code {done.returncode}"]
            raise CannotServe(f"systemctl {' '.join(words)}: {reason[0]}")
        return done.stdout.strip()
