"""The relay of the campaign's network, and its operator's commands."""

import threading
from pathlib import Path

from tests.faults.bridges.processes import Host, retry
from tests.faults.route import Route
from tests.support.ports import server_port


class Relay:
    """Its operator does one thing at a time, and holds `lock` for it."""

    def __init__(self, host: Host, programs: Path, route: Route) -> None:
        self.lock = threading.RLock()
        self._host = host
        self._program = programs / "rmb-relay"
        port = server_port()
        addresses = ("--domain", f"{route.connect}:{port}", "--listen", f"{route.listen}:{port}")
        self.process = host.start("relay", self._program, "--network", "acme", *addresses)

    def command(self, *words: object) -> str:
        """Run `rmb-relay WORDS` until it succeeds, and return its output."""
        with self.lock:
            return retry(lambda: self._host.output(self._program, *words))
