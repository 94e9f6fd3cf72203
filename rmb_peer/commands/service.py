"""`rmb-peer service`: runs a program of this package, or a worker, as a systemd service. `systemd/` has the parts."""

import argparse
import os
import re
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

from rmb_peer.commands import forward, proxy, serve, tunnels, watch
from rmb_peer.commands.shared.command_line import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_USAGE,
    add_action,
    add_config_flag,
    complain,
)
from rmb_peer.commands.shared.site import require_config
from rmb_peer.commands.systemd.manager import CannotServe, Manager, account_of
from rmb_peer.commands.systemd.programs import (
    BRIDGE,
    FORWARD,
    GATEWAY,
    GATEWAY_CLIENTS,
    KINDS,
    PROXY,
    PX,
    RELAY,
    SERVE,
    TUNNELS,
    WATCH,
    WORKER,
    Program,
    find_running,
)
from rmb_peer.commands.systemd.units import network_key_of, unit_for
from rmb_peer.commands.systemd.worker_redis import revoke_login, with_site_redis
from rmb_peer.runtime.configuration.arguments import DiscreetParser
from rmb_peer.runtime.configuration.setting_values import file_path
from rmb_peer.runtime.configuration.site_files import config_above, named_config, nearby_config
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.processes.installed_units import (
    InstalledUnit,
    installed_units,
    is_same_file,
    read_unit,
    unit_directories,
)

PROG = "rmb-peer service"

_LAUNCHERS = ("npm", "npx", "pnpm", "yarn")

_EPILOG = """\
examples:
  sudo rmb-peer service install                         the gateway of the site in this directory
  sudo rmb-peer service install relay                   the relay that runs in this directory, with its flags
  sudo rmb-peer service install relay --network acme --domain 203.0.113.7:8443 --data /var/lib/rmb-relay
  sudo rmb-peer service install relay --config /etc/rmb/relay.toml --user rmb
  sudo rmb-peer service install tunnels                 the services, forwards and proxies in its settings
  sudo rmb-peer service install serve greet -- sh greet.sh
  sudo rmb-peer service install worker --name orders -- .venv/bin/python worker.py
  sudo rmb-peer service install proxy --listen 7000
  sudo rmb-peer service install forward 15432 lisbon pg
  sudo rmb-peer service install watch scans/ lisbon scan.new --delete
  sudo rmb-peer service install px cluster/alpha.json
  rmb-peer service install --config ~/gateway.toml      without root: a user service
  rmb-peer service show relay --config /etc/rmb/relay.toml
  sudo rmb-peer service remove relay
  sudo rmb-peer service remove serve greet
  sudo rmb-peer service remove worker --name orders
  sudo rmb-peer service remove forward lisbon pg
  sudo rmb-peer service remove watch scans/

All but gateway and bridge are followed by the program's own arguments. If the same command is running by hand,
install stops it and starts the service in its place. Existing data stays where it is. New data goes to /var/lib/NAME
unless the settings say otherwise. remove deletes no data.

A worker is any program of yours. It runs in this directory, and gets the site's Redis in RMB_REDIS: as another user
than the gateway, with a login of its own. A stop sends SIGTERM only to its main process. install does not stop a worker
that is running by hand.

exit codes:
  0  done
  1  failure; the last line gives the reason
  2  wrong usage
"""


class _Parser(DiscreetParser):
    """Collects the arguments that it does not know in `words`: they are those of the service's program."""

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        given = list(sys.argv[1:] if args is None else args)
        split = given.index("--") if "--" in given else len(given)  # by hand: argparse versions differ on "--"
        found, rest = super().parse_known_args(given[:split], namespace)
        rest += given[split:]
        found.words, rest = ([], rest) if KINDS[found.kind] in (GATEWAY, BRIDGE) else (rest, [])
        return found, rest


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer service` and its actions."""
    parser = _Parser(
        prog=PROG,
        description="Run a program as a systemd service that starts at boot and restarts on failure.",
        epilog=_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    actions: Any = parser.add_subparsers(dest="action", required=True, metavar="ACTION", parser_class=DiscreetParser)
    for name, text in (
        ("install", "write the unit and start the service"),
        ("show", "print the unit only"),
        ("remove", "stop the service and remove its unit"),
    ):
        action = add_action(actions, name, text, _EPILOG)
        action.add_argument(
            "kind", nargs="?", choices=KINDS, default="gateway", help="the program to run (default gateway)"
        )
        action.add_argument(
            "--name",
            help="service name, to run several (default rmb-peer, rmb-bridge, rmb-relay, rmb-serve-COMMAND, rmb-proxy, "
            "rmb-forward-SITE-COMMAND, rmb-watch-DIR, rmb-tunnels, rmb-px; a worker needs one)",
        )
        if name != "remove":
            add_config_flag(action, _select_config)
            action.add_argument(
                "--user", help="user that runs the service, when root installs it (default: the user of sudo)"
            )
    return parser


def _select_config(arguments: argparse.Namespace) -> None:
    kind = KINDS[arguments.kind]
    if kind in (GATEWAY, BRIDGE, TUNNELS):
        require_config(arguments)
    elif kind in GATEWAY_CLIENTS:
        arguments.config = named_config(arguments.config) or nearby_config()
        if kind is WORKER:
            arguments.config = arguments.config or config_above()
    elif arguments.config is not None:
        arguments.config = file_path(arguments.config)


def main(argv: list[str]) -> int:
    """Run `rmb-peer service` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    manager = Manager(is_root=os.geteuid() == 0)
    try:
        if arguments.action == "remove":
            is_forward = KINDS[arguments.kind] is FORWARD
            subject = "/".join(arguments.words).split("/")[-2:] if is_forward else arguments.words[:1]
            variables = manager.variables(name := _name(arguments, subject))
            manager.remove(name)
            revoke_login(variables, name)
        else:
            _install(arguments, manager)
    except ValueError as error:
        complain(PROG, printable(str(error)))
        return EXIT_USAGE
    except (CannotServe, OSError) as error:
        complain(PROG, printable(str(error)))
        return EXIT_FAILED
    return EXIT_OK


def _install(arguments: argparse.Namespace, manager: Manager) -> None:
    """Install the service, or only print its unit."""
    program, subject = _program(arguments)
    name = _name(arguments, subject)
    program, running = find_running(program, account_of(arguments.user).pw_uid if manager.is_root else os.geteuid())
    kind = program.kind
    config = program.config
    if kind is RELAY and running is None and not (config or program.words):
        raise ValueError("no relay runs in this directory: give its flags, or its configuration file with --config")
    if kind is RELAY and config and program.words:
        raise ValueError(f"a relay's service takes either flags or --config: move the flags into {config}")
    previous = read_unit(manager.folder / f"{name}.service", unit_directories(is_root=manager.is_root)[1])
    other = _other_use(previous, program, subject, is_running=running is not None) if previous else ""
    if other and not arguments.name and (running or program.words or kind in (PROXY, TUNNELS, PX)):
        raise CannotServe(
            f"the service {name} runs with {other}: add a second one with another --name, or replace it with "
            f"--name {name}"
        )
    unit = unit_for(kind, name, config, arguments.user, is_root=manager.is_root, words=program.words, running=running)
    with with_site_redis(unit, manager, creates=arguments.action == "install") as unit:
        if arguments.action == "show":
            print(unit.text(), end="")
            return
        manager.install(unit, replaces=running)
    if unit.variables_file:
        print(printable(f"Its RMB_REDIS is in the private file {unit.variables_file}"))
    if key := network_key_of(unit, config) if kind is RELAY else "":
        manager.update(replace(unit, network_key=key))
        print("From now on, it starts only with the data of its present network.")
    elif key is None:
        print("If this relay is in a network, give it --network-key, so that it does not start without its data.")
    if other:
        print(printable(f"It replaces the service that ran with {other}. To run both, use --name."))
    if config and unit.gateway and not any(one.uses(config) for one in installed_units(GATEWAY.purpose)):
        print("This site's gateway is not a service yet: run rmb-peer service install")


def _other_use(previous: InstalledUnit, program: Program, subject: list[str], *, is_running: bool) -> str:
    """Return the file or the arguments of an installed unit, if it is not an earlier form of `program`."""
    if program.kind is WORKER:  # a --config among its arguments is not the site's
        return "" if previous.words[1:] == program.words[1:] else "other arguments"
    file = Path(previous.words[2]) if previous.purpose == PX.purpose else previous.config
    if file is not None and os.path.lexists(file) and not is_same_file(file, program.config):
        return str(file)
    if program.kind is WATCH:  # its name has the whole path, except for signs that a name cannot have
        return "" if subject[0] in {str(file_path(word)) for word in previous.words if word} else "another folder"
    is_other_relay = is_running and file is None and previous.words[1:] != program.command()[1:]
    return "other arguments" if is_other_relay or not set(subject) <= set(previous.words) else ""


def _program(arguments: argparse.Namespace) -> tuple[Program, list[str]]:
    """Return the program that the arguments describe, and the words that tell it from others of its kind.

    Raises:
        ValueError, SystemExit: the arguments are wrong.
    """
    kind = KINDS[arguments.kind]
    config = arguments.config
    words = list(arguments.words)
    subject: list[str] = []
    own = ["--config", str(config), *words] if config else words
    if kind is SERVE:
        subject = [serve.parse_arguments(own)[0].command]
    elif kind is PROXY:
        proxy.build_parser().parse_args(own)
    elif kind is TUNNELS:
        if tunnels.build_parser().parse_args(own).check:
            raise ValueError("a service must keep running: leave out --check")
    elif kind is FORWARD:
        flags = forward.parse_arguments(own)
        if flags.stdio:
            raise ValueError("a service has no standard input: give a port instead of --stdio")
        subject = [str(flags.site), flags.command]
    elif kind is WATCH:
        flags = watch.parse_arguments(own)
        if flags.once:
            raise ValueError("a service must keep running: leave out --once")
        subject = [str(flags.directory)]
    elif kind is WORKER:
        if len(words) < 2 or words[0] != "--":
            raise ValueError("give the program after --, as in: worker --name orders -- node worker.mjs")
        del words[0]
        if (launcher := Path(words[0]).name) in _LAUNCHERS or [launcher, *words[1:2]] == ["go", "run"]:
            complain(
                PROG,
                f"warning: {launcher} may not pass SIGTERM on, so a stop can kill running handlers. "
                "After --, name the program itself, such as `node worker.mjs` or the file that `go build` makes",
            )
    elif kind is PX:
        if len(words) != (0 if config else 1):
            raise ValueError("give only the member's configuration file, as in: px cluster/alpha.json")
        config = config or file_path(words.pop())
    return Program(kind, config and config.absolute(), tuple(words)), subject


def _name(arguments: argparse.Namespace, subject: list[str]) -> str:
    """Return the service's name.

    Raises:
        ValueError: it is invalid, or a site or command is missing.
    """
    kind = KINDS[arguments.kind]
    if arguments.name:
        if not re.fullmatch(r"[\w-]*[^\W_][\w-]*", arguments.name, re.ASCII):
            raise ValueError(f"--name {arguments.name!r}: expected letters, digits, - and _")
        return str(arguments.name)
    if kind is WORKER:
        raise ValueError("give the worker's --name")
    if kind is WATCH and subject:
        subject = [str(file_path(subject[0]).absolute()).strip("/").replace("/", "-")]
    elif kind is WATCH:
        raise ValueError("give the folder, or the service's --name")
    elif kind not in (SERVE, FORWARD):
        return kind.name
    if kind is FORWARD and len(subject) < 2:
        raise ValueError("give the site and the command, or the service's --name")
    if not any(subject):
        raise ValueError("give the served command, or the service's --name")
    name = "-".join([kind.name, *subject])
    return re.sub(r"[^\w-]", "_", name, flags=re.ASCII)  # after a dot, systemctl expects a type
