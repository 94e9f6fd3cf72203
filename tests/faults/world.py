"""The network of the mixed campaign: it adds a px cluster, a topic listener, clocks, and the record of what happens."""

import asyncio
import json
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial
from pathlib import Path

from tests.faults.checker import DURABLE, ORDER, REQUESTS, TOPIC, Delivery, Flow, Reader, Rollback
from tests.faults.clock import Clock
from tests.faults.network import RELAYS, SITES, Network
from tests.faults.parts import Line, Part
from tests.faults.programs_side import url_of
from tests.faults.route import Route
from tests.faults.traffic import NAME, Site, listener_entries
from tests.support.ports import server_port

MEMBERS = ("alpha", "beta", "gamma")
"""The first two serve the gateways of A and B."""

LISTENER_SITE = "B"


class World:
    """Everything that faults act on.

    Attributes:
        listener: `rmb-peer topic listen`, a subscriber that uses the SDK. It is paused, but never killed.
        clocks: by the name of their process; a site's programs share the clock of its gateway.
        protected: parts that must not be killed or paused now.
    """

    def __init__(
        self, directory: Path, lines: Sequence[Line], programs: Path, workers: int, route: Route, durable: bool
    ) -> None:
        self.directory, self.lines = directory, lines
        self.flows = {kind: Flow(kind) for kind in (REQUESTS, TOPIC, ORDER, *[DURABLE] * durable)}
        self.rollbacks: list[Rollback] = []
        self.faults: Counter[str] = Counter()
        self.protected: set[str] = set()
        self._started_s = time.monotonic()
        configs = _create_cluster(directory / "px", programs, route)
        flags = {
            site: ("--order", str(config), "--order-groups", NAME, "--topic-peers", str(3 - SITES[site]))
            for site, config in zip(SITES, configs, strict=False)
        }
        network = Network(directory, lines, programs, workers, flags)
        for member, config in zip(MEMBERS, configs, strict=True):
            network.add(Part(f"px {member}", (str(programs / "px"), str(config))))
        self.parts, self.ports = network.parts, network.ports
        self.clocks: dict[str, Clock] = {}
        for kind, names in (("gateway", SITES), ("relay", RELAYS), ("px", MEMBERS)):
            for name in names:
                clock = self.clocks[f"{kind} {name}"] = Clock(directory / "clocks" / f"{kind}-{name}")
                self.parts[f"{kind} {name}"].environment |= clock.environment
        self.sites = {
            name: Site(name, self.ports[name], self.clocks[f"gateway {name}"], self.flows, self.now) for name in SITES
        }
        self.listener = self._create_listener(programs)
        for part in (*self.parts.values(), self.listener):
            part.on_log = partial(self._log, part.name.replace(" ", "-"))

    def now(self) -> float:
        """Seconds since the start."""
        return time.monotonic() - self._started_s

    def note(self, text: str) -> None:
        """Add a line to `timeline.log`."""
        self._log("timeline", text)

    def journal(self, member: str) -> Path:
        return self.directory / "px" / f"{member}.data"

    @contextmanager
    def protecting(self, *names: str) -> Iterator[None]:
        self.protected.update(names)
        try:
            yield
        finally:
            self.protected.difference_update(names)

    async def until(self, condition: Callable[[], object], timeout_s: float) -> bool:
        """Whether the condition became true in time."""
        end_s = self.now() + timeout_s
        while not condition() and self.now() < end_s:
            await asyncio.sleep(0.2)
        return bool(condition())

    def confirmed_since(self, kind: str, site: str, since_s: float) -> bool:
        """Whether a message that the site pushed after this time has succeeded."""
        for message in reversed(self.flows[kind].messages.values()):
            if message.pushed_s < since_s:
                break
            if message.author == site and message.endings and not message.rejected:
                return True
        return False

    def all_connected(self) -> bool:
        """Whether each site has had a response, and each subscriber a message from each author."""
        readers = (*self.flows[TOPIC].readers, *self.flows[ORDER].readers)
        return all(self.confirmed_since(REQUESTS, site, 0) for site in SITES) and all(
            {entry.key.partition(":")[0] for entry in reader.entries if isinstance(entry, Delivery)} >= set(SITES)
            for reader in readers
        )

    async def member_status(self, member: str) -> dict[str, object]:
        """Empty if the member does not respond."""
        try:
            async with asyncio.timeout(3):
                reader, writer = await asyncio.open_unix_connection(self.journal(member) / "px.sock")
                try:
                    writer.write(b'{"status": true}\n')
                    return json.loads(await reader.readline())
                finally:
                    writer.close()
        except (OSError, ValueError):
            return {}

    def save_history(self) -> None:
        """Write what the checker gets to `history.json`."""
        history = {"flows": list(map(asdict, self.flows.values())), "rollbacks": list(map(asdict, self.rollbacks))}
        (self.directory / "history.json").write_text(json.dumps(history, default=lambda one: [one.start, one.stop - 1]))

    def _create_listener(self, programs: Path) -> Part:
        url = url_of(self.ports[LISTENER_SITE])
        words = (str(programs / "rmb-peer"), "topic", "listen", NAME, "--json", "-r", url)
        listener = Part("listener", words, self.clocks[f"gateway {LISTENER_SITE}"].environment)
        reader = Reader(f"listener at {LISTENER_SITE}", LISTENER_SITE)
        self.flows[TOPIC].readers.append(reader)
        listener.on_output = lambda line: reader.entries.extend(listener_entries(line, self.now()))
        return listener

    def _log(self, name: str, text: str) -> None:
        with (self.directory / f"{name}.log").open("a") as file:
            file.write(f"{self.now():7.1f} {text}\n")


def _create_cluster(directory: Path, programs: Path, route: Route) -> list[Path]:
    addresses = [f"{member}={route.connect}:{server_port()}" for member in MEMBERS]
    subprocess.run([programs / "px", "certs", "new", directory, *addresses], check=True, capture_output=True)
    configs = [directory / f"{member}.json" for member in MEMBERS]
    for config in configs:
        settings = json.loads(config.read_text()) | {"log": {"out": "none", "carrier": "tcp"}}
        settings["me"]["addr"] = settings["me"]["addr"].replace(route.connect, route.listen)
        config.write_text(json.dumps(settings))
    return configs
