"""`px dev`: a failover demo that runs three members on this machine and kills the leader."""

import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from rmb_peer.px.commands.bootstrap import make_cluster
from rmb_peer.px.commands.control import ControlConnection, NoAnswer
from rmb_peer.px.settings import read_settings

NAMES = ("alpha", "beta", "gamma")
TIMEOUT_S = 30.0


class DemoCluster:
    """A local demo cluster of three member processes, with their files in a temporary directory."""

    def __init__(self, folder: Path, **log: object) -> None:
        members = [f"{name}=127.0.0.1:{port}" for name, port in zip(NAMES, _free_ports(len(NAMES)), strict=True)]
        make_cluster(folder / "cluster", members, {"carrier": _carrier(), **log})
        self.folder = folder / "cluster"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, *flags: str) -> None:
        """Start the process of the demo member `name`, with the extra command-line `flags`.

        Its output is appended to the files of its earlier runs.
        """
        with (self.folder / f"{name}.out").open("ab") as out, (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(  # noqa: S603 - this program
                [sys.executable, "-P", "-m", "rmb_peer.px", str(self.config(name)), *flags],
                stdin=subprocess.PIPE,
                stdout=out,
                stderr=log,
            )

    def config(self, name: str) -> Path:
        """Return the path of a member's configuration file."""
        return self.folder / f"{name}.json"

    def type(self, name: str, line: str) -> None:
        """Write a line to a member's standard input."""
        pipe = self.processes[name].stdin
        assert pipe is not None
        pipe.write(line.encode() + b"\n")
        pipe.flush()

    def output(self, name: str) -> list[str]:
        """Return the lines that a member has printed."""
        return (self.folder / f"{name}.out").read_text().splitlines()

    def status(self, name: str) -> dict[str, Any]:
        """Return a member's status, or an empty dict if the member does not respond."""
        with suppress(NoAnswer), ControlConnection(read_settings(self.config(name))) as talk:
            return talk.ask(status=True)
        return {}

    def leader(self) -> str | None:
        """Return the leader's name as reported by the first member with a quorum, or None."""
        for name in self.processes:
            status = self.status(name)
            if status.get("majority") and status["voters"] and status["leader"]:
                return str(status["leader"])
        return None

    def kill(self, name: str) -> None:
        """Kill a member with SIGKILL."""
        process = self.processes.pop(name)
        process.kill()
        process.communicate()

    def end(self) -> None:
        """Shut all members down gracefully."""
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            process.communicate()
        self.processes.clear()


def show() -> int:
    """Run the failover demo and print each step. Return the exit code."""
    with tempfile.TemporaryDirectory(prefix="px-") as folder:
        trial = DemoCluster(Path(folder))
        try:
            return _play(trial)
        except TimeoutError as error:
            print(f"px: {error}; its log:\n{(trial.folder / 'alpha.log').read_text()[-2000:]}", file=sys.stderr)
            return 1
        finally:
            trial.end()


def _play(trial: DemoCluster) -> int:
    print(f"Starting three members on this machine: {', '.join(NAMES)}. Each gets its own input lines.")
    for name in NAMES:
        trial.start(name)
    for round_ in (1, 2):
        for name in NAMES:
            trial.type(name, f"{name} says {round_}")
    _wait(lambda: all(len(trial.output(name)) == 6 for name in NAMES), "the members do not agree")
    leader = trial.leader()
    assert leader is not None, "six lines were agreed"
    others = [name for name in NAMES if name != leader]
    print(f"All three have printed 6 lines. {leader} leads, and is killed now.")
    trial.kill(leader)
    begun_s = time.monotonic()
    for name in others:
        trial.type(name, f"{name} goes on without {leader}")
    _wait(lambda: all(len(trial.output(name)) == 8 for name in others), "no new leader took over")
    print(f"After {time.monotonic() - begun_s:.1f} s the others have agreed on the next lines. {leader} comes back.")
    trial.start(leader)
    trial.type(leader, f"{leader} is back")
    _wait(lambda: all(len(trial.output(name)) == 9 for name in NAMES), f"{leader} does not come back")
    width = max(map(len, trial.output(leader))) + 2
    print("\n" + "".join(name.ljust(width) for name in NAMES).rstrip())
    for lines in zip(*(trial.output(name) for name in NAMES), strict=True):
        print("".join(line.ljust(width) for line in lines).rstrip())
    same = len({tuple(trial.output(name)) for name in NAMES}) == 1
    print("\nThe same lines in the same order." if same else "\nThe outputs differ!")
    print("Your own cluster: px certs new FOLDER NAME=HOST:PORT …")
    return 0 if same else 1


def _wait(done: Callable[[], bool], problem: str) -> None:
    end_s = time.monotonic() + TIMEOUT_S
    while not done():
        if time.monotonic() > end_s:
            raise TimeoutError(f"{problem} after {TIMEOUT_S:.0f} s")
        time.sleep(0.02)


def _carrier() -> str:
    try:
        import qh3  # noqa: F401
    except ImportError:
        return "tcp"
    return "quic"


def _free_ports(count: int) -> list[int]:
    """Return `count` loopback ports that are free for both TCP and UDP."""
    ports: list[int] = []
    while len(ports) < count:
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind(("127.0.0.1", 0))
            port = tcp.getsockname()[1]
            try:
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
            if port not in ports:
                ports.append(port)
    return ports
