"""The programs of any release, started from a fork server. Linux only."""

import os
import select
import signal
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.certificates import authority_pem, issue
from tests.support.forks import fork, running_server

STOP_S = 30


@dataclass(frozen=True)
class Release:
    """A release's programs, its fork server, and a certificate with its key from a CA that they trust."""

    programs: Path
    server: socket.socket
    env: dict[str, str]
    certificate: tuple[Path, Path]


@contextmanager
def forking(programs: Path) -> Iterator[Release]:
    """Run the fork server."""
    with tempfile.TemporaryDirectory(prefix="rmb-forks-") as name:
        folder = Path(name)
        (folder / "ca.pem").write_bytes(authority_pem())
        env = {"PATH": os.environ["PATH"], "HOME": name, "SSL_CERT_FILE": f"{name}/ca.pem", "SSL_CERT_DIR": os.devnull}
        with running_server(programs / "python", env) as server:
            yield Release(programs, server, env, issue(1).write(folder))


class Program:
    """One run of a program. Its output goes to `log` with the suffixes `.out` and `.err`."""

    def __init__(self, release: Release, words: list[str], home: Path, log: Path) -> None:
        self.code: int | None = None
        self._out, self._err = log.with_suffix(".out"), log.with_suffix(".err")
        command = [release.programs / words[0], *map(str, words[1:])]
        with Path(os.devnull).open() as nothing, self._out.open("w") as out, self._err.open("w") as err:
            files = [nothing.fileno(), out.fileno(), err.fileno()]
            self._pidfd = os.pidfd_open(fork(release.server, command, files, release.env, home, group=0))

    @property
    def out(self) -> str:
        return self._out.read_text(errors="replace").strip()

    @property
    def text(self) -> str:
        return f"{self.out}\n{self._err.read_text(errors='replace')}".strip()

    def ended(self, wait_s: float = 0) -> bool:
        """Whether it has ended, or does so in that time."""
        if self.code is None:
            events = select.poll()
            events.register(self._pidfd, select.POLLIN)
            if events.poll(wait_s * 1000):
                end = os.waitid(os.P_PIDFD, self._pidfd, os.WEXITED)
                self.code = end.si_status if end.si_code == os.CLD_EXITED else -end.si_status
                os.close(self._pidfd)
        return self.code is not None

    def stop(self) -> None:
        """End it, gracefully if possible."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            if self.code is None:
                signal.pidfd_send_signal(self._pidfd, number)
                self.ended(STOP_S)
