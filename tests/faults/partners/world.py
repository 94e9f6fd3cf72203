"""Two networks with two relays and two sites each, set up with the commands that an operator types."""

import asyncio
import json
import shutil
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from relay import cli as relay_cli
from rmb_peer import cli as peer_cli
from tests.faults.checker import Violation
from tests.faults.mixed import SetupFailed
from tests.faults.network import Tasks
from tests.faults.partners.checker import History
from tests.faults.parts import Line, Part, python, valkey
from tests.faults.programs_side import url_of
from tests.faults.route import Route
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.waiting import PATIENCE_S

RELAYS = {"acme": ("acme-1", "acme-2"), "globex": ("globex-1", "globex-2")}
SITES = {"warehouse": "acme", "vault": "acme", "purchasing": "globex", "branch": "globex"}
"""With the network of each. `vault` is never shared, and `branch` only at times."""

PARTNER_OF = {"acme": "globex", "globex": "acme"}
GROUP = "partnered"
"""Each network shares this group."""

OPEN, CLOSED = "faults.open", "faults.closed"
"""Commands. Every site has a rule that allows the first to all of the partner's sites."""


class World:
    """Everything that faults act on.

    Attributes:
        parts: each relay and gateway by its name, and its Valkey as `NAME-valkey`.
        lines: by relay. Every connection to it, from a site or another relay, passes through its line.
        ports: of the Valkey of each relay and site.
        primaries: by network.
        shares_branch_itself: whether `branch` was last shared by its name, and not through the group.
        problems: the violations that are not about a message.
        short_faults: held during each kill or cut, so that holding it stops them.
    """

    def __init__(self, directory: Path, route: Route, stack: AsyncExitStack, tasks: Tasks) -> None:
        self.directory = directory
        self.history = History()
        self.parts: dict[str, Part] = {}
        self.lines: dict[str, Line] = {}
        self.ports: dict[str, int] = {}
        self.twins: dict[str, int] = {}
        self.primaries = {network: relays[0] for network, relays in RELAYS.items()}
        self.shares_branch_itself = False
        self.faults: Counter[str] = Counter()
        self.problems: list[Violation] = []
        self.short_faults = asyncio.Lock()
        self._route, self._stack, self._tasks = route, stack, tasks
        self._one_command = asyncio.Lock()
        self._serving: dict[str, int] = {}
        self._connected: dict[str, set[str]] = {site: set() for site in SITES}
        self._started_s = time.monotonic()

    def now(self) -> float:
        """Seconds since the start."""
        return time.monotonic() - self._started_s

    def note(self, text: str, log: str = "timeline") -> None:
        with (self.directory / f"{log}.log").open("a") as file:
            file.write(f"{self.now():7.1f} {text}\n")

    def strike(self, kind: str, where: str) -> None:
        self.faults[kind] += 1
        self.note(f"{kind} {where}")

    async def until(self, condition: Callable[[], object], timeout_s: float = 2 * PATIENCE_S) -> bool:
        """Whether the condition became true in time."""
        end_s = self.now() + timeout_s
        while not condition() and self.now() < end_s:
            await asyncio.sleep(0.2)
        return bool(condition())

    def serves(self, name: str) -> bool:
        """Whether a relay listens, or a gateway has connected, since its last start."""
        return self.parts[name].has_logged and self._serving.get(name) == self.parts[name].starts

    async def at_relay(self, relay: str, *words: object) -> str:
        return await self._command(relay_cli.main, *words, "--redis", url_of(self.ports[relay]))

    async def at_primary(self, network: str, *words: object) -> str:
        return await self.at_relay(self.primaries[network], *words)

    async def at_site(self, site: str, *words: object) -> str:
        return await self._command(peer_cli.main, *words, "--config", self.directory / site)

    def working_key(self, site: str) -> Path:
        return self.directory / site / "working.key"

    async def start(self) -> None:
        """Create both networks and their partnership, and wait until each gateway has both of its relays."""
        await asyncio.gather(*map(self._start_network, RELAYS))
        await self.at_primary("globex", "partner", "join", await self.at_primary("acme", "partner", "invite", "globex"))
        for network, partner in PARTNER_OF.items():
            await self.at_primary(network, "partner", "share", partner, f"@{GROUP}")
        if not await self.until(lambda: all(len(relays) == 2 for relays in self._connected.values())):
            raise SetupFailed(f"not every gateway has connected to two relays: {self._connected}")

    async def _start_network(self, network: str) -> None:
        first, second = RELAYS[network]
        await self._start_relay(first, "--network", network)
        await self._start_relay(second, "--join", await self.at_relay(first, "invite", "--relay"))
        for site in SITES:
            if SITES[site] == network:
                await self._start_site(site)

    async def _start_relay(self, name: str, *flags: str) -> None:
        line = self.lines[name] = await self._stack.enter_async_context(Line(name, self._route))
        line.target = server_port()
        place = ("--domain", f"{self._route.connect}:{line.port}", "--listen", f"127.0.0.1:{line.target}")
        data = ("--redis", self._start_valkey(name), "--data", str(self.directory / name))
        self._supervise(name, python("relay", *place, *data, *flags, "--drain-s", "0", "--log-format", "json"))
        if not await self.until(lambda: self.serves(name)):
            raise SetupFailed(f"{name} does not listen: {list(self.parts[name].last_lines)[-3:]}")

    async def _start_site(self, name: str) -> None:
        network, folder, url = SITES[name], self.directory / name, self._start_valkey(name)
        groups = () if name == "vault" else ("--group", GROUP)
        invitation = await self.at_primary(network, "invite", "--for", name, *groups, "--once")
        self.twins[name] = json.loads(await self.at_site(name, "join", invitation, "--redis", url, "--json"))["twin"]
        config = folder / "gateway.toml"
        config.write_text(f'allow = ["*@{PARTNER_OF[network]}:{OPEN}"]\n{config.read_text()}')
        shutil.copy(folder / "me.mnemonic", self.working_key(name))
        flags = ("--config", str(folder), "--mnemonic-file", str(self.working_key(name)), "--http", "127.0.0.1:0")
        self._supervise(name, python("rmb_peer", *flags, "--log-format", "json"))

    def _start_valkey(self, name: str) -> str:
        self.ports[name] = server_port()
        self._supervise(f"{name}-valkey", valkey(self.directory / f"{name}-valkey", self.ports[name]))
        return url_of(self.ports[name])

    def _supervise(self, name: str, words: tuple[str, ...]) -> None:
        self.parts[name] = Part(name, words)
        self.parts[name].on_log = partial(self._on_log, name)
        self._tasks.start(self.parts[name].supervise())

    def _on_log(self, name: str, line: str) -> None:
        self.note(line, name)
        if "Traceback" in line:
            self.problems.append(Violation("traceback", name, f"see {name}.log", self.now()))
        elif line.startswith("{") and (fields := json.loads(line))["event"] in ("listening", "now connected"):
            self._serving[name] = self.parts[name].starts
            if name in SITES and "relay" in fields:
                self._connected[name].add(fields["relay"])

    async def _command(self, main: Callable[[list[str]], int], *words: object) -> str:
        """Run a command until it succeeds, because what it needs may just have been killed."""
        end_s = self.now() + PATIENCE_S
        while True:
            async with self._one_command:
                ended = await run_here(main, *map(str, words))
            if ended.code == 0:
                return ended.out.decode().strip()
            self.note(failure := f"`{words[0]}` ended with exit code {ended.code}: {ended.err.strip()}")
            if self.now() > end_s:
                raise SetupFailed(failure)
            await asyncio.sleep(1)
