"""The programs that can be services, and how to recognise one that runs by hand with the same settings."""

import os
from dataclasses import dataclass, replace
from pathlib import Path

from rmb_peer.commands.systemd.hand_run import Process, hand_run
from rmb_peer.commands.systemd.manager import CannotServe
from rmb_peer.runtime.configuration.site_files import CONFIG_NAME, CONFIG_VARIABLE, DIRECTORY_DEFAULT, config_file
from rmb_peer.runtime.processes import installed_units
from rmb_peer.runtime.processes.installed_units import is_same_file, take_flag


@dataclass(frozen=True, slots=True)
class Kind:
    """One of the programs: the default name and the description of its unit, and the words that start it."""

    name: str
    purpose: str
    words: tuple[str, ...]
    low_ports: bool = False


GATEWAY = Kind("rmb-peer", installed_units.GATEWAY, ("rmb-peer",))
BRIDGE = Kind("rmb-bridge", installed_units.BRIDGE, ("rmb-peer", "bridge"))
RELAY = Kind("rmb-relay", installed_units.RELAY, ("rmb-relay",), low_ports=True)
SERVE = Kind("rmb-serve", "RMB command handler", ("rmb-peer", "serve"))
PROXY = Kind("rmb-proxy", "RMB HTTP proxy", ("rmb-peer", "proxy"), low_ports=True)
FORWARD = Kind("rmb-forward", "RMB TCP forwarder", ("rmb-peer", "forward"), low_ports=True)
WATCH = Kind("rmb-watch", "RMB folder watcher", ("rmb-peer", "watch"))
TUNNELS = Kind("rmb-tunnels", "RMB tunnels", ("rmb-peer", "tunnels"), low_ports=True)
PX = Kind("rmb-px", "RMB px member", ("rmb-peer", "px"))
WORKER = Kind("rmb-worker", "RMB worker", ())
"""Any program of the user."""

KINDS = {
    "gateway": GATEWAY,
    "bridge": BRIDGE,
    "relay": RELAY,
    "serve": SERVE,
    "proxy": PROXY,
    "forward": FORWARD,
    "watch": WATCH,
    "tunnels": TUNNELS,
    "px": PX,
    "worker": WORKER,
}

GATEWAY_CLIENTS = (SERVE, PROXY, FORWARD, WATCH, TUNNELS, WORKER)
"""The programs that work through their site's gateway."""


@dataclass(frozen=True, slots=True)
class Program:
    """A program with its absolute configuration file, and its other arguments."""

    kind: Kind
    config: Path | None
    words: tuple[str, ...] = ()

    @property
    def uses_folder(self) -> bool:
        """Whether it sends or stores the files of a folder, which other programs use too."""
        flags = self.words[: self.words.index("--")] if "--" in self.words else self.words
        return self.kind is WATCH or (self.kind is SERVE and take_flag(flags, "--store")[0] is not None)

    def command(self) -> tuple[str, ...]:
        """Return the command line."""
        if self.kind is WORKER:
            return self.words
        flag = () if self.kind is PX else ("--config",)
        return (*self.kind.words, *((*flag, str(self.config)) if self.config else ()), *self.words)


def find_running(program: Program, user: int) -> tuple[Program, Process | None]:
    """Return the process of `user` that runs `program` by hand, if there is one.

    A relay without any arguments stands for the one that runs in the current directory, and gets its arguments.

    Raises:
        CannotServe: that process has settings which the service would lack.
    """
    is_open = program == Program(RELAY, None)
    found = []
    for process in hand_run(user):
        other = _program_of(process)
        is_here = is_same_file(process.directory, Path())
        if other.kind is not program.kind:
            continue
        if is_open:
            if is_here and (not other.words or _has_flags(other)):
                found.append((other, process))
        elif is_same_file(other.config, program.config) or other.config is program.config is None:
            if other.words == program.words and (is_here or program.kind not in (SERVE, WATCH)):
                found.append((program, process))
            elif program.kind is TUNNELS:
                raise CannotServe(f"process {process.pid} runs with other flags: give the same ones, or stop it")
            elif not program.words and program.kind is not PROXY and _has_flags(other) and _names_file(process):
                raise CannotServe(
                    f"process {process.pid} runs with {program.config} and with flags, which the service would lack: "
                    "move them into that file, and stop the process"
                )
    if is_open and len(found) > 1:
        raise CannotServe("several relays run in this directory: give the flags of one")
    if not found:
        return program, None
    program, process = found[0]
    prefixes = ("RMB_", "AWS_") if program.kind is BRIDGE else ("RMB_",)
    if names := sorted(name for name in process.variables if name.startswith(prefixes) and name != CONFIG_VARIABLE):
        raise CannotServe(
            f"process {process.pid} has {', '.join(names)} in its environment, which the service would lack: "
            "move these settings into a file, and stop the process"
        )
    return program, process


def _has_flags(program: Program) -> bool:
    """Return whether the arguments start with a flag, and so are not those of a subcommand."""
    return any(word.startswith("-") for word in program.words[:1])


def _names_file(process: Process) -> bool:
    return take_flag(process.words, "--config")[0] is not None


def _program_of(process: Process) -> Program:
    words = ("rmb-peer", *process.words) if process.words[0] == "px" else process.words
    kinds = (kind for kind in KINDS.values() if words[: len(kind.words)] == kind.words)
    kind = max(kinds, key=lambda kind: len(kind.words))
    named, words = take_flag(words[len(kind.words) :], "--config")
    if kind is PX and words:
        named = words[0]
        words = words[1:]
    elif kind in (GATEWAY, BRIDGE) and words[:1] == ("run",):
        words = words[1:]
    program = Program(kind, process.directory / named if named else None, words)
    if kind in (RELAY, PX):
        return program
    named = named or process.variables.get(CONFIG_VARIABLE)
    paths = [Path(named)] if named else [Path(CONFIG_NAME), DIRECTORY_DEFAULT / CONFIG_NAME]
    files = (config_file(process.directory / path) for path in paths)
    return replace(program, config=next(filter(os.path.isfile, files), program.config))
