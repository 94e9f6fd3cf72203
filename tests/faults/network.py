"""The processes of a campaign: two sites with a Valkey, a gateway and a service each, and two relays with theirs."""

import asyncio
import os
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Protocol

from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.ss58 import encode_account
from tests.faults.parts import Line, Part, python, valkey
from tests.faults.programs_side import connect, url_of
from tests.faults.route import Route
from tests.support.ports import server_port
from tests.support.programs import new_secret

SITES = {"A": 1, "B": 2}
"""With the twin id of each."""

RELAYS = ("1", "2")


async def open_lines(stack: AsyncExitStack, route: Route) -> list[Line]:
    """A line from each gateway to each relay."""
    return [await stack.enter_async_context(Line(f"line {number}", route)) for number in range(1, 5)]


class Layout(Protocol):
    """What a campaign needs from its network."""

    parts: dict[str, Part]

    def client(self, site: str) -> Any: ...


class Network:
    """Describes the processes; the caller supervises them.

    Attributes:
        parts: by name.
        ports: of each Valkey by the name of its site or relay, and of each relay.
    """

    def __init__(
        self,
        directory: Path,
        lines: Sequence[Line],
        programs: Path,
        workers: int,
        gateway_flags: Mapping[str, Sequence[str]] | None = None,
    ) -> None:
        self.parts: dict[str, Part] = {}
        self.ports = {name: server_port() for name in (*SITES, *RELAYS, "relay 1", "relay 2")}
        secrets = {twin: new_secret() for twin in SITES.values()}
        names = [here.domain for here in lines]
        twins = directory / "twins.toml"
        twins.write_text("".join(twin_record(twin, secrets[twin], names[2 * twin - 2 : 2 * twin]) for twin in secrets))
        common = ("--registry", twins.absolute().as_uri(), "--log-format", "json")
        for name in (*SITES, *RELAYS):
            self.add(Part(f"valkey {name}", valkey(directory / f"valkey-{name}", self.ports[name])))
        for index, name in enumerate(RELAYS):
            port = self.ports[f"relay {name}"]
            for here in lines[index::2]:
                here.target = port
            flags = ["-m", *names[index::2], "--listen", f"127.0.0.1:{port}", "--redis", url_of(self.ports[name])]
            self.add(Part(f"relay {name}", (str(programs / "rmb-relay"), *flags, *common)))
        for name, twin in SITES.items():
            url = url_of(self.ports[name])
            flags = [word for domain in names[2 * twin - 2 : 2 * twin] for word in ("--relay", f"ws://{domain}")]
            flags += [
                "--redis",
                url,
                "--no-update",
                "--workers",
                str(workers),
                "--most-format",
                "1" if workers else "2",
            ]
            flags += gateway_flags[name] if gateway_flags else ()
            words = (str(programs / "rmb-peer"), *flags, *common)
            self.add(Part(f"gateway {name}", words, {"RMB_MNEMONIC": secrets[twin]}))
            self.add(Part(f"service {name}", python("tests.faults.worker", url)))

    def add(self, part: Part) -> Part:
        self.parts[part.name] = part
        return part

    def client(self, site: str) -> Any:
        """A new client of a site's Redis."""
        return connect(self.ports[site])


class Tasks:
    """Tasks that are all ended on the way out. An error in one of them ends the campaign, where it is waited for."""

    async def __aenter__(self) -> "Tasks":
        self._tasks: list[asyncio.Task[None]] = []
        return self

    def start(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
        task = asyncio.create_task(work)
        self._tasks.append(task)
        return task

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


def twin_record(twin: int, secret: str, relays: Sequence[str]) -> str:
    identity = Identity.from_secret(secret, "sr25519", os.urandom)
    account, key = encode_account(identity.account), identity.public_key.hex()
    return f'[[twins]]\nid = {twin}\naccount = "{account}"\nrelays = {list(relays)!r}\npk = "{key}"\n'
