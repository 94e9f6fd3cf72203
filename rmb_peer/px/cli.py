"""The `px` command line: runs a cluster member, or dispatches to a subcommand."""

import argparse
import os
import sys
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

from rmb_peer.px.commands.certs import add_actions
from rmb_peer.px.errors import PxError
from rmb_peer.px.settings import COMPRESSIONS, read_settings
from rmb_peer.runtime.configuration.arguments import DiscreetParser, hinting_at_order
from rmb_peer.runtime.configuration.quantities import read_integer, read_whole_duration
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.directory_owner import as_owner, running_as_owner
from rmb_peer.runtime.files.output_files import ownership_advice
from rmb_peer.runtime.logs import setup_logging
from rmb_peer.runtime.processes.command import exit_quickly, run_command, start_quickly
from rmb_peer.runtime.processes.core_dumps import write_no_core_dumps
from rmb_peer.runtime.processes.init_process import leave_process_1

OK = 0
FAILED = 1
USAGE = 2
_COMMANDS = (
    "certs",
    "send",
    "tail",
    "status",
    "members",
    "backup",
    "restore",
    "recover",
    "check",
    "check-config",
    "dev",
)
OPEN_SHOWN_MAX = 20

_HELP = """\
px is a replicated log based on Multi-Paxos. Each member reads lines from its standard input, and all members print the
same lines in the same order, even if some of them crash.

  px CONFIG.json                 run a member: submit input lines, print committed lines; also --from N, --until-eof
  px certs new FOLDER NAME=HOST:PORT …
                                 create certificates and a configuration file for each member
  px certs add FOLDER NAME=HOST:PORT
                                 create a certificate and a configuration file for a new member
  px certs renew FOLDER          renew the members' certificates for a year; other actions: root, node, show
  px send CONFIG.json [LINE …]   submit lines, or standard input, and print their message numbers; also --timeout
  px tail CONFIG.json [--from N] print past and future committed messages
  px status CONFIG.json          show the leader, and lagging or unreachable members
  px members CONFIG.json add NAME | remove NAME | replace OLD NEW | set NAME … | found --without NAME
                                 change the voting members, or bootstrap the cluster without a member
  px backup CONFIG.json FILE     write state and history to one file, while the member runs
  px restore CONFIG.json FILE    create a new cluster from a backup
  px recover DATA [--yes]        create a new cluster from a survivor's data directory, after losing the majority
  px check DATA | FILE           verify the integrity of a stopped member's data directory, or of a backup
  px check-config CONFIG.json    check settings, certificates, address and files; changes nothing
  px dev                         run a failover demo with three members on this machine

If a configuration file has the name of a subcommand, write it as a path, such as ./certs

examples:
  px certs new cluster alpha=10.0.0.1:7401 beta=10.0.0.2:7401 gamma=10.0.0.3:7401
  px check-config cluster/alpha.json
  px send cluster/alpha.json hello          once each machine runs its member: px cluster/NAME.json
  px status cluster/alpha.json
  px backup cluster/alpha.json px.backup

exit codes:
  0  success, or graceful shutdown
  1  failure; for `status`: unhealthy; for `check-config`: warnings
  2  invalid arguments or settings
"""


def main(argv: list[str] | None = None) -> int:
    """Run one command. Returns the exit code."""
    if argv is None:
        leave_process_1()
        start_quickly()
        exit_quickly()
        write_no_core_dumps()
    arguments = sys.argv[1:] if argv is None else argv
    if not arguments or arguments[0] in ("-h", "--help"):
        print(_HELP, end="", file=sys.stdout if arguments else sys.stderr)
        return OK if arguments else USAGE
    return run_command(lambda: _guarded(arguments))


def _guarded(arguments: list[str]) -> int:
    """Run a command, and turn expected errors into a one-line message and an exit code."""
    try:
        if arguments[0] not in _COMMANDS:
            return _run(arguments)
        parsed = build_parser().parse_args(arguments)
        return int(parsed.run(parsed))
    except PxError as error:
        return _complain(str(error), FAILED)
    except ValueError as error:
        return _complain(str(error), USAGE)
    except BrokenPipeError:
        raise
    except OSError as error:
        return _complain(f"{error.filename}: {error.strerror}" if error.filename else str(error), FAILED)


def _complain(text: str, code: int) -> int:
    print(f"px: {printable(text)}", file=sys.stderr)
    return code


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser for the px subcommands."""
    parser = DiscreetParser(prog="px", usage="px CONFIG.json | px COMMAND …", epilog=_HELP, allow_abbrev=False)
    commands = parser.add_subparsers(metavar="COMMAND", required=True)

    def add(name: str, run: Callable[[argparse.Namespace], int], text: str, *, config: bool = True) -> Any:
        command = commands.add_parser(name, prog=f"px {name}", description=text, allow_abbrev=False)
        command.set_defaults(run=run)
        if config:
            command.add_argument("config", type=Path, metavar="CONFIG.json", help="configuration file of the member")
        return command

    add_actions(commands.add_parser("certs", prog="px certs", description="Create and renew certificates."))

    send = add("send", _send, "Submit lines, wait until they are committed, and print their message numbers.")
    send.add_argument(
        "lines", nargs="*", metavar="LINE", help="one message each (default: the lines of standard input)"
    )
    send.add_argument(
        "--timeout",
        type=flag_type(read_whole_duration, 1, 86_400),
        metavar="SECONDS",
        help="fail after waiting this long for a commit; the line may still be committed later (default: no limit)",
    )

    tail = add("tail", _tail, "Print past and future committed messages, one JSON object per line.")
    tail.add_argument(
        "--from", type=_number, default=1, dest="first", metavar="N", help="first message number (default: 1)"
    )

    status = add("status", _status, "Show the leader, lagging members and problems. Exit code 1: unhealthy.")
    status.add_argument("--json", action="store_true", help="print the status as JSON")

    members = add("members", _members, "Add voters, or remove members. A new voter catches up first.")
    members.add_argument("action", choices=["add", "remove", "replace", "set", "found"])
    members.add_argument(
        "names", nargs="*", metavar="NAME", help="member names; for `replace`, old and new; for `set`, all voters"
    )
    members.add_argument(
        "--without", nargs="+", default=[], metavar="NAME", help="for `found`: members to bootstrap the cluster without"
    )

    backup = add("backup", _backup, "Write a member's state and history to one file, and verify it.")
    backup.add_argument("file", type=Path, metavar="FILE", help="the backup file; an older backup is replaced")

    restore = add("restore", _restore, "Create a new cluster from a backup. Run on one member; the others start empty.")
    restore.add_argument("file", type=Path, metavar="FILE", help="a file written by `px backup` on any member")

    recover = add(
        "recover",
        _recover,
        "Create a new cluster from a surviving member's data; the others start empty. "
        "Use it only if most members have lost their data. "
        "Stop all members, and choose the survivor with the most messages.",
        config=False,
    )
    recover.add_argument(
        "folder", type=Path, metavar="DATA", help="the stopped survivor's data directory, e.g. alpha.data"
    )
    recover.add_argument("--yes", action="store_true", help="perform the recovery (default: dry run)")

    check = add("check", _check, "Verify the integrity of a stopped member's journal, or of a backup.", config=False)
    check.add_argument("path", type=Path, metavar="DATA", help="a data directory, e.g. alpha.data, or a backup file")

    add("check-config", _check_config, "Check a configuration on this machine. Exit code 1: warnings, 2: errors.")

    add("dev", _dev, "Start three local members, kill the leader, and compare their output.", config=False)
    return parser


def member_parser() -> DiscreetParser:
    """Build the argument parser of `px CONFIG.json`."""
    parser = DiscreetParser(prog="px", description="Run a member of a cluster.", allow_abbrev=False)
    parser.add_argument("config", type=Path, metavar="CONFIG.json", help="configuration file of the member")
    parser.add_argument("-d", "--debug", action="count", default=0, help="increase log verbosity")
    parser.add_argument(
        "--from", type=_number, default=0, dest="first", metavar="N", help="start the output at message number N"
    )
    parser.add_argument("--until-eof", action="store_true", help="exit when all input lines are committed and printed")
    parser.add_argument(
        "--compression", choices=COMPRESSIONS, help="compress messages on slow links (default: log.compression)"
    )
    return parser


def _run(arguments: list[str]) -> int:
    from rmb_peer.px.node import FolderDeleted, Node
    from rmb_peer.runtime.processes.server import run_until_signalled

    with hinting_at_order("px", arguments, _COMMANDS):
        parsed = member_parser().parse_args(arguments)
    settings = replace(read_settings(parsed.config), first=parsed.first, until_eof=parsed.until_eof)
    settings = replace(settings, compression=parsed.compression or settings.compression)
    if parsed.until_eof and settings.inputs != ("-",):
        raise ValueError('--until-eof needs standard input as the only input: set log.in to ["-"]')
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        if stream is None:  # closed by the parent: keep other files from reusing its descriptor
            os.open(os.devnull, os.O_RDWR)
    setup_logging(parsed.debug)
    try:
        with running_as_owner(settings.data, ("lock",)):
            run_until_signalled(lambda: Node(settings), "px", Node.reload, ready=lambda node: node.listening)
    except FolderDeleted as deleted:
        _complain(f"{settings.data} was deleted; restarting to fetch the log from the other members", OK)
        again = [sys.executable, "-P", "-m", "rmb_peer.px", *arguments, "--from", str(deleted.printed + 1)]
        os.execv(sys.executable, again)  # noqa: S606  # re-executes px, keeping the process id and pipes
    return OK


_number = flag_type(read_integer, 1, 2**63 - 1)


def _send(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.control import send, typed_lines

    settings = read_settings(parsed.config)
    given = [os.fsencode(line) for line in parsed.lines]
    if len(given) > 1 and sys.stderr is not None and sys.stderr.isatty():
        _complain(f"sending {len(given)} messages, one per argument; put quotes around a message of several words", OK)
    return send(settings, [given] if given else typed_lines(settings.message_bytes_max), parsed.timeout)


def _tail(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.control import tail

    return tail(read_settings(parsed.config), parsed.first)


def _status(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.control import status

    return status(read_settings(parsed.config), as_json=parsed.json)


def _members(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.control import found, members

    action = parsed.action
    words = parsed.names
    if action == "found" or parsed.without:
        if action != "found" or words or not parsed.without:
            raise ValueError("usage: px members CONFIG.json found --without NAME")
        return found(read_settings(parsed.config), _names(parsed.without))
    if action == "replace" and len(words) != 2:
        raise ValueError("replace takes two names: the old one and the new one; `set` names all voters")
    if not _names(words):
        raise ValueError(f"usage: px members CONFIG.json {action} NAME")
    if action == "set":
        return members(read_settings(parsed.config), None, _names(words))
    removed, added = {"add": ([], words), "remove": (words, []), "replace": (words[:1], words[1:])}[action]
    return members(read_settings(parsed.config), _names(removed), _names(added))


def _names(words: list[str]) -> list[str]:
    return " ".join(words).replace(",", " ").split()


def _backup(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.backup import back_up
    from rmb_peer.px.commands.control import confirmed_number

    settings = read_settings(parsed.config)
    number = confirmed_number(settings)
    print(f"{parsed.file}: {back_up(settings.data, parsed.file, number)}")
    if number is None:
        _complain(f"{settings.name} is not running or has no majority: other members may have later messages", OK)
    return OK


def _restore(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.backup import restore

    settings = read_settings(parsed.config)
    for warning in settings.warnings:
        _complain(f"warning: {warning}", OK)
    _print_new_cluster(settings.name, *restore(settings, parsed.file))
    if advice := ownership_advice(settings.data):
        print(advice)
    return OK


def _print_new_cluster(name: str, cluster: str, last: int) -> int:
    print(
        f"{name} created the cluster {cluster} with {last} messages. Start it, and the others with empty directories."
    )
    print("Move their old directories aside; do not delete them, as they may hold later messages.")
    print("If one has an uncommitted.json, copy that into the member's empty directory: it holds unsent input lines.")
    print("Each becomes a voter when it has caught up; until then, new messages are on one disk only.")
    return OK


def _recover(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.api.formats import as_json
    from rmb_peer.px.recovery import Recovery
    from rmb_peer.px.storage.writer import Journal

    with as_owner(parsed.folder), closing(Journal(parsed.folder)) as journal:
        recovery = Recovery(journal)
        name = journal.identity.member
        print(f"{name} has {recovery.agreed} committed messages.")
        if recovery.open:
            print(f"{recovery.last - recovery.agreed} more were accepted and may have been committed. They are kept:")
            for line in as_json(recovery.open).splitlines()[:OPEN_SHOWN_MAX]:
                print(f"  {line.decode()[:200]}")
        print(f"Messages committed without {name} are lost: numbers from {recovery.agreed + 1} on are reassigned.")
        if parsed.yes:
            return _print_new_cluster(name, recovery.carry_out(name, recovery.others), recovery.last)
    others = ", ".join(recovery.others) or "others"
    print(f"With --yes, {name} creates a new cluster, which {others} can join only with empty data directories.")
    print("Run that on one survivor only, the one with the most messages. Nothing was changed.")
    return OK


def _check(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.backup import check_backup, check_folder

    print(f"{parsed.path} is intact: {(check_folder if parsed.path.is_dir() else check_backup)(parsed.path)}")
    return OK


def _check_config(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.preflight import check_config

    settings = read_settings(parsed.config)
    errors, warnings = check_config(settings)
    for text in (*errors, *(f"warning: {warning}" for warning in (*warnings, *settings.retired))):
        _complain(text, OK)
    if errors or warnings:
        return USAGE if errors else FAILED
    print(f"{parsed.config} is valid: member {settings.name}, data directory {settings.data.absolute()}")
    return OK


def _dev(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.dev import show

    return show()
