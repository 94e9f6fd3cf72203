"""Checks a program's settings as the service's user, and builds its unit with what these settings need."""

import json
import os
import pwd
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from rmb_peer.commands.check_config import UNNAMED
from rmb_peer.commands.shared.unit_file import Unit, check_word
from rmb_peer.commands.systemd.directories import data_of, working_directory
from rmb_peer.commands.systemd.hand_run import Process
from rmb_peer.commands.systemd.manager import CannotServe, account_of, rights_of
from rmb_peer.commands.systemd.programs import (
    BRIDGE,
    GATEWAY,
    GATEWAY_CLIENTS,
    PX,
    RELAY,
    SERVE,
    TUNNELS,
    WATCH,
    WORKER,
    Kind,
    Program,
)
from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.px.settings import read_settings
from rmb_peer.runtime.configuration.settings import read_toml
from rmb_peer.runtime.files.ownership import is_trusted
from rmb_peer.runtime.processes.executable import obstacle
from rmb_peer.runtime.processes.installed_units import installed_units, read_unit, take_flag, unit_directories

_HOMES = ("/home/", "/root/", "/run/user/")
"""The home directories, which systemd's `ProtectHome` option hides from a service (systemd.exec(5))."""

_TEMPORARY = ("/tmp/", "/var/tmp/")  # noqa: S108
"""The directories that `PrivateTmp` replaces."""

_PROTECTED = ("/etc/", "/usr/", "/boot/", "/efi/")
"""The directories that `ProtectSystem=full` makes read-only."""

_SEARCH_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PASSWORD = re.compile(
    r"://[^/\s]*:[^/\s]*@|(?i:https?|wss?|nats|tls|valkeys?)://[^/\s]*@|rediss?\S*://\S*@|"
    r"[?&;]\w*password=|^--(password|secret|token)(=|$)"
)
"""An argument that gives away a password. In the listed schemes, a login without a colon is usually a token."""


def unit_for(
    kind: Kind,
    name: str,
    config: Path | None,
    user: str | None,
    *,
    is_root: bool,
    words: Sequence[str] = (),
    running: Process | None = None,
) -> Unit:
    """Validate a program's settings and return the systemd unit that runs it.

    `words` are its arguments besides the configuration file. `running` is the process that the service replaces.

    Raises:
        CannotServe: the settings are invalid, the user does not exist, or the service would not get its data.
    """
    account = account_of(user) if is_root else None
    if not is_root and user is not None:
        raise CannotServe("--user requires root: use sudo, or leave it out")
    program = Program(kind, config and config.expanduser().absolute(), tuple(words))
    search_path = _search_path(running, is_root=is_root)
    executable = _executable(program, search_path)
    units, states = unit_directories(is_root=is_root)
    try:
        for word in (executable, *take_flag(program.command(), "--join")[1]):
            if _PASSWORD.search(word):
                raise CannotServe("an argument holds a password, and every user can read a unit: put it into a file")
            check_word(word)
        data = data_of(program)
        previous = read_unit(units / f"{name}.service", states)
        running_in = running.directory if running else None
        user_id = account.pw_uid if account else os.geteuid()
        place = working_directory(program, data, states / name, previous, running_in, user_id)
        is_own = place == states / name or (previous and previous.is_own_directory and place == previous.directory)
        is_found = data is not None and not data.is_absolute()
        data = data and place / data
        if account is not None and not is_own:
            _check_owner(data, account, is_found=is_found)
        settled = _validate(program, executable, account, Path("/") if is_own else place)
        program, secrets = _without_invitation(program, data)
        gateways = [unit for unit in installed_units(GATEWAY.purpose) if config and unit.uses(config)]
        paths = [*([] if is_own else [place]), *(unit.directory for unit in gateways), *filter(None, [data])]
        paths_text = _paths(program, account.pw_dir if account else "", paths)
        runs_programs = kind in (TUNNELS, WORKER) or (kind is SERVE and "--" in words)  # tunnels: after a reload
        is_guest = program.uses_folder and _is_of_another(program.config, account)  # so it needs a login
        unit = Unit(
            name,
            kind.purpose,
            (executable, *(replace(program, config=None) if is_guest else program).command()[1:]),
            account and account.pw_name,
            kind.low_ports,
            sees_homes=any(hidden in f"{text}/" for hidden in _HOMES for text in (settled, *paths_text)),
            sees_writers=kind is WATCH,
            sees_tmp=any(f"{text}/".startswith(_TEMPORARY) for text in paths_text),
            writable=_protected(place if kind in (SERVE, WATCH, WORKER) else data) if account else None,
            directory=None if is_own else place,
            gateway=next((unit.name for unit in gateways), GATEWAY.name) if kind in GATEWAY_CLIENTS else None,
            search_path=search_path if runs_programs or program.uses_folder else None,
            reloads=kind is TUNNELS or kind not in GATEWAY_CLIENTS,
            has_reload_command=kind in (GATEWAY, RELAY),
            check=_tables_check(program, executable) if kind is TUNNELS else (),
            may_finish=kind is PX,  # a member that was removed from its cluster
            data=data,
            mounts=_mounts(paths_text, [place, *([program.config.parent] if program.config else [])], data),
            secrets=secrets,
            is_foreign=kind is WORKER,
            site=program.config if kind is WORKER or is_guest else None,
        )
        unit.text()
    except ValueError as error:
        raise CannotServe(str(error)) from None
    return unit


def network_key_of(unit: Unit, config: Path | None) -> str | None:
    """Ask the running relay of `unit` for its network's key. Return "" if it is in none, and None if it cannot say."""
    if config is None and unit.data is None:
        return None
    place = ["--config", str(config)] if config else ["--data", str(unit.data)]
    account = account_of(unit.user) if unit.user else None
    directory = unit.directory or unit_directories(is_root=account is not None)[1] / unit.name
    try:
        status = json.loads(_check([unit.words[0], "status", "--json", "--interval-s=0", *place], account, directory))
    except (CannotServe, ValueError):
        return None
    return str(status["network"]["key"]) if "network" in status else ""


def _is_of_another(config: Path | None, account: pwd.struct_passwd | None) -> bool:
    return config is not None and account is not None and account.pw_uid not in (0, config.stat().st_uid)


def _executable(program: Program, search_path: str) -> str:
    name = program.command()[0]
    if program.kind is not WORKER:
        return str(Path(sys.executable).with_name(name))
    found = shutil.which(name, path=search_path)
    if found is None:
        reason = obstacle(name, search_path) or "it was not found; give its full path"
        raise CannotServe(f"cannot start {name}: {reason}")
    return os.path.abspath(found)  # noqa: PTH100 - a virtual environment's Python is a link, and must stay one


def _check_owner(data: Path | None, account: pwd.struct_passwd, *, is_found: bool) -> None:
    """Reject data that the service cannot write, or that belongs to another user and was found rather than named."""
    if data is None or not os.path.lexists(data):
        return
    owner = data.lstat().st_uid
    lock = data / "lock"
    is_foreign = is_found and owner != account.pw_uid and not is_trusted(owner)
    if not is_foreign and account.pw_uid != 0 and os.path.lexists(lock):
        owner = lock.lstat().st_uid
        is_foreign = owner != account.pw_uid and not lock.stat().st_mode & 0o020
    if is_foreign:
        name = str(owner)
        with suppress(KeyError):
            name = pwd.getpwuid(owner).pw_name
        raise CannotServe(
            f"the data in {data} belongs to {name}: add --user {name}, or stop its program and run "
            f"chown -R {account.pw_name}: {data}"
        )


def _validate(program: Program, executable: str, account: pwd.struct_passwd | None, directory: Path) -> str:
    """Return the effective settings as text, if the program has a `check-config` that may run beside it."""
    if program.kind in (GATEWAY, BRIDGE, RELAY):
        arguments = program.command()[len(program.kind.words) :]
        return _check([executable, "check-config", *arguments], account, directory)
    if program.kind is TUNNELS:
        _check(_tables_check(program, executable), account, directory)
    return ""


def _tables_check(program: Program, executable: str) -> tuple[str, ...]:
    """Return the command that validates the tunnels. Unlike `check-config`, it works without the mnemonic."""
    return (executable, *program.command()[1:], "--check")


def _check(words: Sequence[str], account: pwd.struct_passwd | None, directory: Path = Path("/")) -> str:
    """Run a command as the service's user and in `directory`, so that it fails where the service would."""
    env = {name: value for name, value in os.environ.items() if not name.startswith(("RMB_", "AWS_"))}
    if account is not None:
        env |= {"HOME": account.pw_dir, "USER": account.pw_name, "LOGNAME": account.pw_name}
    try:
        checked = subprocess.run(  # noqa: S603
            words, capture_output=True, text=True, check=False, cwd=directory, env=env, **rights_of(account)
        )
    except OSError as error:
        who = "you" if account is None else account.pw_name
        raise CannotServe(
            f"{who} cannot run {words[0]} ({error.strerror}): install it where the user of the service may read it"
        ) from None
    if checked.returncode or UNNAMED in checked.stderr:  # a service has no terminal to prompt for the mnemonic
        reason = checked.stderr.strip().splitlines()[-1:] or [f"exit code {checked.returncode}"]
        raise CannotServe(f"the settings are invalid for a service: {reason[0].rpartition(' check-config: ')[2]}")
    return str(checked.stdout)


def _without_invitation(program: Program, data: Path | None) -> tuple[Program, dict[Path, str]]:
    """Move the invitation in a relay's `--join` into a private file. Return the program, and that file's content."""
    invitation, rest = take_flag(program.words, "--join")
    if program.kind is not RELAY or not invitation:
        return program, {}
    if data is None or not os.path.lexists(data):
        raise CannotServe("every user can read a unit: give the invitation with --join-file")
    file = data / "invitation"
    return replace(program, words=(*rest, "--join-file", str(file))), {file: invitation}


def _search_path(running: Process | None, *, is_root: bool) -> str:
    """Return the user's PATH. `sudo` has replaced it, so then it is known only from a running process."""
    variables = running.variables if running else {} if is_root else os.environ
    return variables.get("PATH") or f"{Path(sys.executable).parent}:{_SEARCH_PATH}"


def _protected(directory: Path | None) -> Path | None:
    """Return the directory, if the unit's sandbox would make it read-only."""
    return directory.resolve() if directory and f"{directory.resolve()}/".startswith(_PROTECTED) else None


def _paths(program: Program, home: str, directories: Sequence[Path]) -> list[str]:
    """Return the paths that the service may need, also behind symbolic links, among other texts of its settings."""
    values: dict[str, object] = {}
    if program.config and program.kind is PX:
        member = read_settings(program.config)
        files = (member.certificate, member.key, member.roots, member.socket, member.output, *member.inputs)
        values = {"files": [str(file) for file in (*files, *(peer.roots for peer in member.peers))]}
    elif program.config:
        values = read_toml(program.config)
    paths = [sys.executable, sys.base_prefix, __file__, str(program.config), *map(str, directories)]
    paths += [url_in(directory) for directory in directories[-1:]]  # the socket of a long path is in /tmp
    texts = [*_strings(values), *(word.rpartition("=")[2] for word in program.words)]
    paths += [home + text[1:] if text.startswith("~/") else text for text in texts]
    if program.kind is BRIDGE and {"s3", "buckets"} & set(_strings(values.get("bridge"))):
        paths.append(f"{home}/.aws")
    paths = [path.removeprefix("unix://") for path in paths]
    return paths + [os.path.realpath(path) for path in paths if path.startswith("/") and "\0" not in path]


def _mounts(texts: Sequence[str], bases: Sequence[Path], data: Path | None) -> list[str]:
    """Return `data`, and those of `texts` that name a file or directory, perhaps relative to one of `bases`."""
    named = {base / text for text in texts if text and text != __file__ for base in bases}
    found = [path for path in named if os.path.isfile(path) or os.path.isdir(path)]  # noqa: PTH112, PTH113
    paths = {form(path) for path in (*found, *filter(None, [data])) for form in (os.path.normpath, os.path.realpath)}
    return sorted(filter(str.isprintable, paths))


def _strings(value: object) -> Iterator[str]:
    """Yield all keys and string values of a TOML document."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for item in [*value, *value.values()] if isinstance(value, dict) else value:
            yield from _strings(item)
