"""What `rmb-peer reload` and `rmb-relay reload` share: flags, output and exit codes."""

import argparse
import json
import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.display.printable import printable

EXIT_REJECTED = 1
EXIT_NOT_FOUND = 3
EXIT_UNCONFIRMED = 4

RESPONSE_S_MAX = 30.0

RELOAD_HELP = f"""\
Run it on the program's machine or in its container, as its user or as root.

--json: error, processes (pid, applied, restart, refused, unconfirmed).

exit codes:
  0  reloaded; the output names any change that needs a restart
  {EXIT_REJECTED}  the file or a setting was rejected, so its old values still apply
  2  wrong usage
  {EXIT_NOT_FOUND}  no such program runs here as this user
  {EXIT_UNCONFIRMED}  no result within {RESPONSE_S_MAX:.0f} s; the reload may still happen
"""


def add_reload_flags(parser: argparse.ArgumentParser) -> None:
    """Add `--pid` and `--json`."""
    parser.add_argument("--pid", type=int, metavar="PID", help="select the program by its main process instead")
    parser.add_argument("--json", action="store_true", help="print only JSON on standard output")


def reload_program(prog: str, program: str, paths: Sequence[Path], flags: argparse.Namespace) -> int:
    """Reload each `program` that `find_sockets` selects, print the results, and return the exit code."""
    from rmb_peer.runtime.configuration.reload_socket import find_sockets, request_reload  # slow to import
    from rmb_peer.runtime.configuration.reloads import RELOAD_REMEDY, ReloadResult

    wanted = " or ".join(str(path.absolute()) for path in paths) or f"the process id {flags.pid}"
    error = f"no {program} runs here with {wanted}. Start it, or select it with --config or --pid"
    results: list[tuple[int, ReloadResult]] = []
    try:
        sockets = find_sockets(program, paths, flags.pid)
    except OSError as failure:
        sockets = {}
        error = f"cannot look for the {program}, so send it SIGHUP: {failure}"
    for name, pid in sockets.items():
        try:
            results.append((pid, request_reload(name, RESPONSE_S_MAX)))
        except (ConnectionRefusedError, FileNotFoundError):
            continue  # it has ended
        except PermissionError:
            error = f"the {program} belongs to another user: run this command as that user, or with sudo"
        except (OSError, ValueError):
            results.append((pid, ReloadResult(unconfirmed=True)))

    def complain(text: str) -> None:
        sys.stderr.write(f"{prog}: {printable(text)}\n")

    if flags.json:
        processes = [{"pid": pid, **asdict(result)} for pid, result in results]
        sys.stdout.write(json.dumps({"error": None if results else error, "processes": processes}) + "\n")
    if not results:
        complain(error)
        return EXIT_NOT_FOUND
    for pid, result in results:
        label = f"the {program} (process {pid})"
        for setting, reason in result.refused.items():
            complain(f"{label} keeps its old {setting}: {without_wire_prefix(reason)}")
        if result.unconfirmed:
            complain(f"{label} has not confirmed the reload: read its log, and try again")
        if not flags.json and (result.applied or not (result.refused or result.unconfirmed)):
            sys.stdout.write(printable(f"reloaded {label}; applied: {', '.join(result.applied) or 'no change'}") + "\n")
        if not flags.json and result.restart:
            sys.stdout.write(printable(f"restart {label} to apply: {', '.join(result.restart)}") + "\n")
    if any(result.refused for _, result in results):
        complain(RELOAD_REMEDY)
        return EXIT_REJECTED
    return EXIT_UNCONFIRMED if any(result.unconfirmed for _, result in results) else 0
