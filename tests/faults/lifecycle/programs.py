"""The client of the fork server."""

import json
import os
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.certificates import authority_pem, issue

STOP_S = 30


@dataclass(frozen=True)
class Release:
    """A release's programs, its fork server, and a certificate with its key from a CA that they trust."""

    programs: Path
    server: Path
    certificate: tuple[Path, Path]


@contextmanager
def forking(programs: Path) -> Iterator[Release]:
    """Run the fork server. No program outlives it."""
    with tempfile.TemporaryDirectory(prefix="rmb-forks-") as name:
        folder = Path(name)
        (folder / "ca.pem").write_bytes(authority_pem())
        env = {"PATH": os.environ["PATH"], "HOME": name, "SSL_CERT_FILE": f"{name}/ca.pem", "SSL_CERT_DIR": os.devnull}
        words = [programs / "python", "-P", Path(__file__).with_name("fork_server.py"), folder / "socket"]
        pipe = subprocess.PIPE
        with subprocess.Popen(words, stdin=pipe, stdout=pipe, env=env, process_group=0) as server:
            server.stdout.readline()
            yield Release(programs, folder / "socket", issue(1).write(folder))


class Program:
    """One run of a program. Its output goes to `log` with the suffixes `.out` and `.err`."""

    def __init__(self, release: Release, words: list[str], home: Path, log: Path) -> None:
        self.code: int | None = None
        self._out, self._err = log.with_suffix(".out"), log.with_suffix(".err")
        self._out.write_text("")
        self._err.write_text("")
        request = {"words": [release.programs / words[0], *words[1:]], "home": home, "out": self._out, "err": self._err}
        self._server = socket.socket(socket.AF_UNIX)
        self._server.connect(str(release.server))
        self._server.sendall(json.dumps(request, default=str).encode() + b"\n")

    @property
    def out(self) -> str:
        return self._out.read_text(errors="replace").strip()

    @property
    def text(self) -> str:
        return f"{self.out}\n{self._err.read_text(errors='replace')}".strip()

    def ended(self, wait_s: float = 0) -> bool:
        """Whether it has ended, or does so in that time."""
        if self.code is None:
            self._server.settimeout(wait_s)
            with suppress(TimeoutError, BlockingIOError):
                self.code = int(self._server.recv(16) or -signal.SIGKILL)
                self._server.close()
        return self.code is not None

    def stop(self) -> None:
        """End it, gracefully if possible."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            with suppress(OSError):
                self._server.sendall(bytes([number]))
            if self.ended(STOP_S):
                return
