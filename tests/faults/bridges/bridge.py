"""An `rmb-peer bridge` process, seen as its operator sees it: configuration file, status and commands."""

import http.client
import json
import secrets
import subprocess
import threading
from pathlib import Path
from typing import Any

from tests.faults.bridges.checker import Status
from tests.faults.bridges.nats_server import PASSWORD, NatsServer
from tests.faults.bridges.processes import Host, Process, Unavailable
from tests.faults.bridges.s3_server import ACCESS_KEY, SECRET_KEY, S3Server
from tests.support.ports import server_port
from tests.support.waiting import PATIENCE_S


class Bridge:
    """One organisation: its bridge and the servers that the bridge uses."""

    process: Process

    def __init__(self, host: Host, name: str, programs: Path, nats: NatsServer, s3: S3Server) -> None:
        self.name, self.nats, self.s3 = name, nats, s3
        self.twin = 0
        self.nats_password, self.s3_secret = PASSWORD, SECRET_KEY
        self._configuring = threading.Lock()
        self._host = host
        self._program = programs / "rmb-peer"
        self._port = server_port()
        self._file, self._key, self._data = (host.directory / f"{name}{end}" for end in (".toml", ".key", "-data"))
        self._key.touch(mode=0o600)
        self._key.write_text("0x" + secrets.token_hex(32))

    def register(self, relay: str) -> None:
        """Create its twin at the relay with this host and port."""
        self._relay = f"ws://{relay}"
        flags = ("--registry", f"http://{relay}", "--relay", self._relay, "--mnemonic-file", self._key)
        done = self._run("twin", "create", *flags, "--json")
        if done.returncode:
            raise Unavailable(f"cannot create a twin: {done.stderr.strip()}")
        self.twin = json.loads(done.stdout)["id"]

    def start(self, entries: list[tuple[str, dict[str, object]]]) -> None:
        """Start it with these publications or subscriptions, each a table's name and its settings."""
        self._entries = entries
        self.configure()
        self.process = self._host.start(self.name, self._program, "bridge", "--config", self._file)

    def configure(self) -> None:
        """Write the configuration file, which a running bridge reloads."""
        with self._configuring:
            draft = self._file.with_suffix(".new")
            draft.write_text(self._configuration())
            draft.replace(self._file)

    def _configuration(self) -> str:
        nats = {"server": f"nats://127.0.0.1:{self.nats.port}", "user": "bridge", "password": self.nats_password}
        s3 = {"endpoint": self.s3.url, "access-key": ACCESS_KEY, "secret-key": self.s3_secret, "poll-s": 3}
        tables = [
            ("", {"relay": self._relay, "redis": "embedded", "data": str(self._data), "mnemonic-file": str(self._key)}),
            ("[bridge]", {"http": f"127.0.0.1:{self._port}"}),
            ("[bridge.nats]", nats),
            ("[bridge.s3]", s3),
            *((f"[[bridge.{name}]]", settings) for name, settings in self._entries),
        ]
        lines = []
        for head, settings in tables:
            lines += [head, *(f"{name} = {json.dumps(value)}" for name, value in settings.items())]
        return "\n".join(lines) + "\n"

    def command(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run `rmb-peer bridge WORDS`."""
        return self._run("bridge", *words, "--config", self._file)

    def _run(self, *words: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self._program, *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
            cwd=self._host.directory, env=self._host.variables, timeout=PATIENCE_S,
        )  # fmt: skip

    def stream_status(self, stream: str) -> Status:
        error = self._error("streams", "stream", stream)
        skipped = _entry(self._saved_status(), "stream", stream).get("skipped", {})
        latest = tuple((one["sequence"], one["reason"]) for one in skipped.get("latest", ()))
        return Status(error, latest, skipped.get("total", 0))

    def bucket_status(self, bucket: str) -> Status:
        error = self._error("stores", "remote_bucket", bucket)
        problems = _entry(self._saved_status().get("buckets", {}), "bucket", bucket).get("problems", ())
        left_out = tuple((one["key"], one["reason"]) for one in problems if one["state"] == "left out")
        return Status(error, left_out, len(left_out))

    def _error(self, section: str, field: str, name: str) -> str:
        """Why `/health` calls a subscription unhealthy. The errors of other subscriptions do not count."""
        connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=10)
        try:
            connection.request("GET", "/health")
            health = json.load(connection.getresponse())
        except (OSError, ValueError, http.client.HTTPException):
            return "/health does not respond"
        finally:
            connection.close()
        error = _entry(health[section], field, name).get("last_error", "/health does not list the subscription")
        if error or health["status"] == "Running":
            return error or ""
        saved = self._saved_status()
        return "no relay is connected" if saved.get("relay") is False else saved.get("nats", "")

    def _saved_status(self) -> dict[str, Any]:
        """What `bridge status --json` prints, without starting a process."""
        try:
            return json.loads(json.loads((self._data / "bridge.json").read_text())["status"])
        except (OSError, ValueError, KeyError):
            return {}


def _entry(section: dict[str, Any], field: str, name: str) -> dict[str, Any]:
    return next((one for one in section.get("subscribed", ()) if one[field] == name), {})
