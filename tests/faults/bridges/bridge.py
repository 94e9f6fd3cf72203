"""An `rmb-peer bridge` process, seen as its operator sees it: configuration file, status and commands."""

import asyncio
import http.client
import json
import signal
import subprocess
import threading
import time
import tomllib
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import Any

from rmb_peer.bridges.control import send_command
from rmb_peer.protocol.errors import BadRequest, OtherError
from tests.faults.bridges.checker import Span, Status
from tests.faults.bridges.nats_server import PASSWORD, NatsServer
from tests.faults.bridges.processes import Host, Process, retry
from tests.faults.bridges.s3_server import ACCESS_KEY, SECRET_KEY, S3Server
from tests.support.ports import server_port

Entry = tuple[str, dict[str, object]]
"""A publication or subscription: the name of its table, and its settings."""


class Bridge:
    """One site: its bridge and the servers that the bridge uses.

    Attributes:
        folder: the site directory.
        settings: the top level of its configuration file, as `join` wrote it.
        entries: the publications or subscriptions of each flow.
        rollbacks: from when to when a restore has undone its work, by the wall clock.
    """

    process: Process

    def __init__(self, host: Host, name: str, programs: Path, nats: NatsServer, s3: S3Server | None) -> None:
        self.name, self.nats, self.s3 = name, nats, s3
        self.twin = 0
        self.nats_password, self.s3_secret = PASSWORD, SECRET_KEY
        self.folder = host.directory / name
        self.settings: dict[str, Any] = {}
        self.entries: dict[str, list[Entry]] = {}
        self.failed_commands: list[str] = []
        self.rollbacks: list[Span] = []
        self._configuring = threading.Lock()
        self._asking = threading.Lock()
        self._last_health: tuple[float, dict[str, Any] | None] = (0.0, None)
        self._host = host
        self._program = programs / "rmb-peer"
        self._port = server_port()
        self._file = self.folder / "gateway.toml"

    @property
    def data(self) -> Path:
        return self.folder / self.settings["data"]

    def join(self, invitation: str) -> None:
        self.twin = json.loads(self.must("join", invitation, "--folder", self.folder, "--json"))["twin"]
        self.settings = tomllib.loads(self._file.read_text())

    def start(self) -> None:
        self.configure()
        self.process = self._host.start(self.name, self._program, "bridge", "--config", self._file)

    def stopped(self) -> AbstractContextManager[None]:
        """Stop the bridge in an orderly way, and start it again after the block."""
        return self.process.offline(signal.SIGTERM)

    def interruptions(self) -> list[Span]:
        """When it may have stored messages without learning or saving that, by the wall clock."""
        crashes = [at_s for at_s, number in self.process.signals if number == signal.SIGKILL]
        outages = [at_s for at_s, _ in self.nats.process.signals]
        return self.rollbacks + [(at_s, at_s) for at_s in crashes + outages]

    def set_entries(self, flow: str, *entries: Entry) -> None:
        """Replace the publications or subscriptions of one flow."""
        self.entries[flow] = list(entries)
        self.configure()

    def configure(self) -> None:
        """Write the configuration file, which a running bridge reloads."""
        with self._configuring:
            draft = self._file.with_suffix(".new")
            draft.touch(mode=0o600)
            draft.write_text(self._configuration())
            draft.replace(self._file)

    def _configuration(self) -> str:
        nats = {"server": f"nats://127.0.0.1:{self.nats.port}", "user": "bridge", "password": self.nats_password}
        tables = [("", self.settings), ("[bridge]", {"http": f"127.0.0.1:{self._port}"}), ("[bridge.nats]", nats)]
        if self.s3 is not None:
            s3 = {"endpoint": self.s3.url, "access-key": ACCESS_KEY, "secret-key": self.s3_secret, "poll-s": 3}
            tables.append(("[bridge.s3]", s3))
        for entries in list(self.entries.values()):
            tables += [(f"[[bridge.{name}]]", settings) for name, settings in entries]
        lines = []
        for head, settings in tables:
            lines += [head, *(f"{name} = {json.dumps(value)}" for name, value in settings.items())]
        return "\n".join(lines) + "\n"

    def command(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run `rmb-peer bridge WORDS`."""
        return self.run("bridge", *words, "--config", self._file)

    def run(self, *words: object) -> subprocess.CompletedProcess[str]:
        """Run `rmb-peer WORDS`."""
        return self._host.run(self._program, *words)

    def must(self, *words: object) -> str:
        """Run `rmb-peer WORDS` until it succeeds, and return its output."""
        return retry(lambda: self._host.output(self._program, *words))

    def stream_status(self, prefix: str) -> Status:
        """The status of the subscriptions whose subjects have this prefix."""
        error = self._error("streams", "subject", prefix)
        skipped = _entry(self._saved_status(), "subject", prefix).get("skipped", {})
        latest = tuple((one["sequence"], one["reason"]) for one in skipped.get("latest", ()))
        return Status(error, latest, skipped.get("total", 0))

    def keeps_values(self, stream: str) -> bool:
        """Whether the status reports values of this KV bucket that its source lacks."""
        return any(
            "are kept" in text for text in _entry(self._saved_status(), "stream", stream).get("key_warnings", ())
        )

    def bucket_status(self, bucket: str) -> Status:
        error = self._error("stores", "remote_bucket", bucket)
        entry = _entry(self._saved_status().get("buckets", {}), "bucket", bucket)
        if entry.get("kept"):
            error = error or "kept objects wait for `bridge confirm`"
        problems = entry.get("problems", ())
        left_out = tuple((one["key"], one["reason"]) for one in problems if one["state"] == "left out")
        return Status(error, left_out, len(left_out))

    def _health(self) -> dict[str, Any] | None:
        """The response of `/health`, which all flows share for a second."""
        with self._asking:
            if time.monotonic() - self._last_health[0] > 1:
                connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=10)
                try:
                    connection.request("GET", "/health")
                    health = json.load(connection.getresponse())
                except (OSError, ValueError, http.client.HTTPException):
                    health = None
                finally:
                    connection.close()
                self._last_health = (time.monotonic(), health)
            return self._last_health[1]

    def _error(self, section: str, field: str, name: str) -> str:
        """Why `/health` calls a subscription unhealthy. The errors of other flows do not count."""
        health = self._health()
        if health is None:
            return "/health does not respond"
        error = _entry(health[section], field, name).get("last_error", "/health does not list the subscription")
        if error or health["status"] == "Running":
            return error or ""
        saved = self._saved_status()
        return "no relay is connected" if saved.get("relay") is False else saved.get("nats", "")

    def _saved_status(self) -> dict[str, Any]:
        """What `bridge status --json` prints, without starting a process."""
        with suppress(OtherError, BadRequest):
            return json.loads(asyncio.run(send_command(self.data, {"command": "status"}, 2))["status"])
        try:
            return json.loads(json.loads((self.data / "bridge.json").read_text())["status"])
        except (OSError, ValueError, KeyError):
            return {}


def _entry(section: dict[str, Any], field: str, name: str) -> dict[str, Any]:
    """A flow's subscription; of several, one with an error. A subject only has to begin with `name`."""
    matches = str.startswith if field == "subject" else str.__eq__
    found = [one for one in section.get("subscribed", ()) if matches(one[field], name)]
    return max(found, key=lambda one: bool(one.get("last_error")), default={})
