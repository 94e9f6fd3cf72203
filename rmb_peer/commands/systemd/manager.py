"""Installs and removes units with `systemctl`."""

import os
import pwd
import re
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from rmb_peer.commands.shared.unit_file import Unit
from rmb_peer.commands.systemd.hand_run import Process
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.output_files import check_output, make_directory, replacing, sync_directory
from rmb_peer.runtime.processes.installed_units import unit_directories
from rmb_peer.runtime.processes.service_manager import STOP_S

_LOG_LINES = 8


class CannotServe(Exception):
    """The service cannot be installed or removed; the message gives the reason."""


def account_of(user: str | None) -> pwd.struct_passwd:
    """Return the account of a system service: that of `user`, or else of the user who ran `sudo`.

    Raises:
        CannotServe: there is none.
    """
    name = user or os.environ.get("SUDO_USER", "")
    if not name:
        raise CannotServe("give the service's user with --user; useradd --system rmb creates a dedicated one")
    try:
        return pwd.getpwnam(name)
    except KeyError:
        raise CannotServe(f"there is no user {name!r}: useradd --system {name} creates one") from None


def rights_of(account: pwd.struct_passwd | None) -> dict[str, Any]:
    """Return the arguments with which `subprocess.run` starts a program as `account`."""
    if account is None or account.pw_uid == os.geteuid():
        return {}
    groups = os.getgrouplist(account.pw_name, account.pw_gid)
    return {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": groups}


def _prepare_files(unit: Unit) -> None:
    """Create what the unit needs, with the rights of its user, who may be able to redirect the paths."""

    def run(script: str, path: Path, text: str = "") -> None:  # a failure shows when the service starts
        words = ["/bin/sh", "-c", f"umask 077; {script}", "sh", str(path)]
        rights = rights_of(account_of(unit.user) if unit.user else None)
        subprocess.run(words, input=text.encode(), capture_output=True, check=False, **rights)  # noqa: S603

    if unit.writable is not None:
        run('/bin/mkdir -p "$1"', unit.writable)
    for path, text in unit.secrets.items():
        run('set -C; /bin/rm -f "$1" && /bin/cat > "$1"', path, text)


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
        self.folder = folder or unit_directories(is_root=is_root)[0]

    def install(self, unit: Unit, *, replaces: Process | None = None) -> None:
        """Write a unit, then enable and start its service. On failure, restore the previous unit.

        `replaces` is a program that was started by hand. It is stopped just before the service starts.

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
        previous_variables = self.variables(unit.name)
        make_directory(self.folder, 0o777)
        _prepare_files(unit)
        began_s = time.time()
        stopped = ""
        try:
            self._write_variables(unit.name, unit.variables)
            self._write(path, unit.text())
            self._systemctl("enable", unit.name)
            for link in self.folder.glob(f"*.wants/{path.name}"):
                sync_directory(link.parent)
                sync_directory(self.folder)
            if replaces is not None:
                stopped = f", and process {replaces.pid} was told to stop: start it again by hand"
                if not replaces.stop(STOP_S):
                    raise CannotServe(f"process {replaces.pid} is still running after {STOP_S} s")
                print(f"Stopped process {replaces.pid}, which was started by hand.")
            self._systemctl("restart", unit.name)
        except CannotServe as error:
            log = self._log(unit.name, began_s)
            self._write_variables(unit.name, previous_variables)
            self._undo(path, previous)
            sys.stderr.write(log)
            raise CannotServe(f"{error}; the unit was not installed{stopped}") from None
        flags = "" if self.is_root else "--user "
        status = self._systemctl("show", "--property=StatusText", "--value", unit.name)
        print(
            f"{path}: running. Inspect it with: systemctl {flags}status {unit.name}; journalctl {flags}-u {unit.name}"
        )
        if status:
            print(f"Status: {status}")
        if unit.data is not None:
            print(printable(f"Data directory: {unit.data}"))
        if not self.is_root:
            print("It stops when you log out, unless you run: loginctl enable-linger")

    def update(self, unit: Unit) -> None:
        """Rewrite an installed unit, for the next start of its service."""
        self._write(self.folder / f"{unit.name}.service", unit.text())

    def variables_file(self, name: str) -> Path:
        """Return the private file for the variables of a service."""
        return self.folder / f"{name}.rmb.env"

    def variables(self, name: str) -> str:
        """Return the content of `variables_file`; an empty string if there is none."""
        file = self.variables_file(name)
        return file.read_text(encoding="utf-8") if file.exists() else ""

    def overrides(self, name: str, variable: str) -> bool:
        """Return whether the operator has set a service's variable with `systemctl edit`."""
        setting = re.compile(rf"^\s*Environment\s*=.*\b{variable}=", re.MULTILINE)
        drop_ins = (self.folder / f"{name}.service.d").glob("*.conf")
        return any(setting.search(file.read_text(encoding="utf-8", errors="replace")) for file in drop_ins)

    def _write_variables(self, name: str, text: str) -> None:
        if not text:
            self.variables_file(name).unlink(missing_ok=True)
            return
        with replacing(self.variables_file(name)) as part:
            part.write_text(text, encoding="utf-8")

    def _log(self, name: str, since_s: float) -> str:
        """Return the last lines of a service's log, which say why it did not start."""
        words = ["journalctl", "-q", "-o", "cat", f"-n{_LOG_LINES}", f"--since=@{int(since_s)}"]
        words.append(f"--unit={name}" if self.is_root else f"--user-unit={name}")
        try:
            log = subprocess.run(words, capture_output=True, check=False).stdout  # noqa: S603
        except OSError:
            return ""
        return "".join(f"  {printable(line)}\n" for line in log.decode(errors="replace").splitlines())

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
        """Stop and disable a service and delete its unit and variables. Its data is kept.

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
        self._write_variables(name, "")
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
            lines = [line for line in done.stderr.strip().splitlines() if not line.startswith("See ")]
            reason = lines[-1:] or [f"exit code {done.returncode}"]
            raise CannotServe(f"systemctl {' '.join(words)}: {reason[0].rstrip('.')}")
        return done.stdout.strip()
